from intertie.api.federation.v1 import debug_service_pb2 as _debug_service_pb2
from intertie.api.federation.v1 import failure_pb2 as _failure_pb2
from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import gateway_pb2 as _gateway_pb2
from intertie.api.federation.v1 import member_outputs_pb2 as _member_outputs_pb2
from intertie.api.federation.v1 import move_cost_pb2 as _move_cost_pb2
from intertie.api.federation.v1 import pool_pb2 as _pool_pb2
from intertie.api.federation.v1 import run_conditions_pb2 as _run_conditions_pb2
from intertie.api.federation.v1 import run_record_pb2 as _run_record_pb2
from intertie.api.federation.v1 import service_routes_pb2 as _service_routes_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from intertie.api.federation.v1 import task_pb2 as _task_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from intertie.api.federation.v1 import token_pb2 as _token_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RegionMessage(_message.Message):
    __slots__ = ("hello", "lease_renew", "summary", "offer", "assign_ack", "run_update", "run_inventory", "byte_chunk", "rtt_report", "bandwidth_report", "resync_page", "grant_request", "data_deleted", "service_load_report", "copy_status", "preparation_request", "preparation_ended")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    LEASE_RENEW_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    OFFER_FIELD_NUMBER: _ClassVar[int]
    ASSIGN_ACK_FIELD_NUMBER: _ClassVar[int]
    RUN_UPDATE_FIELD_NUMBER: _ClassVar[int]
    RUN_INVENTORY_FIELD_NUMBER: _ClassVar[int]
    BYTE_CHUNK_FIELD_NUMBER: _ClassVar[int]
    RTT_REPORT_FIELD_NUMBER: _ClassVar[int]
    BANDWIDTH_REPORT_FIELD_NUMBER: _ClassVar[int]
    RESYNC_PAGE_FIELD_NUMBER: _ClassVar[int]
    GRANT_REQUEST_FIELD_NUMBER: _ClassVar[int]
    DATA_DELETED_FIELD_NUMBER: _ClassVar[int]
    SERVICE_LOAD_REPORT_FIELD_NUMBER: _ClassVar[int]
    COPY_STATUS_FIELD_NUMBER: _ClassVar[int]
    PREPARATION_REQUEST_FIELD_NUMBER: _ClassVar[int]
    PREPARATION_ENDED_FIELD_NUMBER: _ClassVar[int]
    hello: RegionHello
    lease_renew: LeaseRenew
    summary: _pool_pb2.Summary
    offer: Offer
    assign_ack: AssignAck
    run_update: RunUpdate
    run_inventory: RunInventory
    byte_chunk: ByteChunk
    rtt_report: RttReport
    bandwidth_report: BandwidthReport
    resync_page: ResyncPage
    grant_request: GrantRequest
    data_deleted: DataDeleted
    service_load_report: _service_routes_pb2.ServiceLoadReport
    copy_status: CopyStatus
    preparation_request: PreparationRequest
    preparation_ended: PreparationEnded
    def __init__(self, hello: _Optional[_Union[RegionHello, _Mapping]] = ..., lease_renew: _Optional[_Union[LeaseRenew, _Mapping]] = ..., summary: _Optional[_Union[_pool_pb2.Summary, _Mapping]] = ..., offer: _Optional[_Union[Offer, _Mapping]] = ..., assign_ack: _Optional[_Union[AssignAck, _Mapping]] = ..., run_update: _Optional[_Union[RunUpdate, _Mapping]] = ..., run_inventory: _Optional[_Union[RunInventory, _Mapping]] = ..., byte_chunk: _Optional[_Union[ByteChunk, _Mapping]] = ..., rtt_report: _Optional[_Union[RttReport, _Mapping]] = ..., bandwidth_report: _Optional[_Union[BandwidthReport, _Mapping]] = ..., resync_page: _Optional[_Union[ResyncPage, _Mapping]] = ..., grant_request: _Optional[_Union[GrantRequest, _Mapping]] = ..., data_deleted: _Optional[_Union[DataDeleted, _Mapping]] = ..., service_load_report: _Optional[_Union[_service_routes_pb2.ServiceLoadReport, _Mapping]] = ..., copy_status: _Optional[_Union[CopyStatus, _Mapping]] = ..., preparation_request: _Optional[_Union[PreparationRequest, _Mapping]] = ..., preparation_ended: _Optional[_Union[PreparationEnded, _Mapping]] = ...) -> None: ...

