"""The class of each field that can pass between a region and a federation, or its other regions.

Every string, bytes and map field that `PARTNER_METHODS`, a task's spec or a report can reach is
listed here, and so is each member of the session's two envelopes. A partner's message with any
other such field is refused. tests/unit/regional/edge/test_fields.py says what is missing.

Region IDs are not translated: each federation has its own, and a run stores this region's.
"""

from collections.abc import Iterator, Mapping

from regional.adapters.edge.rules import Rule

_FEDERATION = "/intertie.api.federation.v1."
_METERING = "/intertie.api.metering.v1."

PARTNER_METHODS = frozenset(
    {
        _FEDERATION + "FederationSessionService/Attach",
        _FEDERATION + "TaskService/ReadTaskLogs",
        _FEDERATION + "TaskService/ReadTaskOutput",
        _FEDERATION + "TaskService/ReadTaskCheckpoint",
        _FEDERATION + "TaskService/IssueCapability",
        _FEDERATION + "TaskService/LocatePayload",
        _FEDERATION + "TaskService/CheckPayloads",
        _FEDERATION + "TaskService/CheckCheckpoints",
        _FEDERATION + "TaskService/ListRunLocations",
        _FEDERATION + "TaskService/ListProducers",
        _FEDERATION + "SecretService/GetRunSecrets",
        _FEDERATION + "SecretService/GetCiphertext",
        _FEDERATION + "DebugService/DialBack",
        _FEDERATION + "DebugService/OpenLink",
        _FEDERATION + "BlobService/StatBlobs",
        _FEDERATION + "BlobService/ReadBlob",
        _FEDERATION + "AuditService/ExchangeHeads",
        _METERING + "KeyService/ExchangeKeys",
        _METERING + "MeteringService/GetWitnessed",
        _METERING + "MeteringService/AddLogCheckpoint",
        _METERING + "MeteringService/PushEntries",
        _METERING + "MeteringService/PullEntries",
        "/intertie.api.regional.v1.PayloadService/GetPayload",
    }
)
"""All that a region calls at a partner, and at the gateways of a partner's regions."""

ENVELOPES = frozenset({"RegionMessage", "FederationMessage"})
"""The messages of a session. Each member needs a class, and is refused alone."""

Fields = Mapping[str, str]
"""The names of some fields, separated by spaces, by the name of their message."""

# --- translated ----------------------------------------------------------------------------------

_PROJECTS: Fields = {
    "DeleteData": "project",
    "LeaseGrant": "weights",
    "LendingLimit": "project",
    "LendingTerms": "projects home_projects booked_projects",
    "QueueInfo": "project",
    "ServiceLoad": "project",
    "ServiceRoute": "project",
    "StoredData": "project",
    "UserDeviceTime": "project",
}
_TASKS: Fields = {
    "AssignAck": "task",
    "Assignment": "task",
    "BlobScope": "task",
    "CancelRun": "task",
    "ChangeRun": "task",
    "DebugStart": "task",
    "DeleteData": "tasks",
    "GetPayloadRequest": "name",
    "GetRunSecretsRequest": "task",
    "GrantRenewal": "task",
    "GrantRequest": "task",
    "InventoryEntry": "task",
    "KeepSnapshots": "task",
    "LinkSource": "task",
    "ListProducersRequest": "name consumer",
    "ListRunLocationsRequest": "name",
    "LocatePayloadRequest": "name",
    "PreparationEnded": "task",
    "PreparationRequest": "task",
    "ProducerRuns": "task",
    "ReadBlobRequest": "restoring_task",
    "ReadTaskCheckpointRequest": "name",
    "ReadTaskLogsRequest": "name",
    "ReadTaskOutputRequest": "name",
    "ReleaseCopy": "task",
    "RunClosed": "task",
    "RunUpdate": "task",
    "SetIdleTimeout": "task",
    "StartMove": "task",
    "StopPreparation": "task",
    "StoredRun": "task",
}
_RESOURCES: Fields = {
    "CheckpointOrigin": "task",
    "CopyRequest": "task",
    "GetCiphertextRequest": "parent",
    "IssueCapabilityRequest": "name",
    "ReadBytes": "task",
}
_CONSUMERS: Fields = {
    "IssueCapabilityRequest": "consumer",
    "ReadTaskCheckpointRequest": "consumer",
    "ReadTaskLogsRequest": "consumer",
    "ReadTaskOutputRequest": "consumer",
}
_TEXTS: Fields = {
    "AssignAck": "message",
    "ByteChunk": "error_message",
    "CopyStatus": "message",
    "DeviceStats": "error",
    "Diagnosis": "summary evidence action",
    "Failure": "message",
    "Offer": "refusal saturated reservation",
    "RankStats": "error",
    "RunCondition": "detail",
    "RunUpdate": "message placement_reasons update_refusal save_warning",
    "StagingProgress": "detail",
    "Status": "message",
    "UnavailableNodes": "reason",
    "Wait": "detail next",
}
_NODES: Fields = {
    "Assignment": "excluded",
    "Failure": "node",
    "LastSeenRun": "nodes",
    "OfferRequest": "excluded",
    "RankStats": "node",
    "RunUpdate": "node nodes excluded",
}
_SOFTWARE: Fields = {
    "NodeClass": "software",
    "ResourceRequest": "software",
    "VariantCondition": "software",
}
_REQUIRED: Fields = {
    "Assign": "assignment",
    "Assignment": "queue",
    "ChangeRun": "queue",
    "CopyRequest": "source",
    "OfferRequest": "queue",
}

