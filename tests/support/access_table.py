"""Who may call each RPC and use each console page, when the target belongs to the owner.

In a request, `$name` stands for a new object that `Scene.name` of test_access.py creates.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

PEOPLE = {
    "owner": "project/demo/ann",
    "colleague": "project/demo/bob",
    "manager": "project/demo/mia",
    "stranger": "project/other/ann",
}
"""The stranger has the owner's name, and manages another project."""

NOBODY = frozenset[str]()
OWNER = frozenset({"owner"})
MANAGER = frozenset({"manager"})
CONTROL = OWNER | MANAGER
MEMBERS = CONTROL | {"colleague"}
ANYONE = frozenset(PEOPLE)


class AccessRow(NamedTuple):
    """One request. Those who are `allowed` get `result`, and the others `refusal`."""

    target: str
    allowed: frozenset[str]
    request: Mapping[str, Any] = {}
    result: str = "OK"
    refusal: str = "PERMISSION_DENIED"


def _rows(
    service: str, methods: str, allowed: frozenset[str], result: str = "OK", /, **request: Any
) -> list[AccessRow]:
    return [AccessRow(f"{service}/{m}", allowed, request, result) for m in methods.split()]


DEMO = "projects/demo"
DIGEST = "ab" * 32
SPEC = {"run": {"command": ["true"]}}
SERVICE = {**SPEC, "kind": "KIND_SERVICE", "service": {}}


def _submissions(allowed: frozenset[str], **fields: Any) -> list[AccessRow]:
    item = {"spec": SPEC | fields, "request_id": "$uuid"}
    return [
        *_rows("TaskService", "CreateTask SubmitTask", allowed, parent=DEMO, **item),
        *_rows("TaskService", "BatchCreateTasks", allowed, parent=DEMO, requests=[item]),
    ]


def _debug(allowed: frozenset[str], task: str = "$running", **start: Any) -> list[AccessRow]:
    return _rows("DebugService", "Debug", allowed, start={"task": task, "run": 1, **start})


def _capability(allowed: frozenset[str], scope: str, name: str) -> list[AccessRow]:
    return _rows("TaskService", "IssueCapability", allowed, name=name, region="eu", scope=scope)


