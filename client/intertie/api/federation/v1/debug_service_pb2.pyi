from google.protobuf import empty_pb2 as _empty_pb2
from google.rpc import status_pb2 as _status_pb2
from intertie.api.federation.v1 import gateway_pb2 as _gateway_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class UseKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    USE_KIND_UNSPECIFIED: _ClassVar[UseKind]
    USE_KIND_START: _ClassVar[UseKind]
    USE_KIND_SESSION: _ClassVar[UseKind]
    USE_KIND_TERMINAL: _ClassVar[UseKind]
    USE_KIND_CONNECTION: _ClassVar[UseKind]
    USE_KIND_CPU: _ClassVar[UseKind]
    USE_KIND_DEVICE: _ClassVar[UseKind]
    USE_KIND_FILES: _ClassVar[UseKind]
    USE_KIND_OUTPUT: _ClassVar[UseKind]
USE_KIND_UNSPECIFIED: UseKind
USE_KIND_START: UseKind
USE_KIND_SESSION: UseKind
USE_KIND_TERMINAL: UseKind
USE_KIND_CONNECTION: UseKind
USE_KIND_CPU: UseKind
USE_KIND_DEVICE: UseKind
USE_KIND_FILES: UseKind
USE_KIND_OUTPUT: UseKind

class DebugRequest(_message.Message):
    __slots__ = ("start", "stdin", "size", "call_request", "call_end")
    START_FIELD_NUMBER: _ClassVar[int]
    STDIN_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    CALL_REQUEST_FIELD_NUMBER: _ClassVar[int]
    CALL_END_FIELD_NUMBER: _ClassVar[int]
    start: DebugStart
    stdin: bytes
    size: WindowSize
    call_request: bytes
    call_end: _empty_pb2.Empty
    def __init__(self, start: _Optional[_Union[DebugStart, _Mapping]] = ..., stdin: _Optional[bytes] = ..., size: _Optional[_Union[WindowSize, _Mapping]] = ..., call_request: _Optional[bytes] = ..., call_end: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ...) -> None: ...

class DebugStart(_message.Message):
    __slots__ = ("task", "run", "rank", "stats", "history", "save", "exec", "worker", "port", "ssh", "upload", "download", "link", "call", "actor", "relay", "reader")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    EXEC_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    SSH_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_FIELD_NUMBER: _ClassVar[int]
    DOWNLOAD_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    rank: int
    stats: _empty_pb2.Empty
    history: _empty_pb2.Empty
    save: _empty_pb2.Empty
    exec: ExecStart
    worker: _empty_pb2.Empty
    port: int
    ssh: _empty_pb2.Empty
    upload: UploadStart
    download: str
    link: LinkStart
    call: CallStart
    actor: str
    relay: str
    reader: str
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., rank: _Optional[int] = ..., stats: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ..., history: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ..., save: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ..., exec: _Optional[_Union[ExecStart, _Mapping]] = ..., worker: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ..., port: _Optional[int] = ..., ssh: _Optional[_Union[_empty_pb2.Empty, _Mapping]] = ..., upload: _Optional[_Union[UploadStart, _Mapping]] = ..., download: _Optional[str] = ..., link: _Optional[_Union[LinkStart, _Mapping]] = ..., call: _Optional[_Union[CallStart, _Mapping]] = ..., actor: _Optional[str] = ..., relay: _Optional[str] = ..., reader: _Optional[str] = ...) -> None: ...

class ExecStart(_message.Message):
    __slots__ = ("command", "terminal", "term")
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    TERMINAL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    command: _containers.RepeatedScalarFieldContainer[str]
    terminal: WindowSize
    term: str
    def __init__(self, command: _Optional[_Iterable[str]] = ..., terminal: _Optional[_Union[WindowSize, _Mapping]] = ..., term: _Optional[str] = ...) -> None: ...

