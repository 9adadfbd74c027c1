from intertie.api.federation.v1 import debug_service_pb2 as _debug_service_pb2
from intertie.api.federation.v1 import failure_pb2 as _failure_pb2
from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import pool_pb2 as _pool_pb2
from intertie.api.federation.v1 import run_conditions_pb2 as _run_conditions_pb2
from intertie.api.federation.v1 import run_record_pb2 as _run_record_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from intertie.api.federation.v1 import task_pb2 as _task_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from intertie.api.federation.v1 import telemetry_pb2 as _telemetry_pb2
from intertie.api.federation.v1 import token_pb2 as _token_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AgentMessage(_message.Message):
    __slots__ = ("hello", "heartbeat", "run_update", "usage_sample", "checkpoint_offer", "byte_chunk", "device_report", "pilot_status", "preparation_update", "home_lease_status", "time_limit_set")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    RUN_UPDATE_FIELD_NUMBER: _ClassVar[int]
    USAGE_SAMPLE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_OFFER_FIELD_NUMBER: _ClassVar[int]
    BYTE_CHUNK_FIELD_NUMBER: _ClassVar[int]
    DEVICE_REPORT_FIELD_NUMBER: _ClassVar[int]
    PILOT_STATUS_FIELD_NUMBER: _ClassVar[int]
    PREPARATION_UPDATE_FIELD_NUMBER: _ClassVar[int]
    HOME_LEASE_STATUS_FIELD_NUMBER: _ClassVar[int]
    TIME_LIMIT_SET_FIELD_NUMBER: _ClassVar[int]
    hello: AgentHello
    heartbeat: Heartbeat
    run_update: AgentRunUpdate
    usage_sample: UsageSample
    checkpoint_offer: CheckpointOffer
    byte_chunk: AgentByteChunk
    device_report: DeviceReport
    pilot_status: PilotStatus
    preparation_update: PreparationUpdate
    home_lease_status: HomeLeaseStatus
    time_limit_set: TimeLimitSet
    def __init__(self, hello: _Optional[_Union[AgentHello, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., run_update: _Optional[_Union[AgentRunUpdate, _Mapping]] = ..., usage_sample: _Optional[_Union[UsageSample, _Mapping]] = ..., checkpoint_offer: _Optional[_Union[CheckpointOffer, _Mapping]] = ..., byte_chunk: _Optional[_Union[AgentByteChunk, _Mapping]] = ..., device_report: _Optional[_Union[DeviceReport, _Mapping]] = ..., pilot_status: _Optional[_Union[PilotStatus, _Mapping]] = ..., preparation_update: _Optional[_Union[PreparationUpdate, _Mapping]] = ..., home_lease_status: _Optional[_Union[HomeLeaseStatus, _Mapping]] = ..., time_limit_set: _Optional[_Union[TimeLimitSet, _Mapping]] = ...) -> None: ...

class SchedulerMessage(_message.Message):
    __slots__ = ("welcome", "lease", "start_run", "stop_run", "ack_run", "ack_usage", "checkpoint_verdict", "read", "dial_back", "purge_cache", "check_devices", "launch_run", "prepare_run", "cancel_preparation", "schedule_stop", "set_idle_timeout", "set_time_limit", "keep_snapshots", "extend_home_lease")
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    START_RUN_FIELD_NUMBER: _ClassVar[int]
    STOP_RUN_FIELD_NUMBER: _ClassVar[int]
    ACK_RUN_FIELD_NUMBER: _ClassVar[int]
    ACK_USAGE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_VERDICT_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    DIAL_BACK_FIELD_NUMBER: _ClassVar[int]
    PURGE_CACHE_FIELD_NUMBER: _ClassVar[int]
    CHECK_DEVICES_FIELD_NUMBER: _ClassVar[int]
    LAUNCH_RUN_FIELD_NUMBER: _ClassVar[int]
    PREPARE_RUN_FIELD_NUMBER: _ClassVar[int]
    CANCEL_PREPARATION_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_STOP_FIELD_NUMBER: _ClassVar[int]
    SET_IDLE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    SET_TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEEP_SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    EXTEND_HOME_LEASE_FIELD_NUMBER: _ClassVar[int]
    welcome: AgentWelcome
    lease: AgentLease
    start_run: StartRun
    stop_run: StopRun
    ack_run: AckRun
    ack_usage: AckUsage
    checkpoint_verdict: CheckpointVerdict
    read: AgentRead
    dial_back: _debug_service_pb2.DialBack
    purge_cache: PurgeCache
    check_devices: CheckDevices
    launch_run: LaunchRun
    prepare_run: PrepareRun
    cancel_preparation: CancelPreparation
    schedule_stop: ScheduleStop
    set_idle_timeout: _task_pb2.SetIdleTimeout
    set_time_limit: SetTimeLimit
    keep_snapshots: _task_pb2.KeepSnapshots
    extend_home_lease: ExtendHomeLease
    def __init__(self, welcome: _Optional[_Union[AgentWelcome, _Mapping]] = ..., lease: _Optional[_Union[AgentLease, _Mapping]] = ..., start_run: _Optional[_Union[StartRun, _Mapping]] = ..., stop_run: _Optional[_Union[StopRun, _Mapping]] = ..., ack_run: _Optional[_Union[AckRun, _Mapping]] = ..., ack_usage: _Optional[_Union[AckUsage, _Mapping]] = ..., checkpoint_verdict: _Optional[_Union[CheckpointVerdict, _Mapping]] = ..., read: _Optional[_Union[AgentRead, _Mapping]] = ..., dial_back: _Optional[_Union[_debug_service_pb2.DialBack, _Mapping]] = ..., purge_cache: _Optional[_Union[PurgeCache, _Mapping]] = ..., check_devices: _Optional[_Union[CheckDevices, _Mapping]] = ..., launch_run: _Optional[_Union[LaunchRun, _Mapping]] = ..., prepare_run: _Optional[_Union[PrepareRun, _Mapping]] = ..., cancel_preparation: _Optional[_Union[CancelPreparation, _Mapping]] = ..., schedule_stop: _Optional[_Union[ScheduleStop, _Mapping]] = ..., set_idle_timeout: _Optional[_Union[_task_pb2.SetIdleTimeout, _Mapping]] = ..., set_time_limit: _Optional[_Union[SetTimeLimit, _Mapping]] = ..., keep_snapshots: _Optional[_Union[_task_pb2.KeepSnapshots, _Mapping]] = ..., extend_home_lease: _Optional[_Union[ExtendHomeLease, _Mapping]] = ...) -> None: ...

class AgentRun(_message.Message):
    __slots__ = ("task", "token", "state", "needs_start_command")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_START_COMMAND_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    state: _states_pb2.RunState
    needs_start_command: bool
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., needs_start_command: _Optional[bool] = ...) -> None: ...

class AgentHello(_message.Message):
    __slots__ = ("node", "incarnation", "boot_id", "site", "software", "protocol_min", "protocol_max", "capability", "runs", "supervisor_incarnation", "address", "machine", "service_port", "telemetry", "pilot", "has_home_lease", "changes_time_limits")
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    BOOT_ID_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MIN_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MAX_FIELD_NUMBER: _ClassVar[int]
    CAPABILITY_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    SUPERVISOR_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    SERVICE_PORT_FIELD_NUMBER: _ClassVar[int]
    TELEMETRY_FIELD_NUMBER: _ClassVar[int]
    PILOT_FIELD_NUMBER: _ClassVar[int]
    HAS_HOME_LEASE_FIELD_NUMBER: _ClassVar[int]
    CHANGES_TIME_LIMITS_FIELD_NUMBER: _ClassVar[int]
    node: str
    incarnation: str
    boot_id: str
    site: str
    software: str
    protocol_min: int
    protocol_max: int
    capability: _pool_pb2.NodeCapability
    runs: _containers.RepeatedCompositeFieldContainer[AgentRun]
    supervisor_incarnation: str
    address: str
    machine: str
    service_port: int
    telemetry: _telemetry_pb2.NodeTelemetry
    pilot: PilotStatus
    has_home_lease: bool
    changes_time_limits: bool
    def __init__(self, node: _Optional[str] = ..., incarnation: _Optional[str] = ..., boot_id: _Optional[str] = ..., site: _Optional[str] = ..., software: _Optional[str] = ..., protocol_min: _Optional[int] = ..., protocol_max: _Optional[int] = ..., capability: _Optional[_Union[_pool_pb2.NodeCapability, _Mapping]] = ..., runs: _Optional[_Iterable[_Union[AgentRun, _Mapping]]] = ..., supervisor_incarnation: _Optional[str] = ..., address: _Optional[str] = ..., machine: _Optional[str] = ..., service_port: _Optional[int] = ..., telemetry: _Optional[_Union[_telemetry_pb2.NodeTelemetry, _Mapping]] = ..., pilot: _Optional[_Union[PilotStatus, _Mapping]] = ..., has_home_lease: _Optional[bool] = ..., changes_time_limits: _Optional[bool] = ...) -> None: ...

class PilotStatus(_message.Message):
    __slots__ = ("remaining_ms", "leaving", "notice_ms", "is_planned")
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    NOTICE_MS_FIELD_NUMBER: _ClassVar[int]
    IS_PLANNED_FIELD_NUMBER: _ClassVar[int]
    remaining_ms: int
    leaving: str
    notice_ms: int
    is_planned: bool
    def __init__(self, remaining_ms: _Optional[int] = ..., leaving: _Optional[str] = ..., notice_ms: _Optional[int] = ..., is_planned: _Optional[bool] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("seq", "telemetry", "cached", "has_cached")
    class CachedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    SEQ_FIELD_NUMBER: _ClassVar[int]
    TELEMETRY_FIELD_NUMBER: _ClassVar[int]
    CACHED_FIELD_NUMBER: _ClassVar[int]
    HAS_CACHED_FIELD_NUMBER: _ClassVar[int]
    seq: int
    telemetry: _telemetry_pb2.NodeTelemetry
    cached: _containers.ScalarMap[str, int]
    has_cached: bool
    def __init__(self, seq: _Optional[int] = ..., telemetry: _Optional[_Union[_telemetry_pb2.NodeTelemetry, _Mapping]] = ..., cached: _Optional[_Mapping[str, int]] = ..., has_cached: _Optional[bool] = ...) -> None: ...

class AgentRunUpdate(_message.Message):
    __slots__ = ("task", "token", "state", "pid", "started_ms", "ended_ms", "boot_ms", "exit_code", "signal", "outcome", "failure_class", "evidence", "message", "resumed_step", "outputs", "logs", "image_digest", "pins", "diagnosis", "unmatched_outputs", "conditions", "progress", "restore_bytes_per_s", "fetch_rates", "software", "all_conditions")
    class EvidenceEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class PinsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class FetchRatesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    BOOT_MS_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    EVIDENCE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RESUMED_STEP_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    LOGS_FIELD_NUMBER: _ClassVar[int]
    IMAGE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    DIAGNOSIS_FIELD_NUMBER: _ClassVar[int]
    UNMATCHED_OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    RESTORE_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    FETCH_RATES_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    ALL_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    state: _states_pb2.RunState
    pid: int
    started_ms: int
    ended_ms: int
    boot_ms: int
    exit_code: int
    signal: int
    outcome: _states_pb2.Outcome
    failure_class: _states_pb2.FailureClass
    evidence: _containers.ScalarMap[str, str]
    message: str
    resumed_step: int
    outputs: _containers.RepeatedCompositeFieldContainer[_files_pb2.OutputTree]
    logs: _containers.RepeatedCompositeFieldContainer[_files_pb2.StoredFile]
    image_digest: str
    pins: _containers.ScalarMap[str, str]
    diagnosis: _failure_pb2.Diagnosis
    unmatched_outputs: _containers.RepeatedScalarFieldContainer[int]
    conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    progress: _run_conditions_pb2.StagingProgress
    restore_bytes_per_s: int
    fetch_rates: _containers.ScalarMap[str, int]
    software: _run_record_pb2.InstalledSoftware
    all_conditions: _containers.RepeatedCompositeFieldContainer[_run_conditions_pb2.RunCondition]
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., state: _Optional[_Union[_states_pb2.RunState, str]] = ..., pid: _Optional[int] = ..., started_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., boot_ms: _Optional[int] = ..., exit_code: _Optional[int] = ..., signal: _Optional[int] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., evidence: _Optional[_Mapping[str, str]] = ..., message: _Optional[str] = ..., resumed_step: _Optional[int] = ..., outputs: _Optional[_Iterable[_Union[_files_pb2.OutputTree, _Mapping]]] = ..., logs: _Optional[_Iterable[_Union[_files_pb2.StoredFile, _Mapping]]] = ..., image_digest: _Optional[str] = ..., pins: _Optional[_Mapping[str, str]] = ..., diagnosis: _Optional[_Union[_failure_pb2.Diagnosis, _Mapping]] = ..., unmatched_outputs: _Optional[_Iterable[int]] = ..., conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ..., restore_bytes_per_s: _Optional[int] = ..., fetch_rates: _Optional[_Mapping[str, int]] = ..., software: _Optional[_Union[_run_record_pb2.InstalledSoftware, _Mapping]] = ..., all_conditions: _Optional[_Iterable[_Union[_run_conditions_pb2.RunCondition, _Mapping]]] = ...) -> None: ...

class UsageSample(_message.Message):
    __slots__ = ("task", "token", "interval", "start_ms", "end_ms", "boot_ms", "cpu_used_ms", "memory_peak_bytes", "final", "disk_bytes", "egress_total_bytes", "energy_mj", "memory_bytes", "device_utilization", "device_memory_bytes")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    START_MS_FIELD_NUMBER: _ClassVar[int]
    END_MS_FIELD_NUMBER: _ClassVar[int]
    BOOT_MS_FIELD_NUMBER: _ClassVar[int]
    CPU_USED_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_PEAK_BYTES_FIELD_NUMBER: _ClassVar[int]
    FINAL_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    EGRESS_TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    ENERGY_MJ_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_UTILIZATION_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    interval: int
    start_ms: int
    end_ms: int
    boot_ms: int
    cpu_used_ms: int
    memory_peak_bytes: int
    final: bool
    disk_bytes: int
    egress_total_bytes: int
    energy_mj: int
    memory_bytes: int
    device_utilization: float
    device_memory_bytes: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., interval: _Optional[int] = ..., start_ms: _Optional[int] = ..., end_ms: _Optional[int] = ..., boot_ms: _Optional[int] = ..., cpu_used_ms: _Optional[int] = ..., memory_peak_bytes: _Optional[int] = ..., final: _Optional[bool] = ..., disk_bytes: _Optional[int] = ..., egress_total_bytes: _Optional[int] = ..., energy_mj: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., device_utilization: _Optional[float] = ..., device_memory_bytes: _Optional[int] = ...) -> None: ...