# --- only for the region's own federation --------------------------------------------------------

# A partner has no say about who may call the region, where it sends packets, or which nodes it
# uses. The region has no gateway, beacon, service, workspace or link there.
_WITHHELD: Fields = {
    "Attestation": "by reason",
    "DebugStart": "link",
    "DeviceHistory": "partners",
    "FederationHello": "regions_trust_pem refuses_simulated_devices",
    "FederationMessage": "ban_list beacons service_routes set_idle_timeout",
    "GridData": "problem",  # It may quote the address of the feed.
    "Offer": "node_warning",
    "LendingTerms": "booked_users",
    "RegionHello": "beacon gateway",
    "RegionMessage": "rtt_report service_load_report",
}
_REFUSED: Fields = {}

# --- harmless ------------------------------------------------------------------------------------

# These name their task or project in a translated field, or concern only the sender's session.
_SESSION_MEMBERS: Fields = {
    "FederationMessage": "hello lease_grant offer_request offer_release assign cancel_run "
    "run_closed inventory_request read_bytes policy_update resync_request resync_done "
    "grant_renewal dial_back delete_data copy_request release_copy start_move stop_preparation "
    "change_run keep_snapshots",
    "RegionMessage": "hello lease_renew summary offer assign_ack run_update run_inventory "
    "byte_chunk bandwidth_report resync_page grant_request data_deleted copy_status "
    "preparation_request preparation_ended",
}
# The region looks these up only within the project of a translated field of the same call.
_WITHIN_A_PROJECT: Fields = {
    "Assignment": "principal submit_user user cache_scope image_digests pins git_commit",
    "BatchedBlob": "sha256",
    "BlobScope": "claim tree",
    "BlobStat": "sha256",
    "CheckpointRef": "manifest other_ranks",
    "CopyRequest": "payload secret",
    "DeleteData": "secret_versions payloads",
    "GetCiphertextRequest": "version",
    "KeepSnapshots": "manifests",
    "OfferRequest": "user",
    "OutputTree": "sha256",
    "ProducerRuns": "display_name",
    "QueueInfo": "principal",
    "ReadBlobRequest": "sha256 batch",
    "ReadBytes": "checkpoint_blob result_blob",
    "ReadTaskCheckpointRequest": "sha256 batch",
    "ReadTaskOutputRequest": "path sha256 batch",
    "RunLocation": "listing_sha256",
    "RunSecret": "name version",
    "Snapshot": "manifests",
    "StatBlobsRequest": "sha256",
    "StoredData": "owner",
    "StoredFile": "path sha256",
    "StoredRun": "manifest",
    "UserDeviceTime": "user",
}
# What a task has read or written, or what its user does in it. A translated field names the task.
# `ByteChunk.data` can also be a report, which `Translator.report` translates.
_TASK_DATA: Fields = {
    "ByteChunk": "data index",
    "CallStart": "method gateway",
    "CopyStatus": "proof",
    "DebugRequest": "stdin call_request",
    "DebugResponse": "stdout stderr call_response",
    "DebugStart": "download",
    "ExecStart": "command term",
    "Failure": "signature runtime",
    "GetCiphertextResponse": "ciphertext",
    "GetPayloadResponse": "serialized_spec",
    "InstalledPackage": "name version url",
    "InstalledSoftware": "python layer",
    "ReadBlobResponse": "data",
    "ReadTaskCheckpointResponse": "data",
    "ReadTaskLogsResponse": "data index",
    "ReadTaskOutputResponse": "data",
    "RunSecret": "value",
    "RunUpdate": "fetch_rates image_digest pins proof_salt",
    "StagingProgress": "field",
    "UploadStart": "target name",
}
# These are signed, and keep the federation's own names. The region verifies a grant against them,
# and the spec is classified below.
_SIGNED: Fields = {
    "AddLogCheckpointRequest": "body",
    "AddLogCheckpointResponse": "body content_type",
    "Assign": "grant proof envelope",
    "Assignment": "spec payer",
    "ExchangeKeysRequest": "trusted_keys successions",
    "ExchangeKeysResponse": "successions",
    "GatewayAccess": "capability",
    "GetWitnessedRequest": "origin",
    "GetWitnessedResponse": "note",
    "PullEntriesRequest": "origin",
    "PullEntriesResponse": "origin entries hashes",
    "PushEntriesRequest": "origin entries",
    "RegionHello": "log_vkey log_key_rotations",
    "ResyncRun": "grant proof envelope",
}
# The region keeps or selects these for each federation separately, or only echoes them.
_PER_FEDERATION: Fields = {
    "CheckPayloadsRequest": "sha256",
    "CheckPayloadsResponse": "claimed",
    "DataDeleted": "id",
    "DeleteData": "id",
    "FederationHello": "replica software",
    "HighWater": "proof",
    "ListProducersRequest": "page_token",
    "ListProducersResponse": "next_page_token",
    "Offer": "id",
    "OfferRelease": "id",
    "OfferRequest": "id",
    "Assignment": "offer",
    "PolicyUpdate": "sha256 body",
    "ResyncPage": "page next",
    "ResyncRequest": "page",
    "Summary": "policy_sha256 cached profile",
}
# IDs of that federation's regions, and their addresses. The region dials them with its identity in
# that federation, and never accepts a caller because of them.
_REGIONS: Fields = {
    "BlobUrl": "store_url headers path",
    "CheckpointOrigin": "region",
    "CheckpointRates": "fetch",
    "CopyRequest": "proof_for",
    "Failure": "region",
    "Gateway": "address trust_pem service_address",
    "IssueCapabilityRequest": "region",
    "LocatePayloadResponse": "regions",
    "ReadBytes": "reader_region",
    "RegionHello": "region",
    "RunLocation": "region",
    "RunSecret": "regions",
    "StorageReport": "missing_regions",
    "StoredData": "region",
    "Summary": "region",
}
# Nodes of the task's home. A partner's task is never at home here, so the region refuses one that
# has `only_nodes`, and drops `never_nodes`, without looking at the names.
_NODES_OF_THE_HOME: Fields = {
    "Placement": "only_nodes never_nodes",
    "ResourceRequest": "only_nodes never_nodes",
}
# These are checked against the residency policy of the same federation, for its own tasks.
_RESIDENCY: Fields = {
    "Assignment": "places relays",
    "CopyRequest": "source_jurisdiction data_classes",
    "DebugStart": "relay reader",
    "OfferRequest": "within not_within",
    "ReadBytes": "relay reader",
    "Residency": "within not_within data_class",
    "TransferBasis": "basis reference expires",
}
# What the pool is, and who operates it. Every borrower needs it. Pseudonyms mean something only to
# the federation that issued them, and a digest of the audit log reveals no entry.
_THE_POOL: Fields = {
    "DeviceStats": "model",
    "Diagnosis": "device",
    "LendingTerms": "kinds data_classes models network banned_users",
    "Location": "block rack nvlink fabric",
    "LogHead": "link",
    "NodeClass": "architecture vendor model free_blocks tags declared free_shares features",
    "Offer": "incarnation",
    "RecordedRun": "device_model",
    "RegionHello": "incarnation jurisdiction software coordinates features",
    "RunUpdate": "device_model",
    "Summary": "incarnation jurisdiction",
}
# These only narrow down where the sender's own run is placed.
_PLACEMENT: Fields = {
    "ResourceRequest": "device_models device_vendors architectures requires sharing topology "
    "preferred_topology features",
}
# Words from a fixed list, dates, and the details of an error about the receiver's own request.
_CODES: Fields = {
    "Any": "type_url value",
    "AssignAck": "reason",
    "ByteChunk": "error",
    "CancelRun": "reason",
    "CopyStatus": "error",
    "IssueCapabilityRequest": "scope",
    "ReadBytes": "stream since until",
    "ReadTaskLogsRequest": "stream",
    "StoredData": "storage_class",
    "StoredRun": "lost_item repaired_item offered_item",
}
# These occur only inside the withheld messages.
_INSIDE_WITHHELD: Fields = {
    "BanList": "ids serials",
    "Beacon": "region address",
    "KeyUsage": "key_sha256",
    "PartnerDeviceTime": "partner",
    "RoundTrip": "region",
    "ServiceLoad": "name ready",
    "ServicePeer": "region jurisdiction",
    "ServiceRoute": "name key_sha256s peers sources models key_limits cors",
    "ServiceTraffic": "spills",
}

