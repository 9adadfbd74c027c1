import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.type import money_pb2 as _money_pb2
from intertie.api.federation.v1 import failure_pb2 as _failure_pb2
from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import move_cost_pb2 as _move_cost_pb2
from intertie.api.federation.v1 import run_conditions_pb2 as _run_conditions_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from intertie.api.federation.v1 import stored_item_pb2 as _stored_item_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from intertie.api.federation.v1 import token_pb2 as _token_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CheckReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CHECK_REASON_UNSPECIFIED: _ClassVar[CheckReason]
    CHECK_REASON_ASSUMED_DOWN: _ClassVar[CheckReason]
    CHECK_REASON_ESTIMATED: _ClassVar[CheckReason]
    CHECK_REASON_LINK: _ClassVar[CheckReason]
    CHECK_REASON_LINK_UNMEASURED: _ClassVar[CheckReason]
    CHECK_REASON_UNTRUSTED: _ClassVar[CheckReason]
    CHECK_REASON_UNUSUAL_PRICE: _ClassVar[CheckReason]
    CHECK_REASON_STORAGE: _ClassVar[CheckReason]
    CHECK_REASON_ONLY_LENDS: _ClassVar[CheckReason]
    CHECK_REASON_UNAVAILABLE_NODES: _ClassVar[CheckReason]
CHECK_REASON_UNSPECIFIED: CheckReason
CHECK_REASON_ASSUMED_DOWN: CheckReason
CHECK_REASON_ESTIMATED: CheckReason
CHECK_REASON_LINK: CheckReason
CHECK_REASON_LINK_UNMEASURED: CheckReason
CHECK_REASON_UNTRUSTED: CheckReason
CHECK_REASON_UNUSUAL_PRICE: CheckReason
CHECK_REASON_STORAGE: CheckReason
CHECK_REASON_ONLY_LENDS: CheckReason
CHECK_REASON_UNAVAILABLE_NODES: CheckReason