class CheckpointOffer(_message.Message):
    __slots__ = ("task", "token", "step", "manifest", "size_bytes", "written_boot_ms", "final", "logs_only", "instant_ms", "is_torn", "has_cut_save", "is_on_trial", "going_back_ms", "has_failed_early", "is_partial", "starts_clean", "write_ms", "upload_ms", "upload_bytes_per_s", "own_saves_checksum", "has_shared_save", "is_announcement", "is_pinned", "old_saves_bytes", "final_save_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_BOOT_MS_FIELD_NUMBER: _ClassVar[int]
    FINAL_FIELD_NUMBER: _ClassVar[int]
    LOGS_ONLY_FIELD_NUMBER: _ClassVar[int]
    INSTANT_MS_FIELD_NUMBER: _ClassVar[int]
    IS_TORN_FIELD_NUMBER: _ClassVar[int]
    HAS_CUT_SAVE_FIELD_NUMBER: _ClassVar[int]
    IS_ON_TRIAL_FIELD_NUMBER: _ClassVar[int]
    GOING_BACK_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_FAILED_EARLY_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    STARTS_CLEAN_FIELD_NUMBER: _ClassVar[int]
    WRITE_MS_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_MS_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    OWN_SAVES_CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    HAS_SHARED_SAVE_FIELD_NUMBER: _ClassVar[int]
    IS_ANNOUNCEMENT_FIELD_NUMBER: _ClassVar[int]
    IS_PINNED_FIELD_NUMBER: _ClassVar[int]
    OLD_SAVES_BYTES_FIELD_NUMBER: _ClassVar[int]
    FINAL_SAVE_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    step: int
    manifest: str
    size_bytes: int
    written_boot_ms: int
    final: bool
    logs_only: bool
    instant_ms: int
    is_torn: bool
    has_cut_save: bool
    is_on_trial: bool
    going_back_ms: int
    has_failed_early: bool
    is_partial: bool
    starts_clean: bool
    write_ms: int
    upload_ms: int
    upload_bytes_per_s: int
    own_saves_checksum: int
    has_shared_save: bool
    is_announcement: bool
    is_pinned: bool
    old_saves_bytes: int
    final_save_ms: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., step: _Optional[int] = ..., manifest: _Optional[str] = ..., size_bytes: _Optional[int] = ..., written_boot_ms: _Optional[int] = ..., final: _Optional[bool] = ..., logs_only: _Optional[bool] = ..., instant_ms: _Optional[int] = ..., is_torn: _Optional[bool] = ..., has_cut_save: _Optional[bool] = ..., is_on_trial: _Optional[bool] = ..., going_back_ms: _Optional[int] = ..., has_failed_early: _Optional[bool] = ..., is_partial: _Optional[bool] = ..., starts_clean: _Optional[bool] = ..., write_ms: _Optional[int] = ..., upload_ms: _Optional[int] = ..., upload_bytes_per_s: _Optional[int] = ..., own_saves_checksum: _Optional[int] = ..., has_shared_save: _Optional[bool] = ..., is_announcement: _Optional[bool] = ..., is_pinned: _Optional[bool] = ..., old_saves_bytes: _Optional[int] = ..., final_save_ms: _Optional[int] = ...) -> None: ...