class FederationMessage(_message.Message):
    __slots__ = ("hello", "lease_grant", "offer_request", "offer_release", "assign", "cancel_run", "run_closed", "inventory_request", "read_bytes", "policy_update", "beacons", "ban_list", "resync_request", "resync_done", "grant_renewal", "dial_back", "delete_data", "service_routes", "copy_request", "release_copy", "start_move", "stop_preparation", "set_idle_timeout", "change_run", "keep_snapshots")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    OFFER_REQUEST_FIELD_NUMBER: _ClassVar[int]
    OFFER_RELEASE_FIELD_NUMBER: _ClassVar[int]
    ASSIGN_FIELD_NUMBER: _ClassVar[int]
    CANCEL_RUN_FIELD_NUMBER: _ClassVar[int]
    RUN_CLOSED_FIELD_NUMBER: _ClassVar[int]
    INVENTORY_REQUEST_FIELD_NUMBER: _ClassVar[int]
    READ_BYTES_FIELD_NUMBER: _ClassVar[int]
    POLICY_UPDATE_FIELD_NUMBER: _ClassVar[int]
    BEACONS_FIELD_NUMBER: _ClassVar[int]
    BAN_LIST_FIELD_NUMBER: _ClassVar[int]
    RESYNC_REQUEST_FIELD_NUMBER: _ClassVar[int]
    RESYNC_DONE_FIELD_NUMBER: _ClassVar[int]
    GRANT_RENEWAL_FIELD_NUMBER: _ClassVar[int]
    DIAL_BACK_FIELD_NUMBER: _ClassVar[int]
    DELETE_DATA_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ROUTES_FIELD_NUMBER: _ClassVar[int]
    COPY_REQUEST_FIELD_NUMBER: _ClassVar[int]
    RELEASE_COPY_FIELD_NUMBER: _ClassVar[int]
    START_MOVE_FIELD_NUMBER: _ClassVar[int]
    STOP_PREPARATION_FIELD_NUMBER: _ClassVar[int]
    SET_IDLE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    CHANGE_RUN_FIELD_NUMBER: _ClassVar[int]
    KEEP_SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    hello: FederationHello
    lease_grant: LeaseGrant
    offer_request: OfferRequest
    offer_release: OfferRelease
    assign: Assign
    cancel_run: CancelRun
    run_closed: RunClosed
    inventory_request: InventoryRequest
    read_bytes: ReadBytes
    policy_update: PolicyUpdate
    beacons: Beacons
    ban_list: BanList
    resync_request: ResyncRequest
    resync_done: ResyncDone
    grant_renewal: GrantRenewal
    dial_back: _debug_service_pb2.DialBack
    delete_data: DeleteData
    service_routes: _service_routes_pb2.ServiceRoutes
    copy_request: CopyRequest
    release_copy: ReleaseCopy
    start_move: StartMove
    stop_preparation: StopPreparation
    set_idle_timeout: _task_pb2.SetIdleTimeout
    change_run: ChangeRun
    keep_snapshots: _task_pb2.KeepSnapshots
    def __init__(self, hello: _Optional[_Union[FederationHello, _Mapping]] = ..., lease_grant: _Optional[_Union[LeaseGrant, _Mapping]] = ..., offer_request: _Optional[_Union[OfferRequest, _Mapping]] = ..., offer_release: _Optional[_Union[OfferRelease, _Mapping]] = ..., assign: _Optional[_Union[Assign, _Mapping]] = ..., cancel_run: _Optional[_Union[CancelRun, _Mapping]] = ..., run_closed: _Optional[_Union[RunClosed, _Mapping]] = ..., inventory_request: _Optional[_Union[InventoryRequest, _Mapping]] = ..., read_bytes: _Optional[_Union[ReadBytes, _Mapping]] = ..., policy_update: _Optional[_Union[PolicyUpdate, _Mapping]] = ..., beacons: _Optional[_Union[Beacons, _Mapping]] = ..., ban_list: _Optional[_Union[BanList, _Mapping]] = ..., resync_request: _Optional[_Union[ResyncRequest, _Mapping]] = ..., resync_done: _Optional[_Union[ResyncDone, _Mapping]] = ..., grant_renewal: _Optional[_Union[GrantRenewal, _Mapping]] = ..., dial_back: _Optional[_Union[_debug_service_pb2.DialBack, _Mapping]] = ..., delete_data: _Optional[_Union[DeleteData, _Mapping]] = ..., service_routes: _Optional[_Union[_service_routes_pb2.ServiceRoutes, _Mapping]] = ..., copy_request: _Optional[_Union[CopyRequest, _Mapping]] = ..., release_copy: _Optional[_Union[ReleaseCopy, _Mapping]] = ..., start_move: _Optional[_Union[StartMove, _Mapping]] = ..., stop_preparation: _Optional[_Union[StopPreparation, _Mapping]] = ..., set_idle_timeout: _Optional[_Union[_task_pb2.SetIdleTimeout, _Mapping]] = ..., change_run: _Optional[_Union[ChangeRun, _Mapping]] = ..., keep_snapshots: _Optional[_Union[_task_pb2.KeepSnapshots, _Mapping]] = ...) -> None: ...

class RegionHello(_message.Message):
    __slots__ = ("region", "incarnation", "jurisdiction", "software", "protocol_min", "protocol_max", "log_vkey", "beacon", "high_water", "coordinates", "gateway", "log_key_rotations", "copy_bytes", "gates_drains", "max_project_bytes", "takes_last_disks", "changes_runs", "features", "only_lends")
    REGION_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MIN_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MAX_FIELD_NUMBER: _ClassVar[int]
    LOG_VKEY_FIELD_NUMBER: _ClassVar[int]
    BEACON_FIELD_NUMBER: _ClassVar[int]
    HIGH_WATER_FIELD_NUMBER: _ClassVar[int]
    COORDINATES_FIELD_NUMBER: _ClassVar[int]
    GATEWAY_FIELD_NUMBER: _ClassVar[int]
    LOG_KEY_ROTATIONS_FIELD_NUMBER: _ClassVar[int]
    COPY_BYTES_FIELD_NUMBER: _ClassVar[int]
    GATES_DRAINS_FIELD_NUMBER: _ClassVar[int]
    MAX_PROJECT_BYTES_FIELD_NUMBER: _ClassVar[int]
    TAKES_LAST_DISKS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_RUNS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    ONLY_LENDS_FIELD_NUMBER: _ClassVar[int]
    region: str
    incarnation: str
    jurisdiction: str
    software: str
    protocol_min: int
    protocol_max: int
    log_vkey: str
    beacon: str
    high_water: HighWater
    coordinates: str
    gateway: _gateway_pb2.Gateway
    log_key_rotations: _containers.RepeatedScalarFieldContainer[str]
    copy_bytes: int
    gates_drains: bool
    max_project_bytes: int
    takes_last_disks: bool
    changes_runs: bool
    features: _containers.RepeatedScalarFieldContainer[str]
    only_lends: bool
    def __init__(self, region: _Optional[str] = ..., incarnation: _Optional[str] = ..., jurisdiction: _Optional[str] = ..., software: _Optional[str] = ..., protocol_min: _Optional[int] = ..., protocol_max: _Optional[int] = ..., log_vkey: _Optional[str] = ..., beacon: _Optional[str] = ..., high_water: _Optional[_Union[HighWater, _Mapping]] = ..., coordinates: _Optional[str] = ..., gateway: _Optional[_Union[_gateway_pb2.Gateway, _Mapping]] = ..., log_key_rotations: _Optional[_Iterable[str]] = ..., copy_bytes: _Optional[int] = ..., gates_drains: _Optional[bool] = ..., max_project_bytes: _Optional[int] = ..., takes_last_disks: _Optional[bool] = ..., changes_runs: _Optional[bool] = ..., features: _Optional[_Iterable[str]] = ..., only_lends: _Optional[bool] = ...) -> None: ...