class Task(_message.Message):
    __slots__ = ("name", "etag", "spec", "group", "index", "principal", "request_id", "state", "wait", "region", "epoch", "attempts", "free_attempts", "requeues", "backoff", "excluded", "checkpoint", "runs", "create_time", "update_time", "end_time", "exit_code", "failure_class", "message", "cancel_reason", "held", "retried_run", "relays", "resumed_from", "inherited_writers", "members", "waits_for", "producers", "queue_time", "pinned_region", "copies", "user", "shared_with", "approved_by", "next_start", "ends_with_target", "failed_upstream", "lineage", "moved_payload", "items", "update", "results_revision", "code_changed_run", "result_run", "scheduled_time", "is_unneeded", "spec_ref", "price_epoch", "asked_for_payload")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    FREE_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    REQUEUES_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    CANCEL_REASON_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    RETRIED_RUN_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    RESUMED_FROM_FIELD_NUMBER: _ClassVar[int]
    INHERITED_WRITERS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIME_FIELD_NUMBER: _ClassVar[int]
    PINNED_REGION_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    SHARED_WITH_FIELD_NUMBER: _ClassVar[int]
    APPROVED_BY_FIELD_NUMBER: _ClassVar[int]
    NEXT_START_FIELD_NUMBER: _ClassVar[int]
    ENDS_WITH_TARGET_FIELD_NUMBER: _ClassVar[int]
    FAILED_UPSTREAM_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    MOVED_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    RESULTS_REVISION_FIELD_NUMBER: _ClassVar[int]
    CODE_CHANGED_RUN_FIELD_NUMBER: _ClassVar[int]
    RESULT_RUN_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_TIME_FIELD_NUMBER: _ClassVar[int]
    IS_UNNEEDED_FIELD_NUMBER: _ClassVar[int]
    SPEC_REF_FIELD_NUMBER: _ClassVar[int]
    PRICE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    ASKED_FOR_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    name: str
    etag: str
    spec: _task_spec_pb2.TaskSpec
    group: str
    index: int
    principal: str
    request_id: str
    state: _states_pb2.TaskState
    wait: Wait
    region: str
    epoch: _token_pb2.Epoch
    attempts: int
    free_attempts: int
    requeues: int
    backoff: int
    excluded: _containers.RepeatedScalarFieldContainer[str]
    checkpoint: _files_pb2.CheckpointRef
    runs: _containers.RepeatedCompositeFieldContainer[Run]
    create_time: _timestamp_pb2.Timestamp
    update_time: _timestamp_pb2.Timestamp
    end_time: _timestamp_pb2.Timestamp
    exit_code: int
    failure_class: _states_pb2.FailureClass
    message: str
    cancel_reason: str
    held: _failure_pb2.Held
    retried_run: int
    relays: _containers.RepeatedScalarFieldContainer[str]
    resumed_from: _files_pb2.CheckpointOrigin
    inherited_writers: _containers.RepeatedScalarFieldContainer[str]
    members: ArrayStatus
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    producers: _containers.RepeatedCompositeFieldContainer[Producer]
    queue_time: _timestamp_pb2.Timestamp
    pinned_region: str
    copies: _containers.RepeatedCompositeFieldContainer[_files_pb2.CheckpointCopy]
    user: str
    shared_with: _containers.RepeatedScalarFieldContainer[str]
    approved_by: str
    next_start: WorkspaceChanges
    ends_with_target: bool
    failed_upstream: str
    lineage: Lineage
    moved_payload: _task_spec_pb2.PayloadRef
    items: _containers.RepeatedCompositeFieldContainer[_stored_item_pb2.StoredItem]
    update: TaskUpdate
    results_revision: int
    code_changed_run: int
    result_run: int
    scheduled_time: _timestamp_pb2.Timestamp
    is_unneeded: bool
    spec_ref: str
    price_epoch: int
    asked_for_payload: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., etag: _Optional[str] = ..., spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ..., group: _Optional[str] = ..., index: _Optional[int] = ..., principal: _Optional[str] = ..., request_id: _Optional[str] = ..., state: _Optional[_Union[_states_pb2.TaskState, str]] = ..., wait: _Optional[_Union[Wait, _Mapping]] = ..., region: _Optional[str] = ..., epoch: _Optional[_Union[_token_pb2.Epoch, _Mapping]] = ..., attempts: _Optional[int] = ..., free_attempts: _Optional[int] = ..., requeues: _Optional[int] = ..., backoff: _Optional[int] = ..., excluded: _Optional[_Iterable[str]] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., runs: _Optional[_Iterable[_Union[Run, _Mapping]]] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., update_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., end_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., exit_code: _Optional[int] = ..., failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., message: _Optional[str] = ..., cancel_reason: _Optional[str] = ..., held: _Optional[_Union[_failure_pb2.Held, _Mapping]] = ..., retried_run: _Optional[int] = ..., relays: _Optional[_Iterable[str]] = ..., resumed_from: _Optional[_Union[_files_pb2.CheckpointOrigin, _Mapping]] = ..., inherited_writers: _Optional[_Iterable[str]] = ..., members: _Optional[_Union[ArrayStatus, _Mapping]] = ..., waits_for: _Optional[_Iterable[str]] = ..., producers: _Optional[_Iterable[_Union[Producer, _Mapping]]] = ..., queue_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., pinned_region: _Optional[str] = ..., copies: _Optional[_Iterable[_Union[_files_pb2.CheckpointCopy, _Mapping]]] = ..., user: _Optional[str] = ..., shared_with: _Optional[_Iterable[str]] = ..., approved_by: _Optional[str] = ..., next_start: _Optional[_Union[WorkspaceChanges, _Mapping]] = ..., ends_with_target: _Optional[bool] = ..., failed_upstream: _Optional[str] = ..., lineage: _Optional[_Union[Lineage, _Mapping]] = ..., moved_payload: _Optional[_Union[_task_spec_pb2.PayloadRef, _Mapping]] = ..., items: _Optional[_Iterable[_Union[_stored_item_pb2.StoredItem, _Mapping]]] = ..., update: _Optional[_Union[TaskUpdate, _Mapping]] = ..., results_revision: _Optional[int] = ..., code_changed_run: _Optional[int] = ..., result_run: _Optional[int] = ..., scheduled_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., is_unneeded: _Optional[bool] = ..., spec_ref: _Optional[str] = ..., price_epoch: _Optional[int] = ..., asked_for_payload: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkspaceInputs(_message.Message):
    __slots__ = ("data", "payload", "env")
    class EnvEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DATA_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    ENV_FIELD_NUMBER: _ClassVar[int]
    data: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.DataItem]
    payload: _task_spec_pb2.PayloadRef
    env: _containers.ScalarMap[str, str]
    def __init__(self, data: _Optional[_Iterable[_Union[_task_spec_pb2.DataItem, _Mapping]]] = ..., payload: _Optional[_Union[_task_spec_pb2.PayloadRef, _Mapping]] = ..., env: _Optional[_Mapping[str, str]] = ...) -> None: ...

class WorkspaceChanges(_message.Message):
    __slots__ = ("inputs", "resources", "placement", "workspace", "allow_submit", "submit_limit", "reclaimable")
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    WORKSPACE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SUBMIT_FIELD_NUMBER: _ClassVar[int]
    SUBMIT_LIMIT_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    inputs: WorkspaceInputs
    resources: _task_spec_pb2.Resources
    placement: _task_spec_pb2.Placement
    workspace: _task_spec_pb2.WorkspaceSpec
    allow_submit: bool
    submit_limit: _money_pb2.Money
    reclaimable: bool
    def __init__(self, inputs: _Optional[_Union[WorkspaceInputs, _Mapping]] = ..., resources: _Optional[_Union[_task_spec_pb2.Resources, _Mapping]] = ..., placement: _Optional[_Union[_task_spec_pb2.Placement, _Mapping]] = ..., workspace: _Optional[_Union[_task_spec_pb2.WorkspaceSpec, _Mapping]] = ..., allow_submit: _Optional[bool] = ..., submit_limit: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., reclaimable: _Optional[bool] = ...) -> None: ...