class DeviceError(_message.Message):
    __slots__ = ("id", "device", "code", "message", "fatal")
    ID_FIELD_NUMBER: _ClassVar[int]
    DEVICE_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    FATAL_FIELD_NUMBER: _ClassVar[int]
    id: str
    device: str
    code: str
    message: str
    fatal: bool
    def __init__(self, id: _Optional[str] = ..., device: _Optional[str] = ..., code: _Optional[str] = ..., message: _Optional[str] = ..., fatal: _Optional[bool] = ...) -> None: ...

class DeviceReport(_message.Message):
    __slots__ = ("errors", "passed")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[DeviceError]
    passed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, errors: _Optional[_Iterable[_Union[DeviceError, _Mapping]]] = ..., passed: _Optional[_Iterable[str]] = ...) -> None: ...

class CheckDevices(_message.Message):
    __slots__ = ("devices",)
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    devices: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, devices: _Optional[_Iterable[str]] = ...) -> None: ...

class AgentByteChunk(_message.Message):
    __slots__ = ("id", "data", "offset", "next_offset", "final", "error", "error_message", "end_offset")
    ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FINAL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    id: int
    data: bytes
    offset: int
    next_offset: int
    final: bool
    error: str
    error_message: str
    end_offset: int
    def __init__(self, id: _Optional[int] = ..., data: _Optional[bytes] = ..., offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., final: _Optional[bool] = ..., error: _Optional[str] = ..., error_message: _Optional[str] = ..., end_offset: _Optional[int] = ...) -> None: ...