class HighWater(_message.Message):
    __slots__ = ("generation", "mark_ms", "proof")
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    MARK_MS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    generation: int
    mark_ms: int
    proof: str
    def __init__(self, generation: _Optional[int] = ..., mark_ms: _Optional[int] = ..., proof: _Optional[str] = ...) -> None: ...

class LeaseRenew(_message.Message):
    __slots__ = ("seq",)
    SEQ_FIELD_NUMBER: _ClassVar[int]
    seq: int
    def __init__(self, seq: _Optional[int] = ...) -> None: ...

class Offer(_message.Message):
    __slots__ = ("id", "units", "units_now", "expected_wait_ms", "hold_ms", "incarnation", "variant", "refusal", "position", "preempts", "saturated", "staging_allowance_ms", "notice_ms", "pilot_grace_ms", "is_storage_full", "known_wait_ms", "destroyed_ms", "node_warning", "reservation")
    ID_FIELD_NUMBER: _ClassVar[int]
    UNITS_FIELD_NUMBER: _ClassVar[int]
    UNITS_NOW_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    HOLD_MS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    PREEMPTS_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    STAGING_ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    NOTICE_MS_FIELD_NUMBER: _ClassVar[int]
    PILOT_GRACE_MS_FIELD_NUMBER: _ClassVar[int]
    IS_STORAGE_FULL_FIELD_NUMBER: _ClassVar[int]
    KNOWN_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    DESTROYED_MS_FIELD_NUMBER: _ClassVar[int]
    NODE_WARNING_FIELD_NUMBER: _ClassVar[int]
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    units: int
    units_now: int
    expected_wait_ms: int
    hold_ms: int
    incarnation: str
    variant: int
    refusal: str
    position: int
    preempts: int
    saturated: str
    staging_allowance_ms: int
    notice_ms: int
    pilot_grace_ms: int
    is_storage_full: bool
    known_wait_ms: int
    destroyed_ms: int
    node_warning: str
    reservation: str
    def __init__(self, id: _Optional[str] = ..., units: _Optional[int] = ..., units_now: _Optional[int] = ..., expected_wait_ms: _Optional[int] = ..., hold_ms: _Optional[int] = ..., incarnation: _Optional[str] = ..., variant: _Optional[int] = ..., refusal: _Optional[str] = ..., position: _Optional[int] = ..., preempts: _Optional[int] = ..., saturated: _Optional[str] = ..., staging_allowance_ms: _Optional[int] = ..., notice_ms: _Optional[int] = ..., pilot_grace_ms: _Optional[int] = ..., is_storage_full: _Optional[bool] = ..., known_wait_ms: _Optional[int] = ..., destroyed_ms: _Optional[int] = ..., node_warning: _Optional[str] = ..., reservation: _Optional[str] = ...) -> None: ...