class ArrayStatus(_message.Message):
    __slots__ = ("size", "created", "skipped", "pending", "running", "held", "succeeded", "failed", "cancelled", "regions", "output_bytes", "image_digests", "writers", "image_regions", "has_changed_code", "unneeded", "schedule", "next_index", "next_time", "recovered", "started_ranks")
    class ImageDigestsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ImageRegionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SIZE_FIELD_NUMBER: _ClassVar[int]
    CREATED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_BYTES_FIELD_NUMBER: _ClassVar[int]
    IMAGE_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    IMAGE_REGIONS_FIELD_NUMBER: _ClassVar[int]
    HAS_CHANGED_CODE_FIELD_NUMBER: _ClassVar[int]
    UNNEEDED_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    NEXT_INDEX_FIELD_NUMBER: _ClassVar[int]
    NEXT_TIME_FIELD_NUMBER: _ClassVar[int]
    RECOVERED_FIELD_NUMBER: _ClassVar[int]
    STARTED_RANKS_FIELD_NUMBER: _ClassVar[int]
    size: int
    created: int
    skipped: _containers.RepeatedScalarFieldContainer[int]
    pending: int
    running: int
    held: int
    succeeded: int
    failed: int
    cancelled: int
    regions: _containers.RepeatedScalarFieldContainer[str]
    output_bytes: int
    image_digests: _containers.ScalarMap[str, str]
    writers: _containers.RepeatedScalarFieldContainer[str]
    image_regions: _containers.ScalarMap[str, str]
    has_changed_code: bool
    unneeded: int
    schedule: str
    next_index: int
    next_time: _timestamp_pb2.Timestamp
    recovered: _containers.RepeatedScalarFieldContainer[int]
    started_ranks: int
    def __init__(self, size: _Optional[int] = ..., created: _Optional[int] = ..., skipped: _Optional[_Iterable[int]] = ..., pending: _Optional[int] = ..., running: _Optional[int] = ..., held: _Optional[int] = ..., succeeded: _Optional[int] = ..., failed: _Optional[int] = ..., cancelled: _Optional[int] = ..., regions: _Optional[_Iterable[str]] = ..., output_bytes: _Optional[int] = ..., image_digests: _Optional[_Mapping[str, str]] = ..., writers: _Optional[_Iterable[str]] = ..., image_regions: _Optional[_Mapping[str, str]] = ..., has_changed_code: _Optional[bool] = ..., unneeded: _Optional[int] = ..., schedule: _Optional[str] = ..., next_index: _Optional[int] = ..., next_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., recovered: _Optional[_Iterable[int]] = ..., started_ranks: _Optional[int] = ...) -> None: ...

class Producer(_message.Message):
    __slots__ = ("task", "regions", "size_bytes", "succeeded", "end_time", "writers", "results_revision", "unsuccessful_state", "exit_code")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    RESULTS_REVISION_FIELD_NUMBER: _ClassVar[int]
    UNSUCCESSFUL_STATE_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    task: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    size_bytes: int
    succeeded: int
    end_time: _timestamp_pb2.Timestamp
    writers: _containers.RepeatedScalarFieldContainer[str]
    results_revision: int
    unsuccessful_state: _states_pb2.TaskState
    exit_code: int
    def __init__(self, task: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ..., size_bytes: _Optional[int] = ..., succeeded: _Optional[int] = ..., end_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., writers: _Optional[_Iterable[str]] = ..., results_revision: _Optional[int] = ..., unsuccessful_state: _Optional[_Union[_states_pb2.TaskState, str]] = ..., exit_code: _Optional[int] = ...) -> None: ...

class Wait(_message.Message):
    __slots__ = ("reason", "detail", "since_time", "next", "next_time", "position")
    REASON_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    NEXT_TIME_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    reason: _states_pb2.WaitReason
    detail: str
    since_time: _timestamp_pb2.Timestamp
    next: str
    next_time: _timestamp_pb2.Timestamp
    position: int
    def __init__(self, reason: _Optional[_Union[_states_pb2.WaitReason, str]] = ..., detail: _Optional[str] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., next: _Optional[str] = ..., next_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., position: _Optional[int] = ...) -> None: ...