RPCS = [
    *_submissions(MEMBERS),
    *_submissions(MEMBERS, data=[{"name": "d", "uri": "task:$running_id/f"}]),
    *_submissions(OWNER, resume_from="$running"),
    *_submissions(OWNER, resume_from="$workspace"),
    *_submissions(OWNER, connect=[{"task": "$running_id", "port": 8000}]),
    *_submissions(CONTROL, **SERVICE, name="$service"),
    *_rows("TaskService", "CheckResidency PlanTask", MEMBERS, parent=DEMO, spec=SPEC),
    *_rows("TaskService", "ListTasks WatchTasks", MEMBERS, parent=DEMO),
    *_rows("TaskService", "GetTask ExplainTask LocatePayload ReadTaskLogs", MEMBERS, name="$ended"),
    *_rows("TaskService", "ListTaskEvents ListRuns ListTaskOutputs", MEMBERS, parent="$ended"),
    *_rows("TaskService", "GetRun", MEMBERS, name="$ended/runs/1"),
    *_rows("TaskService", "ReadTaskOutput", MEMBERS, name="$ended", path="f"),
    *_rows("TaskService", "ReadMemberOutputs", MEMBERS, name="$array", region="eu"),
    *_rows("TaskService", "ReadTaskCheckpoint", OWNER, name="$running", sha256=DIGEST),
    *_rows("TaskService", "ReadTaskCheckpoint", OWNER, name="$workspace", sha256=DIGEST),
    *_rows("TaskService", "CancelTask", CONTROL, name="$running"),
    *_rows("TaskService", "CancelTask", CONTROL, name="$stopped", discard=True),
    *_rows(
        "TaskService",
        "BatchCancelTasks",
        CONTROL,
        parent=DEMO,
        requests=[{"name": "$running", "request_id": "$uuid"}],
    ),
    *_rows("TaskService", "RetryTask", CONTROL, name="$stopped"),
    *_rows(
        "TaskService",
        "RetryTask",
        OWNER,
        name="$stopped",
        workspace={"placement": {"only": ["eu"]}},
    ),
    *_rows("TaskService", "RetryTask", OWNER, name="$stopped", workspace={"allow_submit": True}),
    *_rows(
        "TaskService",
        "UpdateTask",
        CONTROL,
        name="$running",
        settings={"timeout_ms": 0},
    ),
    *_rows("TaskService", "FenceRun", CONTROL, "WRONG_STATE", name="$running"),
    *_rows("TaskService", "DeleteTasks", CONTROL, parent=DEMO, tasks=["$ended"]),
    *_rows("TaskService", "ShareTask", OWNER, name="$running", users=["bob", "mia"]),
    *_rows("TaskService", "CheckPayloads CheckCheckpoints ListProducers ListRunLocations", NOBODY),
    *_capability(MEMBERS, "task", "$running"),
    *_capability(MEMBERS, "upload", DEMO),
    *_capability(MEMBERS, "secrets", DEMO),
    *_capability(OWNER, "exec", "$running"),
    *_capability(OWNER, "call", "$running"),
    *_capability(OWNER | {"colleague"}, "exec", "$shared_member"),
    *_capability(NOBODY, "link", "$running"),
    *_debug(MEMBERS, stats={}),
    *_debug(CONTROL, save={}),
    *_debug(OWNER, exec={"command": ["sh"]}),
    *_rows("DebugService", "DialBack OpenLink GetLinkRoute", NOBODY),
    *_rows("SecretService", "ListSecrets LocateSecret", MEMBERS, parent=DEMO),
    *_rows(
        "SecretService",
        "SetSecret",
        CONTROL,
        parent=DEMO,
        secret="$shared_secret",
        shared=True,
        value="eA==",
    ),
    *_rows(
        "SecretService", "DeleteSecret", CONTROL, parent=DEMO, secret="$shared_secret", shared=True
    ),
    *_rows("SecretService", "GetRunSecrets PutCiphertext GetCiphertext", NOBODY),
    *_rows("ServingService", "ListServices", MEMBERS, parent=DEMO),
    *_rows("ServingService", "GetService", MEMBERS, name=f"{DEMO}/services/$service"),
    *_rows(
        "ServingService", "UpdateService DeleteService", CONTROL, name=f"{DEMO}/services/$service"
    ),
    *_rows(
        "BlobService", "UploadBlob", ANYONE, sha256="$blob", size_bytes=1, data="eA==", residency={}
    ),
    *_rows("BlobService", "StatBlobs", ANYONE, sha256=[DIGEST]),
    *_rows("BlobService", "ReserveSpace UploadSmallTrees", NOBODY),
    AccessRow("BlobService/ReadBlob", MEMBERS, {"sha256": "$uploaded"}, refusal="NOT_FOUND"),
    *_rows("StatusService", "GetStatus GetPoolOverview", ANYONE),
    *_rows("StatusService", "GetStorage", MEMBERS, name=DEMO),
    *_rows("NotificationService", "GetNotificationTarget SetNotificationTarget", ANYONE),
    *_rows("SnapshotService", "ReadSnapshot", ANYONE),
    *_rows("RegionService", "GetRegion", ANYONE, name="regions/eu"),
    *_rows("RegionService", "ListRegions ListRtts", ANYONE),
    *_rows("RegionService", "ListJoinRequests ApproveJoinRequest RejectJoinRequest", NOBODY),
    *_rows("RegionService", "CordonRegion UncordonRegion RemoveRegion", NOBODY),
    *_rows("RegionService", "CreateDrain GetDrain ListDrains CancelDrain", NOBODY),
    *_rows("RegionService", "GetRestorePause ConfirmRestore", NOBODY),
    *_rows("RegionService", "GetCircuitBreaker AcknowledgeCircuitBreaker", NOBODY),
    *_rows(
        "EnrollmentService",
        "CreateJoinToken",
        MANAGER,
        purpose="JOIN_PURPOSE_CLIENT",
        project="demo",
        member="new",
    ),
    *_rows("EnrollmentService", "ListMembers", MEMBERS, parent=DEMO),
    *_rows("EnrollmentService", "UpdateMember", MANAGER, parent=DEMO, member="bob"),
    *_rows("EnrollmentService", "RemoveMember", MANAGER, parent=DEMO, member="$member", reason="-"),
    *_rows("EnrollmentService", "WhoAmI", ANYONE),
    *_rows("EnrollmentService", "RenewCertificate", ANYONE, "INVALID_FIELD"),
    *_rows("EnrollmentService", "RequestJoin GetJoin RevokeIdentity ListIdentities", NOBODY),
    *_rows("CredentialService", "CreateServiceAccount", MANAGER, member="ci", role="project/demo"),
    *_rows("CredentialService", "ListCredentials", ANYONE),
    AccessRow(
        "CredentialService/RevokeCredential",
        MANAGER,
        {"name": "$credential", "reason": "-"},
        refusal="NOT_FOUND",
    ),
    *_rows("CredentialService", "GetLoginSettings Login Refresh", NOBODY),
    *_rows("ConsoleService", "CreateConsoleLink", ANYONE),
    *_rows("AuditService", "ListAuditEntries ExportLogs ExchangeHeads", NOBODY),
    *_rows("ProjectService", "GetProject GetProjectTrust GetActivity", MEMBERS, name=DEMO),
    *_rows("ProjectService", "SetProjectTrust SetProjectHome", MANAGER, name=DEMO),
    *_rows("ProjectService", "ListProjects", ANYONE),
    *_rows(
        "ProjectService",
        "UpdateProject",
        MANAGER,
        name=DEMO,
        settings={"quotas": {"user_device_millis": 1_000}},
    ),
    *_rows(
        "ProjectService", "CreateProject UpdateProject", NOBODY, name=DEMO, settings={"weight": 9}
    ),
    *_rows("AccountService", "GetAccount", MEMBERS, name="accounts/demo"),
    *_rows("AccountService", "ListAccounts", ANYONE),
    *_rows("AccountService", "CreateAccount UpdateAccount AddPackage", NOBODY),
    *_rows("PolicyService", "GetPolicy ListPolicyVersions", ANYONE),
    *_rows("PolicyService", "SetPolicy", NOBODY),
    *_rows("ChangeService", "GetSettings UpdateSettings GetRehearsal ListRehearsals", NOBODY),
    *_rows("FederationSessionService", "Attach", NOBODY),
    # test_metering.py checks that these return only the records of the caller's project.
    *_rows("MeteringService", "GetTrustFile GetPriceLists GetGrants PullInvoices", ANYONE),
    *_rows("MeteringService", "PullEntries GetLogCheckpoint GetStatement", ANYONE),
    *_rows("MeteringService", "GetReceipt FollowEntries", ANYONE, "NOT_FOUND"),
    # test_feed.py checks that this returns only the entries of the caller's project.
    *_rows("FeedService", "ReadFeed", ANYONE),
    # test_disputes.py checks that these concern only the charges of the caller's project.
    *_rows("DisputeService", "OpenDispute RejectDispute", ANYONE, "INVALID_FIELD"),
    *_rows("DisputeService", "PullDisputes", ANYONE),
    *_rows("KeyService", "GetSigningKeys RotateSigningKeys ExchangeKeys", NOBODY),
    *_rows("DisputeService", "IssueCredit", NOBODY),
    *_rows("MeteringService", "GetWitnessed AddLogCheckpoint PushEntries", NOBODY),
    *_rows("MeteringService", "ArchiveLogs PublishTariff ClosePeriod ImportInvoice", NOBODY),
    *_rows("ReportService", "ReadReport", ANYONE, kind="REPORT_KIND_USAGE", group_by="user"),
    *_rows("ReportService", "GetEarnings", NOBODY),
]