class AssignAck(_message.Message):
    __slots__ = ("task", "epoch", "accepted", "reason", "message")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    accepted: bool
    reason: str
    message: str
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., accepted: _Optional[bool] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class RunUpdate(_message.Message):
    __slots__ = ("task", "token", "revision", "state", "outcome", "node", "placements", "started_ms", "ended_ms", "exit_code", "signal", "failure_class", "cause", "message", "useful_ms", "lost_ms", "reclaimed_ms", "staging_ms", "billed_staging_ms", "device_model", "fetch_rates", "resumed_step", "checkpoint", "outputs", "logs", "excluded", "failures", "attestation", "wait", "nodes", "run_ms", "image_digest", "pins", "placement_reasons", "proof_salt", "record", "conditions", "progress", "is_redacted", "last_disk", "update_number", "update_refusal", "interruption", "save_warning", "all_conditions")
    class FetchRatesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PLACEMENTS_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    USEFUL_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_MS_FIELD_NUMBER: _ClassVar[int]
    RECLAIMED_MS_FIELD_NUMBER: _ClassVar[int]
    STAGING_MS_FIELD_NUMBER: _ClassVar[int]
    BILLED_STAGING_MS_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MODEL_FIELD_NUMBER: _ClassVar[int]
    FETCH_RATES_FIELD_NUMBER: _ClassVar[int]
    RESUMED_STEP_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    LOGS_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    ATTESTATION_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RUN_MS_FIELD_NUMBER: _ClassVar[int]
    IMAGE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_REASONS_FIELD_NUMBER: _ClassVar[int]
    PROOF_SALT_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    IS_REDACTED_FIELD_NUMBER: _ClassVar[int]
    LAST_DISK_FIELD_NUMBER: _ClassVar[int]
    UPDATE_NUMBER_FIELD_NUMBER: _ClassVar[int]
    UPDATE_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTION_FIELD_NUMBER: _ClassVar[int]
    SAVE_WARNING_FIELD_NUMBER: _ClassVar[int]
    ALL_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    revision: int
    state: _states_pb2.RunState
    outcome: _states_pb2.Outcome
    node: str
    placements: int
    started_ms: int
    ended_ms: int
    exit_code: int
    signal: int
    failure_class: _states_pb2.FailureClass
    cause: _states_pb2.Party
    message: str
    useful_ms: int
    lost_ms: int
    reclaimed_ms: int
    staging_ms: int
    billed_staging_ms: int
    device_model: str
    fetch_rates: _containers.ScalarMap[str, int]
    resumed_step: int
    checkpoint: _files_pb2.CheckpointRef
    outputs: _containers.RepeatedCompositeFieldContainer[_files_pb2.OutputTree]
    logs: _containers.RepeatedCompositeFieldContainer[_files_pb2.StoredFile]
    excluded: _containers.RepeatedScalarFieldContainer[str]
    failures: _containers.RepeatedCompositeFieldContainer[_failure_pb2.Failure]
    attestation: _failure_pb2.Attestation
    wait: _task_pb2.Wait
    nodes: _containers.RepeatedScalarFieldContainer[str]
    run_ms: int
    image_digest: str
    pins: str
    placement_reasons: _containers.RepeatedScalarFieldContainer[str]
    proof_salt: str
    record: _run_record_pb2.RecordedRun
    conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    progress: _run_conditions_pb2.StagingProgress
    is_redacted: bool
    last_disk: _files_pb2.CheckpointRef
    update_number: int
    update_refusal: str
    interruption: _move_cost_pb2.RunInterruption
    save_warning: str
    all_conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., revision: _Optional[int] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., node: _Optional[str] = ..., placements: _Optional[int] = ..., started_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., exit_code: _Optional[int] = ..., signal: _Optional[int] = ..., failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., cause: _Optional[_Union[_states_pb2.Party, str]] = ..., message: _Optional[str] = ..., useful_ms: _Optional[int] = ..., lost_ms: _Optional[int] = ..., reclaimed_ms: _Optional[int] = ..., staging_ms: _Optional[int] = ..., billed_staging_ms: _Optional[int] = ..., device_model: _Optional[str] = ..., fetch_rates: _Optional[_Mapping[str, int]] = ..., resumed_step: _Optional[int] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., outputs: _Optional[_Iterable[_Union[_files_pb2.OutputTree, _Mapping]]] = ..., logs: _Optional[_Iterable[_Union[_files_pb2.StoredFile, _Mapping]]] = ..., excluded: _Optional[_Iterable[str]] = ..., failures: _Optional[_Iterable[_Union[_failure_pb2.Failure, _Mapping]]] = ..., attestation: _Optional[_Union[_failure_pb2.Attestation, _Mapping]] = ..., wait: _Optional[_Union[_task_pb2.Wait, _Mapping]] = ..., nodes: _Optional[_Iterable[str]] = ..., run_ms: _Optional[int] = ..., image_digest: _Optional[str] = ..., pins: _Optional[str] = ..., placement_reasons: _Optional[_Iterable[str]] = ..., proof_salt: _Optional[str] = ..., record: _Optional[_Union[_run_record_pb2.RecordedRun, _Mapping]] = ..., conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ..., is_redacted: _Optional[bool] = ..., last_disk: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., update_number: _Optional[int] = ..., update_refusal: _Optional[str] = ..., interruption: _Optional[_Union[_move_cost_pb2.RunInterruption, _Mapping]] = ..., save_warning: _Optional[str] = ..., all_conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ...) -> None: ...

class InventoryEntry(_message.Message):
    __slots__ = ("task", "token", "state", "revision")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    state: _states_pb2.RunState
    revision: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., revision: _Optional[int] = ...) -> None: ...

class RunInventory(_message.Message):
    __slots__ = ("id", "entries", "last", "restored")
    ID_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    id: int
    entries: _containers.RepeatedCompositeFieldContainer[InventoryEntry]
    last: bool
    restored: bool
    def __init__(self, id: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[InventoryEntry, _Mapping]]] = ..., last: _Optional[bool] = ..., restored: _Optional[bool] = ...) -> None: ...

class ByteChunk(_message.Message):
    __slots__ = ("id", "data", "offset", "next_offset", "final", "error", "error_message", "end_offset", "index")
    ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FINAL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str
    error_message: str
    end_offset: int
    index: bytes
    def __init__(self, id: _Optional[int] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., final: _Optional[bool] = ..., error: _Optional[str] = ..., error_message: _Optional[str] = ..., end_offset: _Optional[int] = ..., index: _Optional[bytes] = ...) -> None: ...

class FederationHello(_message.Message):
    __slots__ = ("replica", "software", "protocol", "generation", "shard_epoch", "regions_trust_pem", "refuses_simulated_devices")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    SHARD_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REGIONS_TRUST_PEM_FIELD_NUMBER: _ClassVar[int]
    REFUSES_SIMULATED_DEVICES_FIELD_NUMBER: _ClassVar[int]
    replica: str
    software: str
    protocol: int
    generation: int
    shard_epoch: int
    regions_trust_pem: str
    refuses_simulated_devices: bool
    def __init__(self, replica: _Optional[str] = ..., software: _Optional[str] = ..., protocol: _Optional[int] = ..., generation: _Optional[int] = ..., shard_epoch: _Optional[int] = ..., regions_trust_pem: _Optional[str] = ..., refuses_simulated_devices: _Optional[bool] = ...) -> None: ...