class Run(_message.Message):
    __slots__ = ("n", "token", "region", "state", "outcome", "node", "jurisdiction", "variant", "placements", "assign_time", "start_time", "end_time", "exit_code", "signal", "failure_class", "cause", "message", "useful", "lost", "reclaimed", "staging", "billed_staging", "device_model", "fetch_rates", "resumed_step", "checkpoint", "outputs", "logs", "excluded", "grant_sha256", "decision", "failures", "attestation", "wait", "nodes", "image_digest", "pins", "placement_reasons", "holders", "checkpoint_from", "inherited_writers", "may_be_alive", "seen_time", "copied_to", "move_to", "move_reason", "max_share", "conditions", "progress", "is_redacted", "prepared_in", "last_disk", "at_home", "reclaimable", "default_on_disconnect", "granted_settings", "interruption", "move_cost", "save_warning", "all_conditions", "asked_to_copy", "update_number")
    class FetchRatesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    N_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    PLACEMENTS_FIELD_NUMBER: _ClassVar[int]
    ASSIGN_TIME_FIELD_NUMBER: _ClassVar[int]
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    USEFUL_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    RECLAIMED_FIELD_NUMBER: _ClassVar[int]
    STAGING_FIELD_NUMBER: _ClassVar[int]
    BILLED_STAGING_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MODEL_FIELD_NUMBER: _ClassVar[int]
    FETCH_RATES_FIELD_NUMBER: _ClassVar[int]
    RESUMED_STEP_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    LOGS_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    GRANT_SHA256_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    ATTESTATION_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    IMAGE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_REASONS_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FROM_FIELD_NUMBER: _ClassVar[int]
    INHERITED_WRITERS_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_ALIVE_FIELD_NUMBER: _ClassVar[int]
    SEEN_TIME_FIELD_NUMBER: _ClassVar[int]
    COPIED_TO_FIELD_NUMBER: _ClassVar[int]
    MOVE_TO_FIELD_NUMBER: _ClassVar[int]
    MOVE_REASON_FIELD_NUMBER: _ClassVar[int]
    MAX_SHARE_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    IS_REDACTED_FIELD_NUMBER: _ClassVar[int]
    PREPARED_IN_FIELD_NUMBER: _ClassVar[int]
    LAST_DISK_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    GRANTED_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTION_FIELD_NUMBER: _ClassVar[int]
    MOVE_COST_FIELD_NUMBER: _ClassVar[int]
    SAVE_WARNING_FIELD_NUMBER: _ClassVar[int]
    ALL_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    ASKED_TO_COPY_FIELD_NUMBER: _ClassVar[int]
    UPDATE_NUMBER_FIELD_NUMBER: _ClassVar[int]
    n: int
    token: _token_pb2.Token
    region: str
    state: _states_pb2.RunState
    outcome: _states_pb2.Outcome
    node: str
    jurisdiction: str
    variant: int
    placements: int
    assign_time: _timestamp_pb2.Timestamp
    start_time: _timestamp_pb2.Timestamp
    end_time: _timestamp_pb2.Timestamp
    exit_code: int
    signal: int
    failure_class: _states_pb2.FailureClass
    cause: _states_pb2.Party
    message: str
    useful: _duration_pb2.Duration
    lost: _duration_pb2.Duration
    reclaimed: _duration_pb2.Duration
    staging: _duration_pb2.Duration
    billed_staging: _duration_pb2.Duration
    device_model: str
    fetch_rates: _containers.ScalarMap[str, int]
    resumed_step: int
    checkpoint: _files_pb2.CheckpointRef
    outputs: _containers.RepeatedCompositeFieldContainer[_files_pb2.OutputTree]
    logs: _containers.RepeatedCompositeFieldContainer[_files_pb2.StoredFile]
    excluded: _containers.RepeatedScalarFieldContainer[str]
    grant_sha256: str
    decision: str
    failures: _containers.RepeatedCompositeFieldContainer[_failure_pb2.Failure]
    attestation: _failure_pb2.Attestation
    wait: Wait
    nodes: _containers.RepeatedScalarFieldContainer[str]
    image_digest: str
    pins: str
    placement_reasons: _containers.RepeatedScalarFieldContainer[str]
    holders: _containers.RepeatedScalarFieldContainer[str]
    checkpoint_from: str
    inherited_writers: _containers.RepeatedScalarFieldContainer[str]
    may_be_alive: bool
    seen_time: _timestamp_pb2.Timestamp
    copied_to: _containers.RepeatedScalarFieldContainer[str]
    move_to: str
    move_reason: str
    max_share: int
    conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    progress: _run_conditions_pb2.StagingProgress
    is_redacted: bool
    prepared_in: _containers.RepeatedScalarFieldContainer[str]
    last_disk: _files_pb2.CheckpointRef
    at_home: bool
    reclaimable: bool
    default_on_disconnect: _states_pb2.OnDisconnect
    granted_settings: UpdateSettings
    interruption: _move_cost_pb2.RunInterruption
    move_cost: _move_cost_pb2.MoveCost
    save_warning: str
    all_conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    asked_to_copy: _containers.RepeatedScalarFieldContainer[str]
    update_number: int
    def __init__(self, n: _Optional[int] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., region: _Optional[str] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., node: _Optional[str] = ..., jurisdiction: _Optional[str] = ..., variant: _Optional[int] = ..., placements: _Optional[int] = ..., assign_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., start_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., end_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., exit_code: _Optional[int] = ..., signal: _Optional[int] = ..., failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., cause: _Optional[_Union[_states_pb2.Party, str]] = ..., message: _Optional[str] = ..., useful: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., lost: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., reclaimed: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., staging: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., billed_staging: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., device_model: _Optional[str] = ..., fetch_rates: _Optional[_Mapping[str, int]] = ..., resumed_step: _Optional[int] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., outputs: _Optional[_Iterable[_Union[_files_pb2.OutputTree, _Mapping]]] = ..., logs: _Optional[_Iterable[_Union[_files_pb2.StoredFile, _Mapping]]] = ..., excluded: _Optional[_Iterable[str]] = ..., grant_sha256: _Optional[str] = ..., decision: _Optional[str] = ..., failures: _Optional[_Iterable[_Union[_failure_pb2.Failure, _Mapping]]] = ..., attestation: _Optional[_Union[_failure_pb2.Attestation, _Mapping]] = ..., wait: _Optional[_Union[Wait, _Mapping]] = ..., nodes: _Optional[_Iterable[str]] = ..., image_digest: _Optional[str] = ..., pins: _Optional[str] = ..., placement_reasons: _Optional[_Iterable[str]] = ..., holders: _Optional[_Iterable[str]] = ..., checkpoint_from: _Optional[str] = ..., inherited_writers: _Optional[_Iterable[str]] = ..., may_be_alive: _Optional[bool] = ..., seen_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., copied_to: _Optional[_Iterable[str]] = ..., move_to: _Optional[str] = ..., move_reason: _Optional[str] = ..., max_share: _Optional[int] = ..., conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ..., is_redacted: _Optional[bool] = ..., prepared_in: _Optional[_Iterable[str]] = ..., last_disk: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., at_home: _Optional[bool] = ..., reclaimable: _Optional[bool] = ..., default_on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ..., granted_settings: _Optional[_Union[UpdateSettings, _Mapping]] = ..., interruption: _Optional[_Union[_move_cost_pb2.RunInterruption, _Mapping]] = ..., move_cost: _Optional[_Union[_move_cost_pb2.MoveCost, _Mapping]] = ..., save_warning: _Optional[str] = ..., all_conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., asked_to_copy: _Optional[_Iterable[str]] = ..., update_number: _Optional[int] = ...) -> None: ...