# --- the spec ------------------------------------------------------------------------------------
# A grant signs the spec, so the region never rewrites it. A field that could name something of the
# pool's owner belongs in `_REFUSED`.

# The region and its nodes look these up within the project in the task's translated name, and
# never use `TaskSpec.project`. A `volume:` URI is refused at admission.
_SPEC_WITHIN_THE_PROJECT: Fields = {
    "BuildSpec": "cache_key",
    "CheckpointSpec": "uri",
    "DataItem": "uri",
    "FileRef": "sha256",
    "OutputSpec": "uri",
    "PayloadRef": "sha256 salt",
    "PythonSpec": "cache_key",
    "RunSpec": "image image_pull_secret caches secrets secret_scope",
    "TaskSpec": "name project",
    "Variant": "image",
}
# Only the task's own federation acts on these. The region admits no service or link of a partner.
_SPEC_FOR_THE_FEDERATION: Fields = {
    "DataItem": "at data_class",
    "Estimate": "on",
    "Latency": "origin",
    "Link": "task",
    "MeasuredRtt": "region",
    "Money": "currency_code",
    "PayloadRef": "regions features",
    "Placement": "only never prefer",
    "Readiness": "path",
    "RegionReplicas": "name",
    "ServiceSpec": "models cors",
    "TaskSpec": "labels annotations indexes depends_on resume_from accept_writers",
}
# These have a meaning only inside the task's sandbox.
_SPEC_IN_THE_SANDBOX: Fields = {
    "BuildSpec": "script files",
    "CheckpointSpec": "shards ignore",
    "DataItem": "name mode path",
    "FileRef": "path symlink hardlink",
    "OutputSpec": "path",
    "Parameter": "name values",
    "PythonSpec": "requirements file version extras groups",
    "RunSpec": "command entrypoint setup workdir cwd user env public_env network",
    "StringList": "values",
    "Variant": "command name setup env",
}
# These describe hardware, and only narrow down where the task is placed.
_SPEC_HARDWARE: Fields = {
    "Accelerators": "model vendor runtime",
    "Resources": "architecture",
    "TaskSpec": "requires",
    "Topology": "required preferred",
    "VariantCondition": "vendor architecture requires",
}