class UploadStart(_message.Message):
    __slots__ = ("target", "name", "size_bytes")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    target: str
    name: str
    size_bytes: int
    def __init__(self, target: _Optional[str] = ..., name: _Optional[str] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class WindowSize(_message.Message):
    __slots__ = ("rows", "columns")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    columns: int
    def __init__(self, rows: _Optional[int] = ..., columns: _Optional[int] = ...) -> None: ...

class DebugResponse(_message.Message):
    __slots__ = ("stdout", "stderr", "exit_code", "stats", "connected", "save", "call_response", "history")
    STDOUT_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    CALL_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    stdout: bytes
    stderr: bytes
    exit_code: int
    stats: RankStats
    connected: bool
    save: SaveStatus
    call_response: bytes
    history: _containers.RepeatedCompositeFieldContainer[RankStats]
    def __init__(self, stdout: _Optional[bytes] = ..., stderr: _Optional[bytes] = ..., exit_code: _Optional[int] = ..., stats: _Optional[_Union[RankStats, _Mapping]] = ..., connected: _Optional[bool] = ..., save: _Optional[_Union[SaveStatus, _Mapping]] = ..., call_response: _Optional[bytes] = ..., history: _Optional[_Iterable[_Union[RankStats, _Mapping]]] = ...) -> None: ...

class SaveStatus(_message.Message):
    __slots__ = ("delay_ms", "step", "is_committed", "is_failing")
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    IS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    IS_FAILING_FIELD_NUMBER: _ClassVar[int]
    delay_ms: int
    step: int
    is_committed: bool
    is_failing: bool
    def __init__(self, delay_ms: _Optional[int] = ..., step: _Optional[int] = ..., is_committed: _Optional[bool] = ..., is_failing: _Optional[bool] = ...) -> None: ...

class RankStats(_message.Message):
    __slots__ = ("rank", "node", "cpu_millis", "cpu_limit_millis", "memory_bytes", "memory_limit_bytes", "disk_bytes", "pids", "output_age_ms", "devices", "measured_ms", "oom_kills", "last_use", "idle_ms", "error")
    RANK_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    CPU_LIMIT_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_LIMIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    PIDS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    MEASURED_MS_FIELD_NUMBER: _ClassVar[int]
    OOM_KILLS_FIELD_NUMBER: _ClassVar[int]
    LAST_USE_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    rank: int
    node: str
    cpu_millis: int
    cpu_limit_millis: int
    memory_bytes: int
    memory_limit_bytes: int
    disk_bytes: int
    pids: int
    output_age_ms: int
    devices: _containers.RepeatedCompositeFieldContainer[DeviceStats]
    measured_ms: int
    oom_kills: int
    last_use: UseKind
    idle_ms: int
    error: str
    def __init__(self, rank: _Optional[int] = ..., node: _Optional[str] = ..., cpu_millis: _Optional[int] = ..., cpu_limit_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., memory_limit_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., pids: _Optional[int] = ..., output_age_ms: _Optional[int] = ..., devices: _Optional[_Iterable[_Union[DeviceStats, _Mapping]]] = ..., measured_ms: _Optional[int] = ..., oom_kills: _Optional[int] = ..., last_use: _Optional[_Union[UseKind, str]] = ..., idle_ms: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class DeviceStats(_message.Message):
    __slots__ = ("index", "model", "utilization_percent", "memory_bytes", "memory_total_bytes", "temperature_c", "power_mw", "error")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    UTILIZATION_PERCENT_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    TEMPERATURE_C_FIELD_NUMBER: _ClassVar[int]
    POWER_MW_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    index: int
    model: str
    utilization_percent: int
    memory_bytes: int
    memory_total_bytes: int
    temperature_c: int
    power_mw: int
    error: str
    def __init__(self, index: _Optional[int] = ..., model: _Optional[str] = ..., utilization_percent: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., memory_total_bytes: _Optional[int] = ..., temperature_c: _Optional[int] = ..., power_mw: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class LinkStart(_message.Message):
    __slots__ = ("source", "port")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    source: LinkSource
    port: int
    def __init__(self, source: _Optional[_Union[LinkSource, _Mapping]] = ..., port: _Optional[int] = ...) -> None: ...

class CallStart(_message.Message):
    __slots__ = ("source", "method", "gateway")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    GATEWAY_FIELD_NUMBER: _ClassVar[int]
    source: LinkSource
    method: str
    gateway: bytes
    def __init__(self, source: _Optional[_Union[LinkSource, _Mapping]] = ..., method: _Optional[str] = ..., gateway: _Optional[bytes] = ...) -> None: ...

class LinkSource(_message.Message):
    __slots__ = ("task", "run")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ...) -> None: ...

class GetLinkRouteRequest(_message.Message):
    __slots__ = ("source", "task", "port")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    source: LinkSource
    task: str
    port: int
    def __init__(self, source: _Optional[_Union[LinkSource, _Mapping]] = ..., task: _Optional[str] = ..., port: _Optional[int] = ...) -> None: ...

class LinkRoute(_message.Message):
    __slots__ = ("region", "run", "jurisdiction", "access", "relay", "relay_refusal")
    REGION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    ACCESS_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    RELAY_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    region: str
    run: int
    jurisdiction: str
    access: _gateway_pb2.GatewayAccess
    relay: str
    relay_refusal: str
    def __init__(self, region: _Optional[str] = ..., run: _Optional[int] = ..., jurisdiction: _Optional[str] = ..., access: _Optional[_Union[_gateway_pb2.GatewayAccess, _Mapping]] = ..., relay: _Optional[str] = ..., relay_refusal: _Optional[str] = ...) -> None: ...

class DialBack(_message.Message):
    __slots__ = ("tunnel", "cancel")
    TUNNEL_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    tunnel: int
    cancel: bool
    def __init__(self, tunnel: _Optional[int] = ..., cancel: _Optional[bool] = ...) -> None: ...

class DialBackRequest(_message.Message):
    __slots__ = ("tunnel", "response", "error")
    TUNNEL_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    tunnel: int
    response: DebugResponse
    error: _status_pb2.Status
    def __init__(self, tunnel: _Optional[int] = ..., response: _Optional[_Union[DebugResponse, _Mapping]] = ..., error: _Optional[_Union[_status_pb2.Status, _Mapping]] = ...) -> None: ...