class TaskEvent(_message.Message):
    __slots__ = ("task", "event_time", "before", "after", "reason", "actor", "run", "message", "run_state", "conditions", "progress", "all_conditions")
    TASK_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RUN_STATE_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ALL_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    task: str
    event_time: _timestamp_pb2.Timestamp
    before: _states_pb2.TaskState
    after: _states_pb2.TaskState
    reason: str
    actor: str
    run: int
    message: str
    run_state: _states_pb2.RunState
    conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    progress: _run_conditions_pb2.StagingProgress
    all_conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    def __init__(self, task: _Optional[str] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., before: _Optional[_Union[_states_pb2.TaskState, str]] = ..., after: _Optional[_Union[_states_pb2.TaskState, str]] = ..., reason: _Optional[str] = ..., actor: _Optional[str] = ..., run: _Optional[int] = ..., message: _Optional[str] = ..., run_state: _Optional[_Union[_states_pb2.RunState, str]] = ..., conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ..., all_conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ...) -> None: ...

class Plan(_message.Message):
    __slots__ = ("verdicts", "chosen", "remedy", "state", "wait", "decision", "differences", "changed_inputs", "refusal", "progress", "placement_reasons", "warnings", "copies", "callers", "moves", "on_disconnect", "sizes", "move_pause", "conclusion", "length")
    VERDICTS_FIELD_NUMBER: _ClassVar[int]
    CHOSEN_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    DIFFERENCES_FIELD_NUMBER: _ClassVar[int]
    CHANGED_INPUTS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_REASONS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    CALLERS_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    MOVE_PAUSE_FIELD_NUMBER: _ClassVar[int]
    CONCLUSION_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    verdicts: _containers.RepeatedCompositeFieldContainer[Verdict]
    chosen: str
    remedy: str
    state: _states_pb2.TaskState
    wait: Wait
    decision: Decision
    differences: _containers.RepeatedScalarFieldContainer[str]
    changed_inputs: _containers.RepeatedScalarFieldContainer[str]
    refusal: str
    progress: str
    placement_reasons: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    copies: str
    callers: str
    moves: _containers.RepeatedScalarFieldContainer[str]
    on_disconnect: str
    sizes: _containers.RepeatedScalarFieldContainer[str]
    move_pause: str
    conclusion: str
    length: str
    def __init__(self, verdicts: _Optional[_Iterable[_Union[Verdict, _Mapping]]] = ..., chosen: _Optional[str] = ..., remedy: _Optional[str] = ..., state: _Optional[_Union[_states_pb2.TaskState, str]] = ..., wait: _Optional[_Union[Wait, _Mapping]] = ..., decision: _Optional[_Union[Decision, _Mapping]] = ..., differences: _Optional[_Iterable[str]] = ..., changed_inputs: _Optional[_Iterable[str]] = ..., refusal: _Optional[str] = ..., progress: _Optional[str] = ..., placement_reasons: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., copies: _Optional[str] = ..., callers: _Optional[str] = ..., moves: _Optional[_Iterable[str]] = ..., on_disconnect: _Optional[str] = ..., sizes: _Optional[_Iterable[str]] = ..., move_pause: _Optional[str] = ..., conclusion: _Optional[str] = ..., length: _Optional[str] = ...) -> None: ...