class AgentWelcome(_message.Message):
    __slots__ = ("region", "incarnation", "software", "protocol", "heartbeat_ms", "jurisdiction", "kill_ms", "delta_ms", "network", "volumes")
    REGION_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_MS_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    KILL_MS_FIELD_NUMBER: _ClassVar[int]
    DELTA_MS_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    VOLUMES_FIELD_NUMBER: _ClassVar[int]
    region: str
    incarnation: str
    software: str
    protocol: int
    heartbeat_ms: int
    jurisdiction: str
    kill_ms: int
    delta_ms: int
    network: SiteNetwork
    volumes: _containers.RepeatedCompositeFieldContainer[RegionVolume]
    def __init__(self, region: _Optional[str] = ..., incarnation: _Optional[str] = ..., software: _Optional[str] = ..., protocol: _Optional[int] = ..., heartbeat_ms: _Optional[int] = ..., jurisdiction: _Optional[str] = ..., kill_ms: _Optional[int] = ..., delta_ms: _Optional[int] = ..., network: _Optional[_Union[SiteNetwork, _Mapping]] = ..., volumes: _Optional[_Iterable[_Union[RegionVolume, _Mapping]]] = ...) -> None: ...

class RegionVolume(_message.Message):
    __slots__ = ("name", "path", "projects", "writable")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    PROJECTS_FIELD_NUMBER: _ClassVar[int]
    WRITABLE_FIELD_NUMBER: _ClassVar[int]
    name: str
    path: str
    projects: _containers.RepeatedScalarFieldContainer[str]
    writable: bool
    def __init__(self, name: _Optional[str] = ..., path: _Optional[str] = ..., projects: _Optional[_Iterable[str]] = ..., writable: _Optional[bool] = ...) -> None: ...

