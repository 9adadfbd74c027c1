import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import change_service_pb2 as _change_service_pb2
from intertie.api.federation.v1 import failure_pb2 as _failure_pb2
from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import forecast_pb2 as _forecast_pb2
from intertie.api.federation.v1 import pool_pb2 as _pool_pb2
from intertie.api.federation.v1 import pool_overview_pb2 as _pool_overview_pb2
from intertie.api.federation.v1 import restore_pb2 as _restore_pb2
from intertie.api.federation.v1 import run_conditions_pb2 as _run_conditions_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from intertie.api.federation.v1 import task_pb2 as _task_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from intertie.api.federation.v1 import telemetry_pb2 as _telemetry_pb2
from intertie.api.federation.v1 import token_pb2 as _token_pb2
from intertie.api.regional.v1 import lending_pb2 as _lending_pb2
from intertie.api.regional.v1 import partners_pb2 as _partners_pb2
from intertie.api.regional.v1 import providers_pb2 as _providers_pb2
from intertie.api.regional.v1 import queue_pb2 as _queue_pb2
from intertie.api.regional.v1 import reservations_pb2 as _reservations_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HealthState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HEALTH_STATE_UNSPECIFIED: _ClassVar[HealthState]
    HEALTH_STATE_OK: _ClassVar[HealthState]
    HEALTH_STATE_WATCH: _ClassVar[HealthState]
    HEALTH_STATE_SUSPECT: _ClassVar[HealthState]
    HEALTH_STATE_PROBATION: _ClassVar[HealthState]
    HEALTH_STATE_QUARANTINED: _ClassVar[HealthState]
HEALTH_STATE_UNSPECIFIED: HealthState
HEALTH_STATE_OK: HealthState
HEALTH_STATE_WATCH: HealthState
HEALTH_STATE_SUSPECT: HealthState
HEALTH_STATE_PROBATION: HealthState
HEALTH_STATE_QUARANTINED: HealthState

class Node(_message.Message):
    __slots__ = ("name", "reachability", "seen_time", "capability", "free_cpu_millis", "free_memory_bytes", "free_disk_bytes", "free_devices", "runs", "incarnation", "unfenced_runs", "quarantine", "next", "next_time", "device_users", "topology_error", "telemetry", "owner_devices", "saturated", "health", "device_health", "version", "missing_devices", "reservation", "is_reserved", "availability")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REACHABILITY_FIELD_NUMBER: _ClassVar[int]
    SEEN_TIME_FIELD_NUMBER: _ClassVar[int]
    CAPABILITY_FIELD_NUMBER: _ClassVar[int]
    FREE_CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    FREE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_DEVICES_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    UNFENCED_RUNS_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    NEXT_TIME_FIELD_NUMBER: _ClassVar[int]
    DEVICE_USERS_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_ERROR_FIELD_NUMBER: _ClassVar[int]
    TELEMETRY_FIELD_NUMBER: _ClassVar[int]
    OWNER_DEVICES_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    DEVICE_HEALTH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MISSING_DEVICES_FIELD_NUMBER: _ClassVar[int]
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    IS_RESERVED_FIELD_NUMBER: _ClassVar[int]
    AVAILABILITY_FIELD_NUMBER: _ClassVar[int]
    name: str
    reachability: _states_pb2.Reachability
    seen_time: _timestamp_pb2.Timestamp
    capability: _pool_pb2.NodeCapability
    free_cpu_millis: int
    free_memory_bytes: int
    free_disk_bytes: int
    free_devices: int
    runs: int
    incarnation: str
    unfenced_runs: int
    quarantine: Quarantine
    next: str
    next_time: _timestamp_pb2.Timestamp
    device_users: _containers.RepeatedCompositeFieldContainer[DeviceUser]
    topology_error: str
    telemetry: _telemetry_pb2.NodeTelemetry
    owner_devices: _containers.RepeatedScalarFieldContainer[int]
    saturated: _containers.RepeatedScalarFieldContainer[str]
    health: Health
    device_health: _containers.RepeatedCompositeFieldContainer[Health]
    version: str
    missing_devices: _containers.RepeatedScalarFieldContainer[str]
    reservation: str
    is_reserved: bool
    availability: _pool_overview_pb2.Availability
    def __init__(self, name: _Optional[str] = ..., reachability: _Optional[_Union[_states_pb2.Reachability, str]] = ..., seen_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., capability: _Optional[_Union[_pool_pb2.NodeCapability, _Mapping]] = ..., free_cpu_millis: _Optional[int] = ..., free_memory_bytes: _Optional[int] = ..., free_disk_bytes: _Optional[int] = ..., free_devices: _Optional[int] = ..., runs: _Optional[int] = ..., incarnation: _Optional[str] = ..., unfenced_runs: _Optional[int] = ..., quarantine: _Optional[_Union[Quarantine, _Mapping]] = ..., next: _Optional[str] = ..., next_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., device_users: _Optional[_Iterable[_Union[DeviceUser, _Mapping]]] = ..., topology_error: _Optional[str] = ..., telemetry: _Optional[_Union[_telemetry_pb2.NodeTelemetry, _Mapping]] = ..., owner_devices: _Optional[_Iterable[int]] = ..., saturated: _Optional[_Iterable[str]] = ..., health: _Optional[_Union[Health, _Mapping]] = ..., device_health: _Optional[_Iterable[_Union[Health, _Mapping]]] = ..., version: _Optional[str] = ..., missing_devices: _Optional[_Iterable[str]] = ..., reservation: _Optional[str] = ..., is_reserved: _Optional[bool] = ..., availability: _Optional[_Union[_pool_overview_pb2.Availability, str]] = ...) -> None: ...