class Decision(_message.Message):
    __slots__ = ("id", "event_time", "seed", "count", "objective", "work", "inputs", "candidates", "sampled", "offer_parts", "units", "budget_penalty", "risk_penalty")
    ID_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    OBJECTIVE_FIELD_NUMBER: _ClassVar[int]
    WORK_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    CANDIDATES_FIELD_NUMBER: _ClassVar[int]
    SAMPLED_FIELD_NUMBER: _ClassVar[int]
    OFFER_PARTS_FIELD_NUMBER: _ClassVar[int]
    UNITS_FIELD_NUMBER: _ClassVar[int]
    BUDGET_PENALTY_FIELD_NUMBER: _ClassVar[int]
    RISK_PENALTY_FIELD_NUMBER: _ClassVar[int]
    id: str
    event_time: _timestamp_pb2.Timestamp
    seed: int
    count: int
    objective: str
    work: _duration_pb2.Duration
    inputs: str
    candidates: _containers.RepeatedCompositeFieldContainer[Candidate]
    sampled: _containers.RepeatedScalarFieldContainer[str]
    offer_parts: _containers.RepeatedCompositeFieldContainer[OfferPart]
    units: int
    budget_penalty: float
    risk_penalty: float
    def __init__(self, id: _Optional[str] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., seed: _Optional[int] = ..., count: _Optional[int] = ..., objective: _Optional[str] = ..., work: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., inputs: _Optional[str] = ..., candidates: _Optional[_Iterable[_Union[Candidate, _Mapping]]] = ..., sampled: _Optional[_Iterable[str]] = ..., offer_parts: _Optional[_Iterable[_Union[OfferPart, _Mapping]]] = ..., units: _Optional[int] = ..., budget_penalty: _Optional[float] = ..., risk_penalty: _Optional[float] = ...) -> None: ...