_GROUPS: Mapping[Rule, tuple[Fields, ...]] = {
    Rule.PROJECT: (_PROJECTS,),
    Rule.TASK: (_TASKS,),
    Rule.RESOURCE: (_RESOURCES,),
    Rule.CONSUMER: (_CONSUMERS,),
    Rule.TEXT: (_TEXTS,),
    Rule.NODE: (_NODES,),
    Rule.ACTOR: ({"DebugStart": "actor"},),
    Rule.SOFTWARE: (_SOFTWARE,),
    Rule.REQUIRED: (_REQUIRED,),
    Rule.WITHHELD: (_WITHHELD,),
    Rule.REFUSED: (_REFUSED,),
    Rule.HARMLESS: (
        *(_SESSION_MEMBERS, _WITHIN_A_PROJECT, _TASK_DATA, _SIGNED, _PER_FEDERATION, _REGIONS),
        *(_RESIDENCY, _NODES_OF_THE_HOME, _THE_POOL, _PLACEMENT),
        *(_CODES, _INSIDE_WITHHELD),
        *(_SPEC_WITHIN_THE_PROJECT, _SPEC_FOR_THE_FEDERATION, _SPEC_IN_THE_SANDBOX, _SPEC_HARDWARE),
    ),
}


def listed_fields() -> Iterator[tuple[str, Rule]]:
    """Yield each listed protocol field, as `Message.field`, with its rule for translation."""
    for rule, groups in _GROUPS.items():
        for group in groups:
            for message, names in group.items():
                yield from ((f"{message}.{name}", rule) for name in names.split())


RULES: Mapping[str, Rule] = dict(listed_fields())