class DeviceUser(_message.Message):
    __slots__ = ("index", "task", "share_millis")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    SHARE_MILLIS_FIELD_NUMBER: _ClassVar[int]
    index: int
    task: str
    share_millis: int
    def __init__(self, index: _Optional[int] = ..., task: _Optional[str] = ..., share_millis: _Optional[int] = ...) -> None: ...

class Health(_message.Message):
    __slots__ = ("state", "score", "device", "reasons", "quarantine", "until_time", "held")
    STATE_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    DEVICE_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    state: HealthState
    score: float
    device: int
    reasons: _containers.RepeatedCompositeFieldContainer[HealthReason]
    quarantine: Quarantine
    until_time: _timestamp_pb2.Timestamp
    held: str
    def __init__(self, state: _Optional[_Union[HealthState, str]] = ..., score: _Optional[float] = ..., device: _Optional[int] = ..., reasons: _Optional[_Iterable[_Union[HealthReason, _Mapping]]] = ..., quarantine: _Optional[_Union[Quarantine, _Mapping]] = ..., until_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., held: _Optional[str] = ...) -> None: ...

class HealthReason(_message.Message):
    __slots__ = ("event_time", "message", "weight")
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    event_time: _timestamp_pb2.Timestamp
    message: str
    weight: float
    def __init__(self, event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., message: _Optional[str] = ..., weight: _Optional[float] = ...) -> None: ...

class Quarantine(_message.Message):
    __slots__ = ("since_time", "by", "reason", "until_time")
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_FIELD_NUMBER: _ClassVar[int]
    since_time: _timestamp_pb2.Timestamp
    by: str
    reason: str
    until_time: _timestamp_pb2.Timestamp
    def __init__(self, since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., by: _Optional[str] = ..., reason: _Optional[str] = ..., until_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class PoolRun(_message.Message):
    __slots__ = ("task", "token", "state", "outcome", "native", "node", "queue_time", "start_time", "end_time", "exit_code", "message", "checkpoint", "outputs", "failures", "attestation", "wait", "rank", "conditions", "progress", "principal", "user", "at_home", "reclaimable", "all_conditions")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    NATIVE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIME_FIELD_NUMBER: _ClassVar[int]
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    ATTESTATION_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    ALL_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    state: _states_pb2.RunState
    outcome: _states_pb2.Outcome
    native: bool
    node: str
    queue_time: _timestamp_pb2.Timestamp
    start_time: _timestamp_pb2.Timestamp
    end_time: _timestamp_pb2.Timestamp
    exit_code: int
    message: str
    checkpoint: _files_pb2.CheckpointRef
    outputs: _containers.RepeatedCompositeFieldContainer[_files_pb2.OutputTree]
    failures: _containers.RepeatedCompositeFieldContainer[_failure_pb2.Failure]
    attestation: _failure_pb2.Attestation
    wait: _task_pb2.Wait
    rank: int
    conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    progress: _run_conditions_pb2.StagingProgress
    principal: str
    user: str
    at_home: bool
    reclaimable: bool
    all_conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., native: _Optional[bool] = ..., node: _Optional[str] = ..., queue_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., start_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., end_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., exit_code: _Optional[int] = ..., message: _Optional[str] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., outputs: _Optional[_Iterable[_Union[_files_pb2.OutputTree, _Mapping]]] = ..., failures: _Optional[_Iterable[_Union[_failure_pb2.Failure, _Mapping]]] = ..., attestation: _Optional[_Union[_failure_pb2.Attestation, _Mapping]] = ..., wait: _Optional[_Union[_task_pb2.Wait, _Mapping]] = ..., rank: _Optional[int] = ..., conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ..., principal: _Optional[str] = ..., user: _Optional[str] = ..., at_home: _Optional[bool] = ..., reclaimable: _Optional[bool] = ..., all_conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ...) -> None: ...