class Candidate(_message.Message):
    __slots__ = ("region", "weight", "incarnation", "revision")
    REGION_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    region: str
    weight: float
    incarnation: str
    revision: int
    def __init__(self, region: _Optional[str] = ..., weight: _Optional[float] = ..., incarnation: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class OfferPart(_message.Message):
    __slots__ = ("region", "units", "wait", "expected", "success", "deadline_miss_probability", "cost_nanos", "over_budget_nanos", "assigned_units", "failure_probability", "preempts", "saturated", "carbon_g_per_kw", "saturation", "variant", "score", "interval_ms", "rtt_ms", "is_home", "is_preferred", "has_checkpoint", "is_speed_guessed", "wait_limit_ms")
    REGION_FIELD_NUMBER: _ClassVar[int]
    UNITS_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MISS_PROBABILITY_FIELD_NUMBER: _ClassVar[int]
    COST_NANOS_FIELD_NUMBER: _ClassVar[int]
    OVER_BUDGET_NANOS_FIELD_NUMBER: _ClassVar[int]
    ASSIGNED_UNITS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_PROBABILITY_FIELD_NUMBER: _ClassVar[int]
    PREEMPTS_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    CARBON_G_PER_KW_FIELD_NUMBER: _ClassVar[int]
    SATURATION_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    RTT_MS_FIELD_NUMBER: _ClassVar[int]
    IS_HOME_FIELD_NUMBER: _ClassVar[int]
    IS_PREFERRED_FIELD_NUMBER: _ClassVar[int]
    HAS_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    IS_SPEED_GUESSED_FIELD_NUMBER: _ClassVar[int]
    WAIT_LIMIT_MS_FIELD_NUMBER: _ClassVar[int]
    region: str
    units: int
    wait: _duration_pb2.Duration
    expected: _duration_pb2.Duration
    success: float
    deadline_miss_probability: float
    cost_nanos: int
    over_budget_nanos: int
    assigned_units: int
    failure_probability: float
    preempts: bool
    saturated: bool
    carbon_g_per_kw: float
    saturation: float
    variant: int
    score: Score
    interval_ms: int
    rtt_ms: float
    is_home: bool
    is_preferred: bool
    has_checkpoint: bool
    is_speed_guessed: bool
    wait_limit_ms: int
    def __init__(self, region: _Optional[str] = ..., units: _Optional[int] = ..., wait: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., expected: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., success: _Optional[float] = ..., deadline_miss_probability: _Optional[float] = ..., cost_nanos: _Optional[int] = ..., over_budget_nanos: _Optional[int] = ..., assigned_units: _Optional[int] = ..., failure_probability: _Optional[float] = ..., preempts: _Optional[bool] = ..., saturated: _Optional[bool] = ..., carbon_g_per_kw: _Optional[float] = ..., saturation: _Optional[float] = ..., variant: _Optional[int] = ..., score: _Optional[_Union[Score, _Mapping]] = ..., interval_ms: _Optional[int] = ..., rtt_ms: _Optional[float] = ..., is_home: _Optional[bool] = ..., is_preferred: _Optional[bool] = ..., has_checkpoint: _Optional[bool] = ..., is_speed_guessed: _Optional[bool] = ..., wait_limit_ms: _Optional[int] = ...) -> None: ...

class Verdict(_message.Message):
    __slots__ = ("region", "feasible", "checks", "weights", "expected_wait_ms", "rtt_p95_ms", "units_now", "variant", "reason", "assumed", "per_hour", "cost", "success", "position", "preempts", "saturated", "grid_g_per_kwh", "forecast", "staging_allowance_ms", "staging_ms", "grid_problem", "variants", "is_duration_assumed", "score", "reservation")
    REGION_FIELD_NUMBER: _ClassVar[int]
    FEASIBLE_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    RTT_P95_MS_FIELD_NUMBER: _ClassVar[int]
    UNITS_NOW_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ASSUMED_FIELD_NUMBER: _ClassVar[int]
    PER_HOUR_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    PREEMPTS_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    GRID_G_PER_KWH_FIELD_NUMBER: _ClassVar[int]
    FORECAST_FIELD_NUMBER: _ClassVar[int]
    STAGING_ALLOWANCE_MS_FIELD_NUMBER: _ClassVar[int]
    STAGING_MS_FIELD_NUMBER: _ClassVar[int]
    GRID_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    VARIANTS_FIELD_NUMBER: _ClassVar[int]
    IS_DURATION_ASSUMED_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    region: str
    feasible: bool
    checks: _containers.RepeatedCompositeFieldContainer[Check]
    weights: _containers.RepeatedCompositeFieldContainer[Weight]
    expected_wait_ms: int
    rtt_p95_ms: float
    units_now: int
    variant: int
    reason: _states_pb2.WaitReason
    assumed: _containers.RepeatedScalarFieldContainer[str]
    per_hour: _money_pb2.Money
    cost: _money_pb2.Money
    success: _duration_pb2.Duration
    position: int
    preempts: int
    saturated: str
    grid_g_per_kwh: float
    forecast: str
    staging_allowance_ms: int
    staging_ms: int
    grid_problem: str
    variants: _containers.RepeatedCompositeFieldContainer[VariantVerdict]
    is_duration_assumed: bool
    score: Score
    reservation: str
    def __init__(self, region: _Optional[str] = ..., feasible: _Optional[bool] = ..., checks: _Optional[_Iterable[_Union[Check, _Mapping]]] = ..., weights: _Optional[_Iterable[_Union[Weight, _Mapping]]] = ..., expected_wait_ms: _Optional[int] = ..., rtt_p95_ms: _Optional[float] = ..., units_now: _Optional[int] = ..., variant: _Optional[int] = ..., reason: _Optional[_Union[_states_pb2.WaitReason, str]] = ..., assumed: _Optional[_Iterable[str]] = ..., per_hour: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., cost: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., success: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., position: _Optional[int] = ..., preempts: _Optional[int] = ..., saturated: _Optional[str] = ..., grid_g_per_kwh: _Optional[float] = ..., forecast: _Optional[str] = ..., staging_allowance_ms: _Optional[int] = ..., staging_ms: _Optional[int] = ..., grid_problem: _Optional[str] = ..., variants: _Optional[_Iterable[_Union[VariantVerdict, _Mapping]]] = ..., is_duration_assumed: _Optional[bool] = ..., score: _Optional[_Union[Score, _Mapping]] = ..., reservation: _Optional[str] = ...) -> None: ...

class Score(_message.Message):
    __slots__ = ("wait_ms", "transfer_ms", "run_ms", "lost_ms", "destroyed_ms", "penalty_ms", "bonus_ms", "is_run_assumed")
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_MS_FIELD_NUMBER: _ClassVar[int]
    DESTROYED_MS_FIELD_NUMBER: _ClassVar[int]
    PENALTY_MS_FIELD_NUMBER: _ClassVar[int]
    BONUS_MS_FIELD_NUMBER: _ClassVar[int]
    IS_RUN_ASSUMED_FIELD_NUMBER: _ClassVar[int]
    wait_ms: int
    transfer_ms: int
    run_ms: int
    lost_ms: int
    destroyed_ms: int
    penalty_ms: int
    bonus_ms: int
    is_run_assumed: bool
    def __init__(self, wait_ms: _Optional[int] = ..., transfer_ms: _Optional[int] = ..., run_ms: _Optional[int] = ..., lost_ms: _Optional[int] = ..., destroyed_ms: _Optional[int] = ..., penalty_ms: _Optional[int] = ..., bonus_ms: _Optional[int] = ..., is_run_assumed: _Optional[bool] = ...) -> None: ...

class VariantVerdict(_message.Message):
    __slots__ = ("variant", "name", "nodes", "devices", "speed", "feasible", "reason", "units_now", "success", "cost")
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    SPEED_FIELD_NUMBER: _ClassVar[int]
    FEASIBLE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNITS_NOW_FIELD_NUMBER: _ClassVar[int]
    SUCCESS_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    variant: int
    name: str
    nodes: int
    devices: str
    speed: float
    feasible: bool
    reason: str
    units_now: int
    success: _duration_pb2.Duration
    cost: _money_pb2.Money
    def __init__(self, variant: _Optional[int] = ..., name: _Optional[str] = ..., nodes: _Optional[int] = ..., devices: _Optional[str] = ..., speed: _Optional[float] = ..., feasible: _Optional[bool] = ..., reason: _Optional[str] = ..., units_now: _Optional[int] = ..., success: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., cost: _Optional[_Union[_money_pb2.Money, _Mapping]] = ...) -> None: ...

class Check(_message.Message):
    __slots__ = ("name", "need", "have", "passed", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEED_FIELD_NUMBER: _ClassVar[int]
    HAVE_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    need: str
    have: str
    passed: bool
    reason: CheckReason
    def __init__(self, name: _Optional[str] = ..., need: _Optional[str] = ..., have: _Optional[str] = ..., passed: _Optional[bool] = ..., reason: _Optional[_Union[CheckReason, str]] = ...) -> None: ...

class Weight(_message.Message):
    __slots__ = ("name", "value", "assumed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ASSUMED_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: float
    assumed: bool
    def __init__(self, name: _Optional[str] = ..., value: _Optional[float] = ..., assumed: _Optional[bool] = ...) -> None: ...

class Lineage(_message.Message):
    __slots__ = ("ancestors", "root", "limit", "writers")
    ANCESTORS_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    ancestors: _containers.RepeatedScalarFieldContainer[str]
    root: str
    limit: _money_pb2.Money
    writers: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ancestors: _Optional[_Iterable[str]] = ..., root: _Optional[str] = ..., limit: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., writers: _Optional[_Iterable[str]] = ...) -> None: ...

class UpdateSettings(_message.Message):
    __slots__ = ("timeout_ms", "deadline_ms", "budget", "priority", "max_parallel", "resources", "estimate", "placement", "paused")
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    MAX_PARALLEL_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    ESTIMATE_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    deadline_ms: int
    budget: _task_spec_pb2.Budget
    priority: _task_spec_pb2.Priority
    max_parallel: int
    resources: _task_spec_pb2.Resources
    estimate: _task_spec_pb2.Estimate
    placement: _task_spec_pb2.Placement
    paused: bool
    def __init__(self, timeout_ms: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., budget: _Optional[_Union[_task_spec_pb2.Budget, _Mapping]] = ..., priority: _Optional[_Union[_task_spec_pb2.Priority, str]] = ..., max_parallel: _Optional[int] = ..., resources: _Optional[_Union[_task_spec_pb2.Resources, _Mapping]] = ..., estimate: _Optional[_Union[_task_spec_pb2.Estimate, _Mapping]] = ..., placement: _Optional[_Union[_task_spec_pb2.Placement, _Mapping]] = ..., paused: _Optional[bool] = ...) -> None: ...

class TaskUpdate(_message.Message):
    __slots__ = ("number", "settings", "is_pending", "refusal", "needs_new_run", "budget_ms")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    IS_PENDING_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    NEEDS_NEW_RUN_FIELD_NUMBER: _ClassVar[int]
    BUDGET_MS_FIELD_NUMBER: _ClassVar[int]
    number: int
    settings: UpdateSettings
    is_pending: bool
    refusal: str
    needs_new_run: str
    budget_ms: int
    def __init__(self, number: _Optional[int] = ..., settings: _Optional[_Union[UpdateSettings, _Mapping]] = ..., is_pending: _Optional[bool] = ..., refusal: _Optional[str] = ..., needs_new_run: _Optional[str] = ..., budget_ms: _Optional[int] = ...) -> None: ...

class SetIdleTimeout(_message.Message):
    __slots__ = ("task", "token", "timeout_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    timeout_ms: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class KeepSnapshots(_message.Message):
    __slots__ = ("task", "token", "written_by", "manifests", "offered_step")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_BY_FIELD_NUMBER: _ClassVar[int]
    MANIFESTS_FIELD_NUMBER: _ClassVar[int]
    OFFERED_STEP_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    written_by: _token_pb2.Token
    manifests: _containers.RepeatedScalarFieldContainer[str]
    offered_step: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., written_by: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., manifests: _Optional[_Iterable[str]] = ..., offered_step: _Optional[int] = ...) -> None: ...