class SiteNetwork(_message.Message):
    __slots__ = ("proxy", "no_proxy", "trust_proxy_dns", "ca_pem", "mirrors", "project_egress")
    class MirrorsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PROXY_FIELD_NUMBER: _ClassVar[int]
    NO_PROXY_FIELD_NUMBER: _ClassVar[int]
    TRUST_PROXY_DNS_FIELD_NUMBER: _ClassVar[int]
    CA_PEM_FIELD_NUMBER: _ClassVar[int]
    MIRRORS_FIELD_NUMBER: _ClassVar[int]
    PROJECT_EGRESS_FIELD_NUMBER: _ClassVar[int]
    proxy: str
    no_proxy: _containers.RepeatedScalarFieldContainer[str]
    trust_proxy_dns: bool
    ca_pem: str
    mirrors: _containers.ScalarMap[str, str]
    project_egress: _containers.RepeatedCompositeFieldContainer[ProjectEgress]
    def __init__(self, proxy: _Optional[str] = ..., no_proxy: _Optional[_Iterable[str]] = ..., trust_proxy_dns: _Optional[bool] = ..., ca_pem: _Optional[str] = ..., mirrors: _Optional[_Mapping[str, str]] = ..., project_egress: _Optional[_Iterable[_Union[ProjectEgress, _Mapping]]] = ...) -> None: ...

class ProjectEgress(_message.Message):
    __slots__ = ("project", "allow")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    ALLOW_FIELD_NUMBER: _ClassVar[int]
    project: str
    allow: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, project: _Optional[str] = ..., allow: _Optional[_Iterable[str]] = ...) -> None: ...