class LeaseGrant(_message.Message):
    __slots__ = ("seq", "lease_ms", "high_water", "min_generation", "weights")
    class WeightsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    SEQ_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    HIGH_WATER_FIELD_NUMBER: _ClassVar[int]
    MIN_GENERATION_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    lease_ms: int
    high_water: HighWater
    min_generation: int
    weights: _containers.ScalarMap[str, int]
    def __init__(self, seq: _Optional[int] = ..., lease_ms: _Optional[int] = ..., high_water: _Optional[_Union[HighWater, _Mapping]] = ..., min_generation: _Optional[int] = ..., weights: _Optional[_Mapping[str, int]] = ...) -> None: ...

class OfferRequest(_message.Message):
    __slots__ = ("id", "resource_requests", "count", "hold_ms", "within", "not_within", "excluded", "queue", "interruptible", "timeout_ms", "write_ms", "at_home", "wants_known_wait", "estimate_ms", "checkpoint_ms", "user")
    ID_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    HOLD_MS_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    NOT_WITHIN_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTIBLE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    WRITE_MS_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    WANTS_KNOWN_WAIT_FIELD_NUMBER: _ClassVar[int]
    ESTIMATE_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    id: str
    resource_requests: _containers.RepeatedCompositeFieldContainer[_pool_pb2.ResourceRequest]
    count: int
    hold_ms: int
    within: _containers.RepeatedScalarFieldContainer[str]
    not_within: _containers.RepeatedScalarFieldContainer[str]
    excluded: _containers.RepeatedScalarFieldContainer[str]
    queue: QueueInfo
    interruptible: bool
    timeout_ms: int
    write_ms: int
    at_home: bool
    wants_known_wait: bool
    estimate_ms: int
    checkpoint_ms: int
    user: str
    def __init__(self, id: _Optional[str] = ..., resource_requests: _Optional[_Iterable[_Union[_pool_pb2.ResourceRequest, _Mapping]]] = ..., count: _Optional[int] = ..., hold_ms: _Optional[int] = ..., within: _Optional[_Iterable[str]] = ..., not_within: _Optional[_Iterable[str]] = ..., excluded: _Optional[_Iterable[str]] = ..., queue: _Optional[_Union[QueueInfo, _Mapping]] = ..., interruptible: _Optional[bool] = ..., timeout_ms: _Optional[int] = ..., write_ms: _Optional[int] = ..., at_home: _Optional[bool] = ..., wants_known_wait: _Optional[bool] = ..., estimate_ms: _Optional[int] = ..., checkpoint_ms: _Optional[int] = ..., user: _Optional[str] = ...) -> None: ...

class QueueInfo(_message.Message):
    __slots__ = ("project", "weight", "priority", "attained_ms", "waited_ms", "slack_ms", "as_of_ms", "name_hash", "interactive", "preemptions", "principal")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    ATTAINED_MS_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    SLACK_MS_FIELD_NUMBER: _ClassVar[int]
    AS_OF_MS_FIELD_NUMBER: _ClassVar[int]
    NAME_HASH_FIELD_NUMBER: _ClassVar[int]
    INTERACTIVE_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIONS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    project: str
    weight: int
    priority: _task_spec_pb2.Priority
    attained_ms: int
    waited_ms: int
    slack_ms: int
    as_of_ms: int
    name_hash: int
    interactive: bool
    preemptions: int
    principal: str
    def __init__(self, project: _Optional[str] = ..., weight: _Optional[int] = ..., priority: _Optional[_Union[_task_spec_pb2.Priority, str]] = ..., attained_ms: _Optional[int] = ..., waited_ms: _Optional[int] = ..., slack_ms: _Optional[int] = ..., as_of_ms: _Optional[int] = ..., name_hash: _Optional[int] = ..., interactive: _Optional[bool] = ..., preemptions: _Optional[int] = ..., principal: _Optional[str] = ...) -> None: ...