class ListNodesRequest(_message.Message):
    __slots__ = ("page_size", "page_token")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListNodesResponse(_message.Message):
    __slots__ = ("nodes", "next_page_token")
    NODES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[Node]
    next_page_token: str
    def __init__(self, nodes: _Optional[_Iterable[_Union[Node, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class GetNodeRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListRunsRequest(_message.Message):
    __slots__ = ("page_size", "page_token", "live_only")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LIVE_ONLY_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    live_only: bool
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., live_only: _Optional[bool] = ...) -> None: ...

class ListRunsResponse(_message.Message):
    __slots__ = ("runs", "next_page_token")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[PoolRun]
    next_page_token: str
    def __init__(self, runs: _Optional[_Iterable[_Union[PoolRun, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CreateNativeTaskRequest(_message.Message):
    __slots__ = ("spec", "request_id")
    SPEC_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    spec: _task_spec_pb2.TaskSpec
    request_id: str
    def __init__(self, spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ..., request_id: _Optional[str] = ...) -> None: ...

class EvictRunRequest(_message.Message):
    __slots__ = ("task", "reason", "request_id")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task: str
    reason: str
    request_id: str
    def __init__(self, task: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class CreateAdjustmentRequest(_message.Message):
    __slots__ = ("seq", "quantity", "reason", "request_id", "partner")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    QUANTITY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    PARTNER_FIELD_NUMBER: _ClassVar[int]
    seq: int
    quantity: int
    reason: str
    request_id: str
    partner: str
    def __init__(self, seq: _Optional[int] = ..., quantity: _Optional[int] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., partner: _Optional[str] = ...) -> None: ...

class CreateAdjustmentResponse(_message.Message):
    __slots__ = ("rid",)
    RID_FIELD_NUMBER: _ClassVar[int]
    rid: str
    def __init__(self, rid: _Optional[str] = ...) -> None: ...

class RotateLogKeyRequest(_message.Message):
    __slots__ = ("partner",)
    PARTNER_FIELD_NUMBER: _ClassVar[int]
    partner: str
    def __init__(self, partner: _Optional[str] = ...) -> None: ...

class RotateLogKeyResponse(_message.Message):
    __slots__ = ("vkey",)
    VKEY_FIELD_NUMBER: _ClassVar[int]
    vkey: str
    def __init__(self, vkey: _Optional[str] = ...) -> None: ...

class GetQueueRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListForecastsRequest(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: bool
    def __init__(self, nodes: _Optional[bool] = ...) -> None: ...

class ListForecastsResponse(_message.Message):
    __slots__ = ("forecasts",)
    FORECASTS_FIELD_NUMBER: _ClassVar[int]
    forecasts: _containers.RepeatedCompositeFieldContainer[_forecast_pb2.Forecast]
    def __init__(self, forecasts: _Optional[_Iterable[_Union[_forecast_pb2.Forecast, _Mapping]]] = ...) -> None: ...

class ListProvidersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListProvidersResponse(_message.Message):
    __slots__ = ("providers",)
    PROVIDERS_FIELD_NUMBER: _ClassVar[int]
    providers: _containers.RepeatedCompositeFieldContainer[_providers_pb2.ProviderStatus]
    def __init__(self, providers: _Optional[_Iterable[_Union[_providers_pb2.ProviderStatus, _Mapping]]] = ...) -> None: ...

class GetLendingPolicyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetLendingPolicyRequest(_message.Message):
    __slots__ = ("policy", "etag", "reason", "request_id", "gate", "replace_home")
    POLICY_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    GATE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_HOME_FIELD_NUMBER: _ClassVar[int]
    policy: _lending_pb2.Lending
    etag: str
    reason: str
    request_id: str
    gate: _change_service_pb2.GateOptions
    replace_home: bool
    def __init__(self, policy: _Optional[_Union[_lending_pb2.Lending, _Mapping]] = ..., etag: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., gate: _Optional[_Union[_change_service_pb2.GateOptions, _Mapping]] = ..., replace_home: _Optional[bool] = ...) -> None: ...

class CreateReclaimRequest(_message.Message):
    __slots__ = ("quantity", "deadline", "duration", "reason", "request_id", "immediate")
    QUANTITY_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_FIELD_NUMBER: _ClassVar[int]
    DURATION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    IMMEDIATE_FIELD_NUMBER: _ClassVar[int]
    quantity: _lending_pb2.Quantity
    deadline: _duration_pb2.Duration
    duration: _duration_pb2.Duration
    reason: str
    request_id: str
    immediate: bool
    def __init__(self, quantity: _Optional[_Union[_lending_pb2.Quantity, _Mapping]] = ..., deadline: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., duration: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., immediate: _Optional[bool] = ...) -> None: ...

class GetReclaimRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListReclaimsRequest(_message.Message):
    __slots__ = ("page_size", "page_token")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListReclaimsResponse(_message.Message):
    __slots__ = ("reclaims", "next_page_token")
    RECLAIMS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    reclaims: _containers.RepeatedCompositeFieldContainer[_lending_pb2.Reclaim]
    next_page_token: str
    def __init__(self, reclaims: _Optional[_Iterable[_Union[_lending_pb2.Reclaim, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CancelReclaimRequest(_message.Message):
    __slots__ = ("name", "request_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: str
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class PlanReservationRequest(_message.Message):
    __slots__ = ("reservation",)
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    reservation: _reservations_pb2.NodeReservation
    def __init__(self, reservation: _Optional[_Union[_reservations_pb2.NodeReservation, _Mapping]] = ...) -> None: ...

class PlanReservationResponse(_message.Message):
    __slots__ = ("interrupted",)
    INTERRUPTED_FIELD_NUMBER: _ClassVar[int]
    interrupted: _containers.RepeatedCompositeFieldContainer[_reservations_pb2.InterruptedRun]
    def __init__(self, interrupted: _Optional[_Iterable[_Union[_reservations_pb2.InterruptedRun, _Mapping]]] = ...) -> None: ...

class CreateReservationRequest(_message.Message):
    __slots__ = ("reservation", "may_interrupt", "request_id")
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    MAY_INTERRUPT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    reservation: _reservations_pb2.NodeReservation
    may_interrupt: bool
    request_id: str
    def __init__(self, reservation: _Optional[_Union[_reservations_pb2.NodeReservation, _Mapping]] = ..., may_interrupt: _Optional[bool] = ..., request_id: _Optional[str] = ...) -> None: ...

class ListReservationsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListReservationsResponse(_message.Message):
    __slots__ = ("reservations",)
    RESERVATIONS_FIELD_NUMBER: _ClassVar[int]
    reservations: _containers.RepeatedCompositeFieldContainer[_reservations_pb2.NodeReservation]
    def __init__(self, reservations: _Optional[_Iterable[_Union[_reservations_pb2.NodeReservation, _Mapping]]] = ...) -> None: ...

class DeleteReservationRequest(_message.Message):
    __slots__ = ("name", "request_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    request_id: str
    def __init__(self, name: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class DeleteReservationResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RemoveNodeRequest(_message.Message):
    __slots__ = ("name", "dead", "reason", "request_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    dead: bool
    reason: str
    request_id: str
    def __init__(self, name: _Optional[str] = ..., dead: _Optional[bool] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RemoveNodeResponse(_message.Message):
    __slots__ = ("runs",)
    RUNS_FIELD_NUMBER: _ClassVar[int]
    runs: int
    def __init__(self, runs: _Optional[int] = ...) -> None: ...

class QuarantineNodeRequest(_message.Message):
    __slots__ = ("name", "reason", "request_id", "device")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    DEVICE_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    request_id: str
    device: str
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., device: _Optional[str] = ...) -> None: ...

class ReleaseNodeRequest(_message.Message):
    __slots__ = ("name", "reason", "request_id", "device")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    DEVICE_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    request_id: str
    device: str
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., device: _Optional[str] = ...) -> None: ...

class FenceRunRequest(_message.Message):
    __slots__ = ("task", "attestation", "request_id")
    TASK_FIELD_NUMBER: _ClassVar[int]
    ATTESTATION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task: str
    attestation: str
    request_id: str
    def __init__(self, task: _Optional[str] = ..., attestation: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class GetCircuitBreakerRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetRestorePauseRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ConfirmRestoreRequest(_message.Message):
    __slots__ = ("pause",)
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    pause: _restore_pb2.RestorePause
    def __init__(self, pause: _Optional[_Union[_restore_pb2.RestorePause, _Mapping]] = ...) -> None: ...

class AcknowledgeCircuitBreakerRequest(_message.Message):
    __slots__ = ("reason", "request_id")
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    reason: str
    request_id: str
    def __init__(self, reason: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...
