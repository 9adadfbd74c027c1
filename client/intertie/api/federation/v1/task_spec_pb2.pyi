import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.type import money_pb2 as _money_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KIND_UNSPECIFIED: _ClassVar[Kind]
    KIND_GENERIC: _ClassVar[Kind]
    KIND_TRAINING: _ClassVar[Kind]
    KIND_FINE_TUNING: _ClassVar[Kind]
    KIND_BATCH_INFERENCE: _ClassVar[Kind]
    KIND_SERVICE: _ClassVar[Kind]
    KIND_WORKSPACE: _ClassVar[Kind]

class Priority(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PRIORITY_UNSPECIFIED: _ClassVar[Priority]
    PRIORITY_GUARANTEED: _ClassVar[Priority]
    PRIORITY_NORMAL: _ClassVar[Priority]
    PRIORITY_OPPORTUNISTIC: _ClassVar[Priority]

class Objective(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OBJECTIVE_UNSPECIFIED: _ClassVar[Objective]
    OBJECTIVE_SUCCESS: _ClassVar[Objective]
    OBJECTIVE_TIME: _ClassVar[Objective]
    OBJECTIVE_COST: _ClassVar[Objective]
    OBJECTIVE_CARBON: _ClassVar[Objective]
    OBJECTIVE_LATENCY: _ClassVar[Objective]

class Isolation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ISOLATION_UNSPECIFIED: _ClassVar[Isolation]
    ISOLATION_HW: _ClassVar[Isolation]
    ISOLATION_SOFT: _ClassVar[Isolation]
    ISOLATION_NONE: _ClassVar[Isolation]

class RunIf(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RUN_IF_UNSPECIFIED: _ClassVar[RunIf]
    RUN_IF_SUCCESS: _ClassVar[RunIf]
    RUN_IF_FAILURE: _ClassVar[RunIf]
    RUN_IF_ALWAYS: _ClassVar[RunIf]

class GangDirectories(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GANG_DIRECTORIES_UNSPECIFIED: _ClassVar[GangDirectories]
    GANG_DIRECTORIES_EXACT: _ClassVar[GangDirectories]
    GANG_DIRECTORIES_MERGED: _ClassVar[GangDirectories]

class IfUnavailable(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    IF_UNAVAILABLE_UNSPECIFIED: _ClassVar[IfUnavailable]
    IF_UNAVAILABLE_WAIT: _ClassVar[IfUnavailable]
    IF_UNAVAILABLE_RESTART: _ClassVar[IfUnavailable]

class RestoreScope(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RESTORE_SCOPE_UNSPECIFIED: _ClassVar[RestoreScope]
    RESTORE_SCOPE_ALL: _ClassVar[RestoreScope]
    RESTORE_SCOPE_OWN: _ClassVar[RestoreScope]

class ServiceProtocol(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SERVICE_PROTOCOL_UNSPECIFIED: _ClassVar[ServiceProtocol]
    SERVICE_PROTOCOL_HTTP: _ClassVar[ServiceProtocol]
    SERVICE_PROTOCOL_GRPC: _ClassVar[ServiceProtocol]

class ServiceAffinity(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SERVICE_AFFINITY_UNSPECIFIED: _ClassVar[ServiceAffinity]
    SERVICE_AFFINITY_NONE: _ClassVar[ServiceAffinity]
    SERVICE_AFFINITY_PROMPT: _ClassVar[ServiceAffinity]
KIND_UNSPECIFIED: Kind
KIND_GENERIC: Kind
KIND_TRAINING: Kind
KIND_FINE_TUNING: Kind
KIND_BATCH_INFERENCE: Kind
KIND_SERVICE: Kind
KIND_WORKSPACE: Kind
PRIORITY_UNSPECIFIED: Priority
PRIORITY_GUARANTEED: Priority
PRIORITY_NORMAL: Priority
PRIORITY_OPPORTUNISTIC: Priority
OBJECTIVE_UNSPECIFIED: Objective
OBJECTIVE_SUCCESS: Objective
OBJECTIVE_TIME: Objective
OBJECTIVE_COST: Objective
OBJECTIVE_CARBON: Objective
OBJECTIVE_LATENCY: Objective
ISOLATION_UNSPECIFIED: Isolation
ISOLATION_HW: Isolation
ISOLATION_SOFT: Isolation
ISOLATION_NONE: Isolation
RUN_IF_UNSPECIFIED: RunIf
RUN_IF_SUCCESS: RunIf
RUN_IF_FAILURE: RunIf
RUN_IF_ALWAYS: RunIf
GANG_DIRECTORIES_UNSPECIFIED: GangDirectories
GANG_DIRECTORIES_EXACT: GangDirectories
GANG_DIRECTORIES_MERGED: GangDirectories
IF_UNAVAILABLE_UNSPECIFIED: IfUnavailable
IF_UNAVAILABLE_WAIT: IfUnavailable
IF_UNAVAILABLE_RESTART: IfUnavailable
RESTORE_SCOPE_UNSPECIFIED: RestoreScope
RESTORE_SCOPE_ALL: RestoreScope
RESTORE_SCOPE_OWN: RestoreScope
SERVICE_PROTOCOL_UNSPECIFIED: ServiceProtocol
SERVICE_PROTOCOL_HTTP: ServiceProtocol
SERVICE_PROTOCOL_GRPC: ServiceProtocol
SERVICE_AFFINITY_UNSPECIFIED: ServiceAffinity
SERVICE_AFFINITY_NONE: ServiceAffinity
SERVICE_AFFINITY_PROMPT: ServiceAffinity

class ScheduleSpec(_message.Message):
    __slots__ = ("cron", "time_zone", "paused")
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    cron: str
    time_zone: str
    paused: bool
    def __init__(self, cron: _Optional[str] = ..., time_zone: _Optional[str] = ..., paused: _Optional[bool] = ...) -> None: ...

class TaskSpec(_message.Message):
    __slots__ = ("name", "project", "labels", "annotations", "array", "indexes", "matrix", "max_parallel", "depends_on", "run_if", "start_at", "schedule", "allow_failed_members", "connect", "kind", "run", "resources", "gang", "requires", "placement", "latency", "data", "model_weights", "checkpoint", "outputs", "residency", "tolerance", "objective", "budget", "estimate", "priority", "resume_from", "accept_writers", "allow_submit", "submit_limit", "payload", "service", "workspace")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class AnnotationsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    ANNOTATIONS_FIELD_NUMBER: _ClassVar[int]
    ARRAY_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    MATRIX_FIELD_NUMBER: _ClassVar[int]
    MAX_PARALLEL_FIELD_NUMBER: _ClassVar[int]
    DEPENDS_ON_FIELD_NUMBER: _ClassVar[int]
    RUN_IF_FIELD_NUMBER: _ClassVar[int]
    START_AT_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_FAILED_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CONNECT_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    GANG_FIELD_NUMBER: _ClassVar[int]
    REQUIRES_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    LATENCY_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    MODEL_WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    TOLERANCE_FIELD_NUMBER: _ClassVar[int]
    OBJECTIVE_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    ESTIMATE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    RESUME_FROM_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_WRITERS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SUBMIT_FIELD_NUMBER: _ClassVar[int]
    SUBMIT_LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    WORKSPACE_FIELD_NUMBER: _ClassVar[int]
    name: str
    project: str
    labels: _containers.ScalarMap[str, str]
    annotations: _containers.ScalarMap[str, str]
    array: int
    indexes: str
    matrix: _containers.RepeatedCompositeFieldContainer[Parameter]
    max_parallel: int
    depends_on: _containers.RepeatedScalarFieldContainer[str]
    run_if: RunIf
    start_at: str
    schedule: ScheduleSpec
    allow_failed_members: bool
    connect: _containers.RepeatedCompositeFieldContainer[Link]
    kind: Kind
    run: RunSpec
    resources: Resources
    gang: Gang
    requires: _containers.RepeatedScalarFieldContainer[str]
    placement: Placement
    latency: Latency
    data: _containers.RepeatedCompositeFieldContainer[DataItem]
    model_weights: _containers.RepeatedCompositeFieldContainer[DataItem]
    checkpoint: CheckpointSpec
    outputs: _containers.RepeatedCompositeFieldContainer[OutputSpec]
    residency: Residency
    tolerance: Tolerance
    objective: Objective
    budget: Budget
    estimate: Estimate
    priority: Priority
    resume_from: str
    accept_writers: _containers.RepeatedScalarFieldContainer[str]
    allow_submit: bool
    submit_limit: _money_pb2.Money
    payload: PayloadRef
    service: ServiceSpec
    workspace: WorkspaceSpec
    def __init__(self, name: _Optional[str] = ..., project: _Optional[str] = ..., labels: _Optional[_Mapping[str, str]] = ..., annotations: _Optional[_Mapping[str, str]] = ..., array: _Optional[int] = ..., indexes: _Optional[str] = ..., matrix: _Optional[_Iterable[_Union[Parameter, _Mapping]]] = ..., max_parallel: _Optional[int] = ..., depends_on: _Optional[_Iterable[str]] = ..., run_if: _Optional[_Union[RunIf, str]] = ..., start_at: _Optional[str] = ..., schedule: _Optional[_Union[ScheduleSpec, _Mapping]] = ..., allow_failed_members: _Optional[bool] = ..., connect: _Optional[_Iterable[_Union[Link, _Mapping]]] = ..., kind: _Optional[_Union[Kind, str]] = ..., run: _Optional[_Union[RunSpec, _Mapping]] = ..., resources: _Optional[_Union[Resources, _Mapping]] = ..., gang: _Optional[_Union[Gang, _Mapping]] = ..., requires: _Optional[_Iterable[str]] = ..., placement: _Optional[_Union[Placement, _Mapping]] = ..., latency: _Optional[_Union[Latency, _Mapping]] = ..., data: _Optional[_Iterable[_Union[DataItem, _Mapping]]] = ..., model_weights: _Optional[_Iterable[_Union[DataItem, _Mapping]]] = ..., checkpoint: _Optional[_Union[CheckpointSpec, _Mapping]] = ..., outputs: _Optional[_Iterable[_Union[OutputSpec, _Mapping]]] = ..., residency: _Optional[_Union[Residency, _Mapping]] = ..., tolerance: _Optional[_Union[Tolerance, _Mapping]] = ..., objective: _Optional[_Union[Objective, str]] = ..., budget: _Optional[_Union[Budget, _Mapping]] = ..., estimate: _Optional[_Union[Estimate, _Mapping]] = ..., priority: _Optional[_Union[Priority, str]] = ..., resume_from: _Optional[str] = ..., accept_writers: _Optional[_Iterable[str]] = ..., allow_submit: _Optional[bool] = ..., submit_limit: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., payload: _Optional[_Union[PayloadRef, _Mapping]] = ..., service: _Optional[_Union[ServiceSpec, _Mapping]] = ..., workspace: _Optional[_Union[WorkspaceSpec, _Mapping]] = ...) -> None: ...

class Parameter(_message.Message):
    __slots__ = ("name", "values")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    name: str
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., values: _Optional[_Iterable[str]] = ...) -> None: ...

class RunSpec(_message.Message):
    __slots__ = ("command", "shell", "image", "entrypoint", "image_pull_secret", "python", "build", "setup", "variants", "workdir", "cwd", "user", "caches", "files", "env", "public_env", "secrets", "secret_scope", "network", "timeout")
    class EnvEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    SHELL_FIELD_NUMBER: _ClassVar[int]
    IMAGE_FIELD_NUMBER: _ClassVar[int]
    ENTRYPOINT_FIELD_NUMBER: _ClassVar[int]
    IMAGE_PULL_SECRET_FIELD_NUMBER: _ClassVar[int]
    PYTHON_FIELD_NUMBER: _ClassVar[int]
    BUILD_FIELD_NUMBER: _ClassVar[int]
    SETUP_FIELD_NUMBER: _ClassVar[int]
    VARIANTS_FIELD_NUMBER: _ClassVar[int]
    WORKDIR_FIELD_NUMBER: _ClassVar[int]
    CWD_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CACHES_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    ENV_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_ENV_FIELD_NUMBER: _ClassVar[int]
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    SECRET_SCOPE_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    command: _containers.RepeatedScalarFieldContainer[str]
    shell: bool
    image: str
    entrypoint: _containers.RepeatedScalarFieldContainer[str]
    image_pull_secret: str
    python: PythonSpec
    build: BuildSpec
    setup: str
    variants: _containers.RepeatedCompositeFieldContainer[Variant]
    workdir: str
    cwd: str
    user: str
    caches: _containers.RepeatedScalarFieldContainer[str]
    files: _containers.RepeatedCompositeFieldContainer[FileRef]
    env: _containers.ScalarMap[str, str]
    public_env: _containers.RepeatedScalarFieldContainer[str]
    secrets: _containers.RepeatedScalarFieldContainer[str]
    secret_scope: str
    network: str
    timeout: _duration_pb2.Duration
    def __init__(self, command: _Optional[_Iterable[str]] = ..., shell: _Optional[bool] = ..., image: _Optional[str] = ..., entrypoint: _Optional[_Iterable[str]] = ..., image_pull_secret: _Optional[str] = ..., python: _Optional[_Union[PythonSpec, _Mapping]] = ..., build: _Optional[_Union[BuildSpec, _Mapping]] = ..., setup: _Optional[str] = ..., variants: _Optional[_Iterable[_Union[Variant, _Mapping]]] = ..., workdir: _Optional[str] = ..., cwd: _Optional[str] = ..., user: _Optional[str] = ..., caches: _Optional[_Iterable[str]] = ..., files: _Optional[_Iterable[_Union[FileRef, _Mapping]]] = ..., env: _Optional[_Mapping[str, str]] = ..., public_env: _Optional[_Iterable[str]] = ..., secrets: _Optional[_Iterable[str]] = ..., secret_scope: _Optional[str] = ..., network: _Optional[str] = ..., timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class PythonSpec(_message.Message):
    __slots__ = ("requirements", "file", "version", "extras", "groups", "cache_key")
    REQUIREMENTS_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    EXTRAS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    CACHE_KEY_FIELD_NUMBER: _ClassVar[int]
    requirements: _containers.RepeatedScalarFieldContainer[str]
    file: str
    version: str
    extras: _containers.RepeatedScalarFieldContainer[str]
    groups: _containers.RepeatedScalarFieldContainer[str]
    cache_key: str
    def __init__(self, requirements: _Optional[_Iterable[str]] = ..., file: _Optional[str] = ..., version: _Optional[str] = ..., extras: _Optional[_Iterable[str]] = ..., groups: _Optional[_Iterable[str]] = ..., cache_key: _Optional[str] = ...) -> None: ...

class BuildSpec(_message.Message):
    __slots__ = ("script", "files", "cache_key")
    SCRIPT_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    CACHE_KEY_FIELD_NUMBER: _ClassVar[int]
    script: str
    files: _containers.RepeatedScalarFieldContainer[str]
    cache_key: str
    def __init__(self, script: _Optional[str] = ..., files: _Optional[_Iterable[str]] = ..., cache_key: _Optional[str] = ...) -> None: ...

class FileRef(_message.Message):
    __slots__ = ("path", "sha256", "size_bytes", "mode", "mtime_ns", "directory", "symlink", "hardlink")
    PATH_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    MTIME_NS_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    SYMLINK_FIELD_NUMBER: _ClassVar[int]
    HARDLINK_FIELD_NUMBER: _ClassVar[int]
    path: str
    sha256: str
    size_bytes: int
    mode: int
    mtime_ns: int
    directory: bool
    symlink: str
    hardlink: str
    def __init__(self, path: _Optional[str] = ..., sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., mode: _Optional[int] = ..., mtime_ns: _Optional[int] = ..., directory: _Optional[bool] = ..., symlink: _Optional[str] = ..., hardlink: _Optional[str] = ...) -> None: ...

class Variant(_message.Message):
    __slots__ = ("when", "command", "image", "resources", "name", "python", "build", "setup", "env", "gang", "speed_millis")
    class EnvEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    WHEN_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    IMAGE_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PYTHON_FIELD_NUMBER: _ClassVar[int]
    BUILD_FIELD_NUMBER: _ClassVar[int]
    SETUP_FIELD_NUMBER: _ClassVar[int]
    ENV_FIELD_NUMBER: _ClassVar[int]
    GANG_FIELD_NUMBER: _ClassVar[int]
    SPEED_MILLIS_FIELD_NUMBER: _ClassVar[int]
    when: VariantCondition
    command: _containers.RepeatedScalarFieldContainer[str]
    image: str
    resources: Resources
    name: str
    python: PythonSpec
    build: BuildSpec
    setup: str
    env: _containers.ScalarMap[str, str]
    gang: Gang
    speed_millis: int
    def __init__(self, when: _Optional[_Union[VariantCondition, _Mapping]] = ..., command: _Optional[_Iterable[str]] = ..., image: _Optional[str] = ..., resources: _Optional[_Union[Resources, _Mapping]] = ..., name: _Optional[str] = ..., python: _Optional[_Union[PythonSpec, _Mapping]] = ..., build: _Optional[_Union[BuildSpec, _Mapping]] = ..., setup: _Optional[str] = ..., env: _Optional[_Mapping[str, str]] = ..., gang: _Optional[_Union[Gang, _Mapping]] = ..., speed_millis: _Optional[int] = ...) -> None: ...

class VariantCondition(_message.Message):
    __slots__ = ("vendor", "architecture", "software", "requires")
    VENDOR_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    REQUIRES_FIELD_NUMBER: _ClassVar[int]
    vendor: _containers.RepeatedScalarFieldContainer[str]
    architecture: _containers.RepeatedScalarFieldContainer[str]
    software: _containers.RepeatedScalarFieldContainer[str]
    requires: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, vendor: _Optional[_Iterable[str]] = ..., architecture: _Optional[_Iterable[str]] = ..., software: _Optional[_Iterable[str]] = ..., requires: _Optional[_Iterable[str]] = ...) -> None: ...

class Resources(_message.Message):
    __slots__ = ("cpu_millis", "memory_bytes", "disk_bytes", "shm_bytes", "architecture", "accelerators")
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHM_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    ACCELERATORS_FIELD_NUMBER: _ClassVar[int]
    cpu_millis: int
    memory_bytes: int
    disk_bytes: int
    shm_bytes: int
    architecture: _containers.RepeatedScalarFieldContainer[str]
    accelerators: Accelerators
    def __init__(self, cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., shm_bytes: _Optional[int] = ..., architecture: _Optional[_Iterable[str]] = ..., accelerators: _Optional[_Union[Accelerators, _Mapping]] = ...) -> None: ...

class Accelerators(_message.Message):
    __slots__ = ("count", "memory_bytes", "model", "vendor", "fraction_millis", "isolation", "min_bandwidth", "min_tflops", "min_memory_bandwidth", "runtime")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    VENDOR_FIELD_NUMBER: _ClassVar[int]
    FRACTION_MILLIS_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    MIN_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    MIN_TFLOPS_FIELD_NUMBER: _ClassVar[int]
    MIN_MEMORY_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    RUNTIME_FIELD_NUMBER: _ClassVar[int]
    count: int
    memory_bytes: int
    model: _containers.RepeatedScalarFieldContainer[str]
    vendor: _containers.RepeatedScalarFieldContainer[str]
    fraction_millis: int
    isolation: Isolation
    min_bandwidth: int
    min_tflops: int
    min_memory_bandwidth: int
    runtime: str
    def __init__(self, count: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., model: _Optional[_Iterable[str]] = ..., vendor: _Optional[_Iterable[str]] = ..., fraction_millis: _Optional[int] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., min_bandwidth: _Optional[int] = ..., min_tflops: _Optional[int] = ..., min_memory_bandwidth: _Optional[int] = ..., runtime: _Optional[str] = ...) -> None: ...

class Gang(_message.Message):
    __slots__ = ("nodes", "topology", "rdma", "end_with_rank0", "independent", "shared", "directories")
    NODES_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    RDMA_FIELD_NUMBER: _ClassVar[int]
    END_WITH_RANK0_FIELD_NUMBER: _ClassVar[int]
    INDEPENDENT_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    nodes: int
    topology: Topology
    rdma: bool
    end_with_rank0: bool
    independent: bool
    shared: StringList
    directories: GangDirectories
    def __init__(self, nodes: _Optional[int] = ..., topology: _Optional[_Union[Topology, _Mapping]] = ..., rdma: _Optional[bool] = ..., end_with_rank0: _Optional[bool] = ..., independent: _Optional[bool] = ..., shared: _Optional[_Union[StringList, _Mapping]] = ..., directories: _Optional[_Union[GangDirectories, str]] = ...) -> None: ...

class StringList(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, values: _Optional[_Iterable[str]] = ...) -> None: ...

class Topology(_message.Message):
    __slots__ = ("required", "preferred")
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_FIELD_NUMBER: _ClassVar[int]
    required: str
    preferred: str
    def __init__(self, required: _Optional[str] = ..., preferred: _Optional[str] = ...) -> None: ...

class Placement(_message.Message):
    __slots__ = ("only", "never", "prefer", "spill_after", "spread", "only_nodes", "never_nodes")
    ONLY_FIELD_NUMBER: _ClassVar[int]
    NEVER_FIELD_NUMBER: _ClassVar[int]
    PREFER_FIELD_NUMBER: _ClassVar[int]
    SPILL_AFTER_FIELD_NUMBER: _ClassVar[int]
    SPREAD_FIELD_NUMBER: _ClassVar[int]
    ONLY_NODES_FIELD_NUMBER: _ClassVar[int]
    NEVER_NODES_FIELD_NUMBER: _ClassVar[int]
    only: _containers.RepeatedScalarFieldContainer[str]
    never: _containers.RepeatedScalarFieldContainer[str]
    prefer: _containers.RepeatedScalarFieldContainer[str]
    spill_after: _duration_pb2.Duration
    spread: bool
    only_nodes: _containers.RepeatedScalarFieldContainer[str]
    never_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, only: _Optional[_Iterable[str]] = ..., never: _Optional[_Iterable[str]] = ..., prefer: _Optional[_Iterable[str]] = ..., spill_after: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., spread: _Optional[bool] = ..., only_nodes: _Optional[_Iterable[str]] = ..., never_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class Link(_message.Message):
    __slots__ = ("task", "port", "local_port", "max_rtt", "keep_running")
    TASK_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    LOCAL_PORT_FIELD_NUMBER: _ClassVar[int]
    MAX_RTT_FIELD_NUMBER: _ClassVar[int]
    KEEP_RUNNING_FIELD_NUMBER: _ClassVar[int]
    task: str
    port: int
    local_port: int
    max_rtt: _duration_pb2.Duration
    keep_running: bool
    def __init__(self, task: _Optional[str] = ..., port: _Optional[int] = ..., local_port: _Optional[int] = ..., max_rtt: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., keep_running: _Optional[bool] = ...) -> None: ...

class Latency(_message.Message):
    __slots__ = ("origin", "max_rtt", "allow_estimated", "measured")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    MAX_RTT_FIELD_NUMBER: _ClassVar[int]
    ALLOW_ESTIMATED_FIELD_NUMBER: _ClassVar[int]
    MEASURED_FIELD_NUMBER: _ClassVar[int]
    origin: str
    max_rtt: _duration_pb2.Duration
    allow_estimated: bool
    measured: _containers.RepeatedCompositeFieldContainer[MeasuredRtt]
    def __init__(self, origin: _Optional[str] = ..., max_rtt: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., allow_estimated: _Optional[bool] = ..., measured: _Optional[_Iterable[_Union[MeasuredRtt, _Mapping]]] = ...) -> None: ...

class MeasuredRtt(_message.Message):
    __slots__ = ("region", "p95")
    REGION_FIELD_NUMBER: _ClassVar[int]
    P95_FIELD_NUMBER: _ClassVar[int]
    region: str
    p95: _duration_pb2.Duration
    def __init__(self, region: _Optional[str] = ..., p95: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class DataItem(_message.Message):
    __slots__ = ("name", "uri", "size_bytes", "at", "data_class", "mode", "path")
    NAME_FIELD_NUMBER: _ClassVar[int]
    URI_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    DATA_CLASS_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    name: str
    uri: str
    size_bytes: int
    at: _containers.RepeatedScalarFieldContainer[str]
    data_class: str
    mode: str
    path: str
    def __init__(self, name: _Optional[str] = ..., uri: _Optional[str] = ..., size_bytes: _Optional[int] = ..., at: _Optional[_Iterable[str]] = ..., data_class: _Optional[str] = ..., mode: _Optional[str] = ..., path: _Optional[str] = ...) -> None: ...

class CheckpointSpec(_message.Message):
    __slots__ = ("uri", "interval", "write_time", "size_bytes", "settle", "portable", "if_unavailable", "copies", "restore", "shards", "ignore", "max_requeues", "always_restore")
    URI_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_FIELD_NUMBER: _ClassVar[int]
    WRITE_TIME_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SETTLE_FIELD_NUMBER: _ClassVar[int]
    PORTABLE_FIELD_NUMBER: _ClassVar[int]
    IF_UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    IGNORE_FIELD_NUMBER: _ClassVar[int]
    MAX_REQUEUES_FIELD_NUMBER: _ClassVar[int]
    ALWAYS_RESTORE_FIELD_NUMBER: _ClassVar[int]
    uri: str
    interval: _duration_pb2.Duration
    write_time: _duration_pb2.Duration
    size_bytes: int
    settle: _duration_pb2.Duration
    portable: bool
    if_unavailable: IfUnavailable
    copies: int
    restore: RestoreScope
    shards: _containers.RepeatedScalarFieldContainer[str]
    ignore: _containers.RepeatedScalarFieldContainer[str]
    max_requeues: int
    always_restore: bool
    def __init__(self, uri: _Optional[str] = ..., interval: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., write_time: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., size_bytes: _Optional[int] = ..., settle: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., portable: _Optional[bool] = ..., if_unavailable: _Optional[_Union[IfUnavailable, str]] = ..., copies: _Optional[int] = ..., restore: _Optional[_Union[RestoreScope, str]] = ..., shards: _Optional[_Iterable[str]] = ..., ignore: _Optional[_Iterable[str]] = ..., max_requeues: _Optional[int] = ..., always_restore: _Optional[bool] = ...) -> None: ...

class OutputSpec(_message.Message):
    __slots__ = ("path", "uri")
    PATH_FIELD_NUMBER: _ClassVar[int]
    URI_FIELD_NUMBER: _ClassVar[int]
    path: str
    uri: str
    def __init__(self, path: _Optional[str] = ..., uri: _Optional[str] = ...) -> None: ...

class Residency(_message.Message):
    __slots__ = ("within", "not_within", "data_class", "transfer_basis", "allow_relay")
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    NOT_WITHIN_FIELD_NUMBER: _ClassVar[int]
    DATA_CLASS_FIELD_NUMBER: _ClassVar[int]
    TRANSFER_BASIS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_RELAY_FIELD_NUMBER: _ClassVar[int]
    within: _containers.RepeatedScalarFieldContainer[str]
    not_within: _containers.RepeatedScalarFieldContainer[str]
    data_class: str
    transfer_basis: TransferBasis
    allow_relay: bool
    def __init__(self, within: _Optional[_Iterable[str]] = ..., not_within: _Optional[_Iterable[str]] = ..., data_class: _Optional[str] = ..., transfer_basis: _Optional[_Union[TransferBasis, _Mapping]] = ..., allow_relay: _Optional[bool] = ...) -> None: ...

class TransferBasis(_message.Message):
    __slots__ = ("basis", "reference", "expires")
    BASIS_FIELD_NUMBER: _ClassVar[int]
    REFERENCE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_FIELD_NUMBER: _ClassVar[int]
    basis: str
    reference: str
    expires: str
    def __init__(self, basis: _Optional[str] = ..., reference: _Optional[str] = ..., expires: _Optional[str] = ...) -> None: ...

class Tolerance(_message.Message):
    __slots__ = ("interruptible", "on_disconnect", "move_after", "max_attempts", "retry_on_exit_codes", "deadline", "hang_timeout", "max_memory", "reclaimable")
    INTERRUPTIBLE_FIELD_NUMBER: _ClassVar[int]
    ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    MOVE_AFTER_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_ON_EXIT_CODES_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_FIELD_NUMBER: _ClassVar[int]
    HANG_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    MAX_MEMORY_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_FIELD_NUMBER: _ClassVar[int]
    interruptible: bool
    on_disconnect: _states_pb2.OnDisconnect
    move_after: _duration_pb2.Duration
    max_attempts: int
    retry_on_exit_codes: _containers.RepeatedScalarFieldContainer[int]
    deadline: _duration_pb2.Duration
    hang_timeout: _duration_pb2.Duration
    max_memory: int
    reclaimable: bool
    def __init__(self, interruptible: _Optional[bool] = ..., on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ..., move_after: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., max_attempts: _Optional[int] = ..., retry_on_exit_codes: _Optional[_Iterable[int]] = ..., deadline: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., hang_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., max_memory: _Optional[int] = ..., reclaimable: _Optional[bool] = ...) -> None: ...

class Budget(_message.Message):
    __slots__ = ("total", "per_hour")
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    PER_HOUR_FIELD_NUMBER: _ClassVar[int]
    total: _money_pb2.Money
    per_hour: _money_pb2.Money
    def __init__(self, total: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., per_hour: _Optional[_Union[_money_pb2.Money, _Mapping]] = ...) -> None: ...

class Estimate(_message.Message):
    __slots__ = ("duration", "on")
    DURATION_FIELD_NUMBER: _ClassVar[int]
    ON_FIELD_NUMBER: _ClassVar[int]
    duration: _duration_pb2.Duration
    on: str
    def __init__(self, duration: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., on: _Optional[str] = ...) -> None: ...

class PayloadRef(_message.Message):
    __slots__ = ("sha256", "regions", "salt", "features")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    SALT_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    salt: str
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sha256: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ..., salt: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkspaceSpec(_message.Message):
    __slots__ = ("idle_timeout", "retention", "jupyter")
    IDLE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    JUPYTER_FIELD_NUMBER: _ClassVar[int]
    idle_timeout: _duration_pb2.Duration
    retention: _duration_pb2.Duration
    jupyter: bool
    def __init__(self, idle_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., retention: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., jupyter: _Optional[bool] = ...) -> None: ...

class ServiceSpec(_message.Message):
    __slots__ = ("port", "protocol", "readiness", "replicas", "concurrency", "idempotent", "max_rtt", "queue_timeout", "request_timeout", "scale_down_after", "wait_cost", "models", "affinity", "public", "cors", "websockets", "all_paths")
    PORT_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    READINESS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENT_FIELD_NUMBER: _ClassVar[int]
    MAX_RTT_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    SCALE_DOWN_AFTER_FIELD_NUMBER: _ClassVar[int]
    WAIT_COST_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    AFFINITY_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_FIELD_NUMBER: _ClassVar[int]
    CORS_FIELD_NUMBER: _ClassVar[int]
    WEBSOCKETS_FIELD_NUMBER: _ClassVar[int]
    ALL_PATHS_FIELD_NUMBER: _ClassVar[int]
    port: int
    protocol: ServiceProtocol
    readiness: Readiness
    replicas: Replicas
    concurrency: int
    idempotent: bool
    max_rtt: _duration_pb2.Duration
    queue_timeout: _duration_pb2.Duration
    request_timeout: _duration_pb2.Duration
    scale_down_after: _duration_pb2.Duration
    wait_cost: int
    models: _containers.RepeatedScalarFieldContainer[str]
    affinity: ServiceAffinity
    public: bool
    cors: _containers.RepeatedScalarFieldContainer[str]
    websockets: int
    all_paths: bool
    def __init__(self, port: _Optional[int] = ..., protocol: _Optional[_Union[ServiceProtocol, str]] = ..., readiness: _Optional[_Union[Readiness, _Mapping]] = ..., replicas: _Optional[_Union[Replicas, _Mapping]] = ..., concurrency: _Optional[int] = ..., idempotent: _Optional[bool] = ..., max_rtt: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., queue_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., request_timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., scale_down_after: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., wait_cost: _Optional[int] = ..., models: _Optional[_Iterable[str]] = ..., affinity: _Optional[_Union[ServiceAffinity, str]] = ..., public: _Optional[bool] = ..., cors: _Optional[_Iterable[str]] = ..., websockets: _Optional[int] = ..., all_paths: _Optional[bool] = ...) -> None: ...

class Readiness(_message.Message):
    __slots__ = ("path", "timeout")
    PATH_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    path: str
    timeout: _duration_pb2.Duration
    def __init__(self, path: _Optional[str] = ..., timeout: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class Replicas(_message.Message):
    __slots__ = ("min", "max", "regions")
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    min: int
    max: int
    regions: _containers.RepeatedCompositeFieldContainer[RegionReplicas]
    def __init__(self, min: _Optional[int] = ..., max: _Optional[int] = ..., regions: _Optional[_Iterable[_Union[RegionReplicas, _Mapping]]] = ...) -> None: ...

class RegionReplicas(_message.Message):
    __slots__ = ("name", "min", "max")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MIN_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    name: str
    min: int
    max: int
    def __init__(self, name: _Optional[str] = ..., min: _Optional[int] = ..., max: _Optional[int] = ...) -> None: ...