class OfferRelease(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class Assignment(_message.Message):
    __slots__ = ("task", "epoch", "shard", "shard_epoch", "offer", "variant", "local_retries", "index", "spec", "principal", "submit_user", "user", "cache_scope", "payer", "excluded", "checkpoint", "places", "deadline_ms", "last_seen", "relays", "queue", "image_digests", "pins", "checkpoint_origin", "has_other_copy", "follows_reclaim", "uncounted_runs", "fenced_runs", "max_share", "preparation", "at_home", "reclaimable", "default_on_disconnect", "inputs_revision", "git_commit", "variables")
    class PlacesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ImageDigestsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    class VariablesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    SHARD_EPOCH_FIELD_NUMBER: _ClassVar[int]
    OFFER_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    LOCAL_RETRIES_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    SUBMIT_USER_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CACHE_SCOPE_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    PLACES_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_SEEN_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    IMAGE_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_ORIGIN_FIELD_NUMBER: _ClassVar[int]
    HAS_OTHER_COPY_FIELD_NUMBER: _ClassVar[int]
    FOLLOWS_RECLAIM_FIELD_NUMBER: _ClassVar[int]
    UNCOUNTED_RUNS_FIELD_NUMBER: _ClassVar[int]
    FENCED_RUNS_FIELD_NUMBER: _ClassVar[int]
    MAX_SHARE_FIELD_NUMBER: _ClassVar[int]
    PREPARATION_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    INPUTS_REVISION_FIELD_NUMBER: _ClassVar[int]
    GIT_COMMIT_FIELD_NUMBER: _ClassVar[int]
    VARIABLES_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    shard: int
    shard_epoch: int
    offer: str
    variant: int
    local_retries: int
    index: int
    spec: bytes
    principal: str
    submit_user: str
    user: str
    cache_scope: str
    payer: str
    excluded: _containers.RepeatedScalarFieldContainer[str]
    checkpoint: _files_pb2.CheckpointRef
    places: _containers.ScalarMap[str, str]
    deadline_ms: int
    last_seen: LastSeenRun
    relays: _containers.RepeatedScalarFieldContainer[str]
    queue: QueueInfo
    image_digests: _containers.ScalarMap[int, str]
    pins: _containers.RepeatedScalarFieldContainer[str]
    checkpoint_origin: _files_pb2.CheckpointOrigin
    has_other_copy: bool
    follows_reclaim: bool
    uncounted_runs: int
    fenced_runs: _containers.RepeatedScalarFieldContainer[int]
    max_share: int
    preparation: int
    at_home: bool
    reclaimable: bool
    default_on_disconnect: _states_pb2.OnDisconnect
    inputs_revision: int
    git_commit: str
    variables: _containers.ScalarMap[str, str]
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., shard: _Optional[int] = ..., shard_epoch: _Optional[int] = ..., offer: _Optional[str] = ..., variant: _Optional[int] = ..., local_retries: _Optional[int] = ..., index: _Optional[int] = ..., spec: _Optional[bytes] = ..., principal: _Optional[str] = ..., submit_user: _Optional[str] = ..., user: _Optional[str] = ..., cache_scope: _Optional[str] = ..., payer: _Optional[str] = ..., excluded: _Optional[_Iterable[str]] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., places: _Optional[_Mapping[str, str]] = ..., deadline_ms: _Optional[int] = ..., last_seen: _Optional[_Union[LastSeenRun, _Mapping]] = ..., relays: _Optional[_Iterable[str]] = ..., queue: _Optional[_Union[QueueInfo, _Mapping]] = ..., image_digests: _Optional[_Mapping[int, str]] = ..., pins: _Optional[_Iterable[str]] = ..., checkpoint_origin: _Optional[_Union[_files_pb2.CheckpointOrigin, _Mapping]] = ..., has_other_copy: _Optional[bool] = ..., follows_reclaim: _Optional[bool] = ..., uncounted_runs: _Optional[int] = ..., fenced_runs: _Optional[_Iterable[int]] = ..., max_share: _Optional[int] = ..., preparation: _Optional[int] = ..., at_home: _Optional[bool] = ..., reclaimable: _Optional[bool] = ..., default_on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ..., inputs_revision: _Optional[int] = ..., git_commit: _Optional[str] = ..., variables: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Assign(_message.Message):
    __slots__ = ("assignment", "grant", "grant_index", "proof", "envelope")
    ASSIGNMENT_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    GRANT_INDEX_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    assignment: Assignment
    grant: bytes
    grant_index: int
    proof: _containers.RepeatedScalarFieldContainer[bytes]
    envelope: bytes
    def __init__(self, assignment: _Optional[_Union[Assignment, _Mapping]] = ..., grant: _Optional[bytes] = ..., grant_index: _Optional[int] = ..., proof: _Optional[_Iterable[bytes]] = ..., envelope: _Optional[bytes] = ...) -> None: ...

class CancelRun(_message.Message):
    __slots__ = ("task", "epoch", "reason", "superseded", "evict", "if_queued", "for_task", "max_unsaved_ms", "prepare_ms", "is_withdrawn", "discard", "or_fetching")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    EVICT_FIELD_NUMBER: _ClassVar[int]
    IF_QUEUED_FIELD_NUMBER: _ClassVar[int]
    FOR_TASK_FIELD_NUMBER: _ClassVar[int]
    MAX_UNSAVED_MS_FIELD_NUMBER: _ClassVar[int]
    PREPARE_MS_FIELD_NUMBER: _ClassVar[int]
    IS_WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    OR_FETCHING_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    reason: str
    superseded: bool
    evict: bool
    if_queued: bool
    for_task: bool
    max_unsaved_ms: int
    prepare_ms: int
    is_withdrawn: bool
    discard: bool
    or_fetching: bool
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., reason: _Optional[str] = ..., superseded: _Optional[bool] = ..., evict: _Optional[bool] = ..., if_queued: _Optional[bool] = ..., for_task: _Optional[bool] = ..., max_unsaved_ms: _Optional[int] = ..., prepare_ms: _Optional[int] = ..., is_withdrawn: _Optional[bool] = ..., discard: _Optional[bool] = ..., or_fetching: _Optional[bool] = ...) -> None: ...

class RunClosed(_message.Message):
    __slots__ = ("task", "token")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ...) -> None: ...

class InventoryRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class ReadBytes(_message.Message):
    __slots__ = ("id", "task", "run", "rank", "stream", "offset", "limit", "wait_ms", "relay", "reader", "checkpoint_blob", "for_copy", "result_blob", "reader_region", "verify", "since", "until", "since_ms", "members", "with_metrics")
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_BLOB_FIELD_NUMBER: _ClassVar[int]
    FOR_COPY_FIELD_NUMBER: _ClassVar[int]
    RESULT_BLOB_FIELD_NUMBER: _ClassVar[int]
    READER_REGION_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    WITH_METRICS_FIELD_NUMBER: _ClassVar[int]
    id: int
    task: str
    run: int
    rank: int
    stream: str
    offset: int
    limit: int
    wait_ms: int
    relay: str
    reader: str
    checkpoint_blob: str
    for_copy: bool
    result_blob: str
    reader_region: str
    verify: bool
    since: str
    until: str
    since_ms: int
    members: _containers.RepeatedCompositeFieldContainer[_member_outputs_pb2.MemberRead]
    with_metrics: bool
    def __init__(self, id: _Optional[int] = ..., task: _Optional[str] = ..., run: _Optional[int] = ..., rank: _Optional[int] = ..., stream: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ..., wait_ms: _Optional[int] = ..., relay: _Optional[str] = ..., reader: _Optional[str] = ..., checkpoint_blob: _Optional[str] = ..., for_copy: _Optional[bool] = ..., result_blob: _Optional[str] = ..., reader_region: _Optional[str] = ..., verify: _Optional[bool] = ..., since: _Optional[str] = ..., until: _Optional[str] = ..., since_ms: _Optional[int] = ..., members: _Optional[_Iterable[_Union[_member_outputs_pb2.MemberRead, _Mapping]]] = ..., with_metrics: _Optional[bool] = ...) -> None: ...