class AgentLease(_message.Message):
    __slots__ = ("seq", "lease_ms", "pilot_lease_ms", "long_lease_ms", "home_lease_ms", "long_home_lease_ms", "ends_extension", "partners")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    PILOT_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    LONG_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    HOME_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    LONG_HOME_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    ENDS_EXTENSION_FIELD_NUMBER: _ClassVar[int]
    PARTNERS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    lease_ms: int
    pilot_lease_ms: int
    long_lease_ms: int
    home_lease_ms: int
    long_home_lease_ms: int
    ends_extension: bool
    partners: _containers.RepeatedCompositeFieldContainer[PartnerLease]
    def __init__(self, seq: _Optional[int] = ..., lease_ms: _Optional[int] = ..., pilot_lease_ms: _Optional[int] = ..., long_lease_ms: _Optional[int] = ..., home_lease_ms: _Optional[int] = ..., long_home_lease_ms: _Optional[int] = ..., ends_extension: _Optional[bool] = ..., partners: _Optional[_Iterable[_Union[PartnerLease, _Mapping]]] = ...) -> None: ...

class PartnerLease(_message.Message):
    __slots__ = ("partner", "lease_ms", "long_lease_ms")
    PARTNER_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    LONG_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    partner: str
    lease_ms: int
    long_lease_ms: int
    def __init__(self, partner: _Optional[str] = ..., lease_ms: _Optional[int] = ..., long_lease_ms: _Optional[int] = ...) -> None: ...

class ExtendHomeLease(_message.Message):
    __slots__ = ("lease_ms",)
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    lease_ms: int
    def __init__(self, lease_ms: _Optional[int] = ...) -> None: ...

class HomeLeaseStatus(_message.Message):
    __slots__ = ("is_extended",)
    IS_EXTENDED_FIELD_NUMBER: _ClassVar[int]
    is_extended: bool
    def __init__(self, is_extended: _Optional[bool] = ...) -> None: ...