REGION_RPCS = [
    *_rows("PoolService", "ListNodes GetNode RemoveNode QuarantineNode ReleaseNode", NOBODY),
    *_rows("PoolService", "GetRestorePause ConfirmRestore", NOBODY),
    *_rows("PoolService", "FenceRun GetCircuitBreaker AcknowledgeCircuitBreaker ListRuns", NOBODY),
    *_rows("PoolService", "CreateNativeTask EvictRun CreateAdjustment RotateLogKey", NOBODY),
    *_rows("PoolService", "AddPartner ListPartners RemovePartner", NOBODY),
    *_rows("PoolService", "GetQueue ListForecasts ListProviders", NOBODY),
    *_rows("PoolService", "GetLendingPolicy SetLendingPolicy", NOBODY),
    *_rows("PoolService", "CreateReclaim GetReclaim ListReclaims CancelReclaim", NOBODY),
    *_rows("PoolService", "PlanReservation CreateReservation", NOBODY),
    *_rows("PoolService", "ListReservations DeleteReservation", NOBODY),
    *_rows("EnrollmentService", "CreateNodeToken ListNodeTokens RevokeNodeToken", NOBODY),
    *_rows("EnrollmentService", "Enroll Refresh Renew RevokeIdentity ListBans", NOBODY),
    *_rows("PayloadService", "StorePayload GetPayload", NOBODY),
    *_rows("AgentSessionService", "Attach AwaitRanks", NOBODY),
    *_rows("SiteCacheService", "ClaimInput ReleaseInput", NOBODY),
    *_rows("LogService", "AppendLog", NOBODY),
    *_rows("InputService", "ListInputFiles", NOBODY),
]
"""A region serves no member without a capability. `RPCS` has the rows for those."""