class PolicyUpdate(_message.Message):
    __slots__ = ("revision", "sha256", "body")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    revision: int
    sha256: str
    body: bytes
    def __init__(self, revision: _Optional[int] = ..., sha256: _Optional[str] = ..., body: _Optional[bytes] = ...) -> None: ...

class RttReport(_message.Message):
    __slots__ = ("round_trips",)
    ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    round_trips: _containers.RepeatedCompositeFieldContainer[RoundTrip]
    def __init__(self, round_trips: _Optional[_Iterable[_Union[RoundTrip, _Mapping]]] = ...) -> None: ...

class RoundTrip(_message.Message):
    __slots__ = ("region", "p50_us", "p95_us", "samples", "lost", "age_ms", "min_us")
    REGION_FIELD_NUMBER: _ClassVar[int]
    P50_US_FIELD_NUMBER: _ClassVar[int]
    P95_US_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    MIN_US_FIELD_NUMBER: _ClassVar[int]
    region: str
    p50_us: int
    p95_us: int
    samples: int
    lost: int
    age_ms: int
    min_us: int
    def __init__(self, region: _Optional[str] = ..., p50_us: _Optional[int] = ..., p95_us: _Optional[int] = ..., samples: _Optional[int] = ..., lost: _Optional[int] = ..., age_ms: _Optional[int] = ..., min_us: _Optional[int] = ...) -> None: ...

class BandwidthReport(_message.Message):
    __slots__ = ("bytes_per_s", "transfers", "age_ms")
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    TRANSFERS_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    bytes_per_s: int
    transfers: int
    age_ms: int
    def __init__(self, bytes_per_s: _Optional[int] = ..., transfers: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class Beacons(_message.Message):
    __slots__ = ("beacons",)
    BEACONS_FIELD_NUMBER: _ClassVar[int]
    beacons: _containers.RepeatedCompositeFieldContainer[Beacon]
    def __init__(self, beacons: _Optional[_Iterable[_Union[Beacon, _Mapping]]] = ...) -> None: ...

class Beacon(_message.Message):
    __slots__ = ("region", "address")
    REGION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    region: str
    address: str
    def __init__(self, region: _Optional[str] = ..., address: _Optional[str] = ...) -> None: ...

class BanList(_message.Message):
    __slots__ = ("ids", "serials")
    IDS_FIELD_NUMBER: _ClassVar[int]
    SERIALS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    serials: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ..., serials: _Optional[_Iterable[str]] = ...) -> None: ...

class LastSeenRun(_message.Message):
    __slots__ = ("token", "accepted", "nodes", "since_ms")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    token: _token_pb2.Token
    accepted: bool
    nodes: _containers.RepeatedScalarFieldContainer[str]
    since_ms: int
    def __init__(self, token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., accepted: _Optional[bool] = ..., nodes: _Optional[_Iterable[str]] = ..., since_ms: _Optional[int] = ...) -> None: ...

class ResyncDone(_message.Message):
    __slots__ = ("inventory_id",)
    INVENTORY_ID_FIELD_NUMBER: _ClassVar[int]
    inventory_id: int
    def __init__(self, inventory_id: _Optional[int] = ...) -> None: ...

class ResyncRequest(_message.Message):
    __slots__ = ("page",)
    PAGE_FIELD_NUMBER: _ClassVar[int]
    page: str
    def __init__(self, page: _Optional[str] = ...) -> None: ...