class StartRun(_message.Message):
    __slots__ = ("task", "run", "token", "index", "rank", "nodes", "is_preparation", "execution", "outputs", "cpu_millis", "memory_bytes", "disk_bytes", "shm_bytes", "devices", "device_share", "is_move", "lease_ms", "long_lease_ms", "has_home_lease", "save_ms", "checkpoint_interval_ms", "checkpoint", "within", "not_within", "master", "endpoints", "addresses", "gang_key", "awaits_launch", "started_ms", "hang_timeout_ms", "may_idle", "needs_rdma", "skips_driver_check", "restores_own", "checkpoint_shards", "checkpoint_ignore", "has_checkpoint_section", "always_restore", "links", "has_other_copy", "checkpoint_settle_ms", "data", "model_weights", "exports", "checkpoint_uri", "cache_keys", "service", "workspace", "allow_submit", "principal", "is_guest", "reclaim_notice_ms", "sharing", "announces_snapshot", "pinned_token", "account", "pins", "at_home", "asks_for_nvlink")
    class CacheKeysEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class PinsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    IS_PREPARATION_FIELD_NUMBER: _ClassVar[int]
    EXECUTION_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHM_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_SHARE_FIELD_NUMBER: _ClassVar[int]
    IS_MOVE_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    LONG_LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_HOME_LEASE_FIELD_NUMBER: _ClassVar[int]
    SAVE_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    NOT_WITHIN_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    GANG_KEY_FIELD_NUMBER: _ClassVar[int]
    AWAITS_LAUNCH_FIELD_NUMBER: _ClassVar[int]
    STARTED_MS_FIELD_NUMBER: _ClassVar[int]
    HANG_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    MAY_IDLE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_RDMA_FIELD_NUMBER: _ClassVar[int]
    SKIPS_DRIVER_CHECK_FIELD_NUMBER: _ClassVar[int]
    RESTORES_OWN_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_SHARDS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_IGNORE_FIELD_NUMBER: _ClassVar[int]
    HAS_CHECKPOINT_SECTION_FIELD_NUMBER: _ClassVar[int]
    ALWAYS_RESTORE_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    HAS_OTHER_COPY_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_SETTLE_MS_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    MODEL_WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    EXPORTS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_URI_FIELD_NUMBER: _ClassVar[int]
    CACHE_KEYS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    WORKSPACE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SUBMIT_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    IS_GUEST_FIELD_NUMBER: _ClassVar[int]
    RECLAIM_NOTICE_MS_FIELD_NUMBER: _ClassVar[int]
    SHARING_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCES_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    PINNED_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    PINS_FIELD_NUMBER: _ClassVar[int]
    AT_HOME_FIELD_NUMBER: _ClassVar[int]
    ASKS_FOR_NVLINK_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    token: _token_pb2.Token
    index: int
    rank: int
    nodes: int
    is_preparation: bool
    execution: _task_spec_pb2.RunSpec
    outputs: _containers.RepeatedScalarFieldContainer[str]
    cpu_millis: int
    memory_bytes: int
    disk_bytes: int
    shm_bytes: int
    devices: _containers.RepeatedScalarFieldContainer[int]
    device_share: int
    is_move: bool
    lease_ms: int
    long_lease_ms: int
    has_home_lease: bool
    save_ms: int
    checkpoint_interval_ms: int
    checkpoint: _files_pb2.CheckpointRef
    within: _containers.RepeatedScalarFieldContainer[str]
    not_within: _containers.RepeatedScalarFieldContainer[str]
    master: str
    endpoints: _containers.RepeatedScalarFieldContainer[str]
    addresses: _containers.RepeatedScalarFieldContainer[str]
    gang_key: str
    awaits_launch: bool
    started_ms: int
    hang_timeout_ms: int
    may_idle: bool
    needs_rdma: bool
    skips_driver_check: bool
    restores_own: bool
    checkpoint_shards: _containers.RepeatedScalarFieldContainer[str]
    checkpoint_ignore: _containers.RepeatedScalarFieldContainer[str]
    has_checkpoint_section: bool
    always_restore: bool
    links: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.Link]
    has_other_copy: bool
    checkpoint_settle_ms: int
    data: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.DataItem]
    model_weights: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.DataItem]
    exports: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.OutputSpec]
    checkpoint_uri: str
    cache_keys: _containers.ScalarMap[str, str]
    service: _task_spec_pb2.ServiceSpec
    workspace: _task_spec_pb2.WorkspaceSpec
    allow_submit: bool
    principal: str
    is_guest: bool
    reclaim_notice_ms: int
    sharing: GangSharing
    announces_snapshot: bool
    pinned_token: _token_pb2.Token
    account: str
    pins: _containers.ScalarMap[str, str]
    at_home: bool
    asks_for_nvlink: bool
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., index: _Optional[int] = ..., rank: _Optional[int] = ..., nodes: _Optional[int] = ..., is_preparation: _Optional[bool] = ..., execution: _Optional[_Union[_task_spec_pb2.RunSpec, _Mapping]] = ..., outputs: _Optional[_Iterable[str]] = ..., cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., shm_bytes: _Optional[int] = ..., devices: _Optional[_Iterable[int]] = ..., device_share: _Optional[int] = ..., is_move: _Optional[bool] = ..., lease_ms: _Optional[int] = ..., long_lease_ms: _Optional[int] = ..., has_home_lease: _Optional[bool] = ..., save_ms: _Optional[int] = ..., checkpoint_interval_ms: _Optional[int] = ..., checkpoint: _Optional[_Union[_files_pb2.CheckpointRef, _Mapping]] = ..., within: _Optional[_Iterable[str]] = ..., not_within: _Optional[_Iterable[str]] = ..., master: _Optional[str] = ..., endpoints: _Optional[_Iterable[str]] = ..., addresses: _Optional[_Iterable[str]] = ..., gang_key: _Optional[str] = ..., awaits_launch: _Optional[bool] = ..., started_ms: _Optional[int] = ..., hang_timeout_ms: _Optional[int] = ..., may_idle: _Optional[bool] = ..., needs_rdma: _Optional[bool] = ..., skips_driver_check: _Optional[bool] = ..., restores_own: _Optional[bool] = ..., checkpoint_shards: _Optional[_Iterable[str]] = ..., checkpoint_ignore: _Optional[_Iterable[str]] = ..., has_checkpoint_section: _Optional[bool] = ..., always_restore: _Optional[bool] = ..., links: _Optional[_Iterable[_Union[_task_spec_pb2.Link, _Mapping]]] = ..., has_other_copy: _Optional[bool] = ..., checkpoint_settle_ms: _Optional[int] = ..., data: _Optional[_Iterable[_Union[_task_spec_pb2.DataItem, _Mapping]]] = ..., model_weights: _Optional[_Iterable[_Union[_task_spec_pb2.DataItem, _Mapping]]] = ..., exports: _Optional[_Iterable[_Union[_task_spec_pb2.OutputSpec, _Mapping]]] = ..., checkpoint_uri: _Optional[str] = ..., cache_keys: _Optional[_Mapping[str, str]] = ..., service: _Optional[_Union[_task_spec_pb2.ServiceSpec, _Mapping]] = ..., workspace: _Optional[_Union[_task_spec_pb2.WorkspaceSpec, _Mapping]] = ..., allow_submit: _Optional[bool] = ..., principal: _Optional[str] = ..., is_guest: _Optional[bool] = ..., reclaim_notice_ms: _Optional[int] = ..., sharing: _Optional[_Union[GangSharing, _Mapping]] = ..., announces_snapshot: _Optional[bool] = ..., pinned_token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., account: _Optional[str] = ..., pins: _Optional[_Mapping[str, str]] = ..., at_home: _Optional[bool] = ..., asks_for_nvlink: _Optional[bool] = ...) -> None: ...