_TASK = "/projects/{project}/tasks/{id}"
CONSOLE = [
    AccessRow(f"GET {_TASK}", MEMBERS, {"id": "$ended_id"}),
    AccessRow(f"GET {_TASK}/log", MEMBERS, {"id": "$ended_id"}),
    AccessRow(f"GET {_TASK}/outputs/download", MEMBERS, {"id": "$ended_id", "path": "f"}),
    AccessRow(f"POST {_TASK}", CONTROL, {"action": "cancel", "id": "$running_id"}),
    AccessRow(f"POST {_TASK}", CONTROL, {"action": "retry", "id": "$stopped_id"}),
    AccessRow("POST /workspaces", CONTROL, {"action": "start", "subject": "$stopped_id"}),
    AccessRow("POST /workspaces", CONTROL, {"action": "stop", "subject": "$workspace_id"}),
    AccessRow(
        "POST /tasks/submit",
        OWNER,
        {
            "action": "submit",
            "form_id": "$uuid",
            "text": "{run: {command: [a]}, resume_from: $workspace@1}",
        },
        refusal="NOT_SUBMITTED",
    ),
    AccessRow(
        "POST /admin/joins/token",
        MANAGER,
        {
            "action": "invite",
            "form_id": "$uuid",
            "role": "client",
            "project": "demo",
            "member": "new",
        },
    ),
    AccessRow("POST /admin/joins", NOBODY, {"action": "approve", "subject": "a"}),
    AccessRow("POST /admin/projects/new", NOBODY, {"action": "save", "name": "new"}),
    AccessRow(
        "POST /admin/projects/{id}/edit", NOBODY, {"action": "save", "id": "demo", "weight": "9"}
    ),
    *(
        AccessRow("POST /region", NOBODY, {"action": action, "reason": "-"})
        for action in ("cordon", "uncordon", "drain", "cancel")
    ),
]