class ResyncPage(_message.Message):
    __slots__ = ("page", "runs", "next")
    PAGE_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    page: str
    runs: _containers.RepeatedCompositeFieldContainer[ResyncRun]
    next: str
    def __init__(self, page: _Optional[str] = ..., runs: _Optional[_Iterable[_Union[ResyncRun, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class ResyncRun(_message.Message):
    __slots__ = ("update", "variant", "grant", "grant_index", "proof", "envelope", "at_home", "reclaimable", "default_on_disconnect")
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    GRANT_INDEX_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    update: RunUpdate
    variant: int
    grant: bytes
    grant_index: int
    proof: _containers.RepeatedScalarFieldContainer[bytes]
    envelope: bytes
    at_home: bool
    reclaimable: bool
    default_on_disconnect: _states_pb2.OnDisconnect
    def __init__(self, update: _Optional[_Union[RunUpdate, _Mapping]] = ..., variant: _Optional[int] = ..., grant: _Optional[bytes] = ..., grant_index: _Optional[int] = ..., proof: _Optional[_Iterable[bytes]] = ..., envelope: _Optional[bytes] = ..., at_home: _Optional[bool] = ..., reclaimable: _Optional[bool] = ..., default_on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ...) -> None: ...

class GrantRequest(_message.Message):
    __slots__ = ("task", "epoch", "needed_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NEEDED_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    needed_ms: int
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., needed_ms: _Optional[int] = ...) -> None: ...

class GrantRenewal(_message.Message):
    __slots__ = ("task", "epoch", "budget_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    BUDGET_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    budget_ms: int
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., budget_ms: _Optional[int] = ...) -> None: ...

class DeleteData(_message.Message):
    __slots__ = ("id", "project", "tasks", "secret_versions", "payloads", "ended_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    SECRET_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    project: str
    tasks: _containers.RepeatedScalarFieldContainer[str]
    secret_versions: _containers.RepeatedScalarFieldContainer[str]
    payloads: _containers.RepeatedScalarFieldContainer[str]
    ended_ms: int
    def __init__(self, id: _Optional[str] = ..., project: _Optional[str] = ..., tasks: _Optional[_Iterable[str]] = ..., secret_versions: _Optional[_Iterable[str]] = ..., payloads: _Optional[_Iterable[str]] = ..., ended_ms: _Optional[int] = ...) -> None: ...

class DataDeleted(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class CopyRequest(_message.Message):
    __slots__ = ("is_continued", "id", "task", "source", "source_jurisdiction", "run", "snapshots", "keep", "residency", "data_classes", "since_ms", "proof_for", "proof_only", "check_only", "payload", "secret", "is_last_disk", "is_checkpoint")
    IS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    DATA_CLASSES_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FOR_FIELD_NUMBER: _ClassVar[int]
    PROOF_ONLY_FIELD_NUMBER: _ClassVar[int]
    CHECK_ONLY_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_DISK_FIELD_NUMBER: _ClassVar[int]
    IS_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    is_continued: bool
    id: int
    task: str
    source: _files_pb2.CheckpointOrigin
    source_jurisdiction: str
    run: int
    snapshots: _containers.RepeatedCompositeFieldContainer[_files_pb2.Snapshot]
    keep: _files_pb2.Snapshot
    residency: _task_spec_pb2.Residency
    data_classes: _containers.RepeatedScalarFieldContainer[str]
    since_ms: int
    proof_for: str
    proof_only: bool
    check_only: bool
    payload: str
    secret: str
    is_last_disk: bool
    is_checkpoint: bool
    def __init__(self, is_continued: _Optional[bool] = ..., id: _Optional[int] = ..., task: _Optional[str] = ..., source: _Optional[_Union[_files_pb2.CheckpointOrigin, _Mapping]] = ..., source_jurisdiction: _Optional[str] = ..., run: _Optional[int] = ..., snapshots: _Optional[_Iterable[_Union[_files_pb2.Snapshot, _Mapping]]] = ..., keep: _Optional[_Union[_files_pb2.Snapshot, _Mapping]] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ..., data_classes: _Optional[_Iterable[str]] = ..., since_ms: _Optional[int] = ..., proof_for: _Optional[str] = ..., proof_only: _Optional[bool] = ..., check_only: _Optional[bool] = ..., payload: _Optional[str] = ..., secret: _Optional[str] = ..., is_last_disk: _Optional[bool] = ..., is_checkpoint: _Optional[bool] = ...) -> None: ...

class ReleaseCopy(_message.Message):
    __slots__ = ("id", "task", "run", "when_full")
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    WHEN_FULL_FIELD_NUMBER: _ClassVar[int]
    id: int
    task: str
    run: int
    when_full: bool
    def __init__(self, id: _Optional[int] = ..., task: _Optional[str] = ..., run: _Optional[int] = ..., when_full: _Optional[bool] = ...) -> None: ...

class CopyStatus(_message.Message):
    __slots__ = ("id", "copied_bytes", "done", "error", "message", "lacks_previous", "proof")
    ID_FIELD_NUMBER: _ClassVar[int]
    COPIED_BYTES_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    LACKS_PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    id: int
    copied_bytes: int
    done: bool
    error: str
    message: str
    lacks_previous: bool
    proof: str
    def __init__(self, id: _Optional[int] = ..., copied_bytes: _Optional[int] = ..., done: _Optional[bool] = ..., error: _Optional[str] = ..., message: _Optional[str] = ..., lacks_previous: _Optional[bool] = ..., proof: _Optional[str] = ...) -> None: ...

class PreparationRequest(_message.Message):
    __slots__ = ("task", "epoch", "for_move", "may_stay", "snapshot")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    FOR_MOVE_FIELD_NUMBER: _ClassVar[int]
    MAY_STAY_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    for_move: bool
    may_stay: bool
    snapshot: _files_pb2.CheckpointRef
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., for_move: _Optional[bool] = ..., may_stay: _Optional[bool] = ..., snapshot: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ...) -> None: ...

class PreparationEnded(_message.Message):
    __slots__ = ("task", "epoch", "is_ready", "number", "is_build_limited")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    IS_READY_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    IS_BUILD_LIMITED_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    is_ready: bool
    number: int
    is_build_limited: bool
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., is_ready: _Optional[bool] = ..., number: _Optional[int] = ..., is_build_limited: _Optional[bool] = ...) -> None: ...

class StopPreparation(_message.Message):
    __slots__ = ("task", "epoch", "number")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    number: int
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., number: _Optional[int] = ...) -> None: ...

class StartMove(_message.Message):
    __slots__ = ("task", "epoch")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ...) -> None: ...

class ChangeRun(_message.Message):
    __slots__ = ("task", "epoch", "number", "timeout_ms", "deadline_ms", "remaining_ms", "queue", "budget_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    BUDGET_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    epoch: _token_pb2.Epoch
    number: int
    timeout_ms: int
    deadline_ms: int
    remaining_ms: int
    queue: QueueInfo
    budget_ms: int
    def __init__(self, task: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., number: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., remaining_ms: _Optional[int] = ..., queue: _Optional[_Union[QueueInfo, _Mapping]] = ..., budget_ms: _Optional[int] = ...) -> None: ...