class GangSharing(_message.Message):
    __slots__ = ("directories", "is_explicit", "ends_with_rank0")
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    IS_EXPLICIT_FIELD_NUMBER: _ClassVar[int]
    ENDS_WITH_RANK0_FIELD_NUMBER: _ClassVar[int]
    directories: _containers.RepeatedScalarFieldContainer[str]
    is_explicit: bool
    ends_with_rank0: bool
    def __init__(self, directories: _Optional[_Iterable[str]] = ..., is_explicit: _Optional[bool] = ..., ends_with_rank0: _Optional[bool] = ...) -> None: ...

class StopRun(_message.Message):
    __slots__ = ("task", "token", "outcome", "reason", "notice_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    NOTICE_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    outcome: _states_pb2.Outcome
    reason: str
    notice_ms: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., reason: _Optional[str] = ..., notice_ms: _Optional[int] = ...) -> None: ...

class AckRun(_message.Message):
    __slots__ = ("task", "token")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ...) -> None: ...

class LaunchRun(_message.Message):
    __slots__ = ("task", "token")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ...) -> None: ...

class AckUsage(_message.Message):
    __slots__ = ("task", "token", "interval")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    interval: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., interval: _Optional[int] = ...) -> None: ...

class CheckpointVerdict(_message.Message):
    __slots__ = ("task", "token", "step", "committed", "reason")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    step: int
    committed: bool
    reason: str
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., step: _Optional[int] = ..., committed: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class AgentRead(_message.Message):
    __slots__ = ("id", "task", "run", "stream", "offset", "limit", "wait_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    task: str
    run: int
    stream: str
    offset: int
    limit: int
    wait_ms: int
    def __init__(self, id: _Optional[int] = ..., task: _Optional[str] = ..., run: _Optional[int] = ..., stream: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class PurgeCache(_message.Message):
    __slots__ = ("tasks",)
    TASKS_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, tasks: _Optional[_Iterable[str]] = ...) -> None: ...

class PrepareRun(_message.Message):
    __slots__ = ("command", "limit_ms", "awaits_checkpoint")
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    LIMIT_MS_FIELD_NUMBER: _ClassVar[int]
    AWAITS_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    command: StartRun
    limit_ms: int
    awaits_checkpoint: bool
    def __init__(self, command: _Optional[_Union[StartRun, _Mapping]] = ..., limit_ms: _Optional[int] = ..., awaits_checkpoint: _Optional[bool] = ...) -> None: ...

class PreparationUpdate(_message.Message):
    __slots__ = ("task", "token", "build_cpu_ms", "is_done", "has_failed")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BUILD_CPU_MS_FIELD_NUMBER: _ClassVar[int]
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    HAS_FAILED_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    build_cpu_ms: int
    is_done: bool
    has_failed: bool
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., build_cpu_ms: _Optional[int] = ..., is_done: _Optional[bool] = ..., has_failed: _Optional[bool] = ...) -> None: ...

class CancelPreparation(_message.Message):
    __slots__ = ("task", "token")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ...) -> None: ...

class ScheduleStop(_message.Message):
    __slots__ = ("task", "token", "delay_ms", "notice_ms", "is_withdrawn")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    NOTICE_MS_FIELD_NUMBER: _ClassVar[int]
    IS_WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    delay_ms: int
    notice_ms: int
    is_withdrawn: bool
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., delay_ms: _Optional[int] = ..., notice_ms: _Optional[int] = ..., is_withdrawn: _Optional[bool] = ...) -> None: ...

class SetTimeLimit(_message.Message):
    __slots__ = ("task", "token", "number", "limit_ms")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_MS_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    number: int
    limit_ms: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., number: _Optional[int] = ..., limit_ms: _Optional[int] = ...) -> None: ...

class TimeLimitSet(_message.Message):
    __slots__ = ("task", "token", "number")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: _token_pb2.Token
    number: int
    def __init__(self, task: _Optional[str] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., number: _Optional[int] = ...) -> None: ...
