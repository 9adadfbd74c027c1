import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from intertie.api.federation.v1 import forecast_pb2 as _forecast_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Device(_message.Message):
    __slots__ = ("index", "uuid", "vendor", "model", "architecture", "compute_capability", "memory_bytes", "numa", "healthy", "link", "link_group", "link_bandwidth", "pcie_group", "partition", "parent", "exclusive", "unified_memory")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    UUID_FIELD_NUMBER: _ClassVar[int]
    VENDOR_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    COMPUTE_CAPABILITY_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    NUMA_FIELD_NUMBER: _ClassVar[int]
    HEALTHY_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    LINK_GROUP_FIELD_NUMBER: _ClassVar[int]
    LINK_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    PCIE_GROUP_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    EXCLUSIVE_FIELD_NUMBER: _ClassVar[int]
    UNIFIED_MEMORY_FIELD_NUMBER: _ClassVar[int]
    index: int
    uuid: str
    vendor: str
    model: str
    architecture: str
    compute_capability: int
    memory_bytes: int
    numa: int
    healthy: bool
    link: str
    link_group: int
    link_bandwidth: int
    pcie_group: int
    partition: int
    parent: str
    exclusive: bool
    unified_memory: bool
    def __init__(self, index: _Optional[int] = ..., uuid: _Optional[str] = ..., vendor: _Optional[str] = ..., model: _Optional[str] = ..., architecture: _Optional[str] = ..., compute_capability: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., numa: _Optional[int] = ..., healthy: _Optional[bool] = ..., link: _Optional[str] = ..., link_group: _Optional[int] = ..., link_bandwidth: _Optional[int] = ..., pcie_group: _Optional[int] = ..., partition: _Optional[int] = ..., parent: _Optional[str] = ..., exclusive: _Optional[bool] = ..., unified_memory: _Optional[bool] = ...) -> None: ...

class Location(_message.Message):
    __slots__ = ("block", "rack", "nvlink", "fabric")
    BLOCK_FIELD_NUMBER: _ClassVar[int]
    RACK_FIELD_NUMBER: _ClassVar[int]
    NVLINK_FIELD_NUMBER: _ClassVar[int]
    FABRIC_FIELD_NUMBER: _ClassVar[int]
    block: str
    rack: str
    nvlink: str
    fabric: str
    def __init__(self, block: _Optional[str] = ..., rack: _Optional[str] = ..., nvlink: _Optional[str] = ..., fabric: _Optional[str] = ...) -> None: ...

class NodesAt(_message.Message):
    __slots__ = ("location", "nodes")
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    location: Location
    nodes: int
    def __init__(self, location: _Optional[_Union[Location, _Mapping]] = ..., nodes: _Optional[int] = ...) -> None: ...

class Performance(_message.Message):
    __slots__ = ("model", "partition", "tflops", "memory_bandwidth", "source")
    MODEL_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    TFLOPS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    model: str
    partition: int
    tflops: float
    memory_bandwidth: float
    source: str
    def __init__(self, model: _Optional[str] = ..., partition: _Optional[int] = ..., tflops: _Optional[float] = ..., memory_bandwidth: _Optional[float] = ..., source: _Optional[str] = ...) -> None: ...

class NodeCapability(_message.Message):
    __slots__ = ("cpu_millis", "memory_bytes", "disk_bytes", "architecture", "devices", "software", "numa_nodes", "kernel", "hostname", "isolation", "sandbox_tags", "probe_details", "deployment", "location", "network_bandwidth", "storage_bandwidth", "performance", "problems", "features", "slots")
    class SoftwareEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class SandboxTagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ProbeDetailsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ProblemsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    NUMA_NODES_FIELD_NUMBER: _ClassVar[int]
    KERNEL_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    SANDBOX_TAGS_FIELD_NUMBER: _ClassVar[int]
    PROBE_DETAILS_FIELD_NUMBER: _ClassVar[int]
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    NETWORK_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    STORAGE_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    PERFORMANCE_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    cpu_millis: int
    memory_bytes: int
    disk_bytes: int
    architecture: str
    devices: _containers.RepeatedCompositeFieldContainer[Device]
    software: _containers.ScalarMap[str, str]
    numa_nodes: int
    kernel: str
    hostname: str
    isolation: str
    sandbox_tags: _containers.ScalarMap[str, str]
    probe_details: _containers.ScalarMap[str, str]
    deployment: str
    location: Location
    network_bandwidth: float
    storage_bandwidth: float
    performance: _containers.RepeatedCompositeFieldContainer[Performance]
    problems: _containers.ScalarMap[str, str]
    features: _containers.RepeatedScalarFieldContainer[str]
    slots: int
    def __init__(self, cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., architecture: _Optional[str] = ..., devices: _Optional[_Iterable[_Union[Device, _Mapping]]] = ..., software: _Optional[_Mapping[str, str]] = ..., numa_nodes: _Optional[int] = ..., kernel: _Optional[str] = ..., hostname: _Optional[str] = ..., isolation: _Optional[str] = ..., sandbox_tags: _Optional[_Mapping[str, str]] = ..., probe_details: _Optional[_Mapping[str, str]] = ..., deployment: _Optional[str] = ..., location: _Optional[_Union[Location, _Mapping]] = ..., network_bandwidth: _Optional[float] = ..., storage_bandwidth: _Optional[float] = ..., performance: _Optional[_Iterable[_Union[Performance, _Mapping]]] = ..., problems: _Optional[_Mapping[str, str]] = ..., features: _Optional[_Iterable[str]] = ..., slots: _Optional[int] = ...) -> None: ...

class ResourceRequest(_message.Message):
    __slots__ = ("cpu_millis", "memory_bytes", "disk_bytes", "devices", "device_memory_bytes", "device_models", "device_vendors", "architectures", "software", "requires", "nodes", "sharing", "fraction_millis", "link_bandwidth", "topology", "preferred_topology", "rdma", "native", "max_share", "only_nodes", "never_nodes", "features")
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MODELS_FIELD_NUMBER: _ClassVar[int]
    DEVICE_VENDORS_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURES_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    REQUIRES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SHARING_FIELD_NUMBER: _ClassVar[int]
    FRACTION_MILLIS_FIELD_NUMBER: _ClassVar[int]
    LINK_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_TOPOLOGY_FIELD_NUMBER: _ClassVar[int]
    RDMA_FIELD_NUMBER: _ClassVar[int]
    NATIVE_FIELD_NUMBER: _ClassVar[int]
    MAX_SHARE_FIELD_NUMBER: _ClassVar[int]
    ONLY_NODES_FIELD_NUMBER: _ClassVar[int]
    NEVER_NODES_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    cpu_millis: int
    memory_bytes: int
    disk_bytes: int
    devices: int
    device_memory_bytes: int
    device_models: _containers.RepeatedScalarFieldContainer[str]
    device_vendors: _containers.RepeatedScalarFieldContainer[str]
    architectures: _containers.RepeatedScalarFieldContainer[str]
    software: _containers.RepeatedScalarFieldContainer[str]
    requires: _containers.RepeatedScalarFieldContainer[str]
    nodes: int
    sharing: str
    fraction_millis: int
    link_bandwidth: int
    topology: str
    preferred_topology: str
    rdma: bool
    native: bool
    max_share: int
    only_nodes: _containers.RepeatedScalarFieldContainer[str]
    never_nodes: _containers.RepeatedScalarFieldContainer[str]
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., devices: _Optional[int] = ..., device_memory_bytes: _Optional[int] = ..., device_models: _Optional[_Iterable[str]] = ..., device_vendors: _Optional[_Iterable[str]] = ..., architectures: _Optional[_Iterable[str]] = ..., software: _Optional[_Iterable[str]] = ..., requires: _Optional[_Iterable[str]] = ..., nodes: _Optional[int] = ..., sharing: _Optional[str] = ..., fraction_millis: _Optional[int] = ..., link_bandwidth: _Optional[int] = ..., topology: _Optional[str] = ..., preferred_topology: _Optional[str] = ..., rdma: _Optional[bool] = ..., native: _Optional[bool] = ..., max_share: _Optional[int] = ..., only_nodes: _Optional[_Iterable[str]] = ..., never_nodes: _Optional[_Iterable[str]] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class NodeClass(_message.Message):
    __slots__ = ("architecture", "vendor", "model", "nodes", "max_cpu_millis", "max_memory_bytes", "max_disk_bytes", "max_devices", "device_memory_bytes", "free_cpu_millis", "free_memory_bytes", "free_disk_bytes", "free_blocks", "software", "tags", "declared", "partition", "max_linked", "link_bandwidth", "free_shares", "locations", "is_secondary", "saturated", "startable", "cpu_per_device", "memory_per_device", "disk_per_device", "features")
    class FreeBlocksEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    class SoftwareEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class FreeSharesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    VENDOR_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    MAX_CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MAX_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_DEVICES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    FREE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_BLOCKS_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    DECLARED_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    MAX_LINKED_FIELD_NUMBER: _ClassVar[int]
    LINK_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    FREE_SHARES_FIELD_NUMBER: _ClassVar[int]
    LOCATIONS_FIELD_NUMBER: _ClassVar[int]
    IS_SECONDARY_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    STARTABLE_FIELD_NUMBER: _ClassVar[int]
    CPU_PER_DEVICE_FIELD_NUMBER: _ClassVar[int]
    MEMORY_PER_DEVICE_FIELD_NUMBER: _ClassVar[int]
    DISK_PER_DEVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    architecture: str
    vendor: str
    model: str
    nodes: int
    max_cpu_millis: int
    max_memory_bytes: int
    max_disk_bytes: int
    max_devices: int
    device_memory_bytes: int
    free_cpu_millis: int
    free_memory_bytes: int
    free_disk_bytes: int
    free_blocks: _containers.ScalarMap[int, int]
    software: _containers.ScalarMap[str, str]
    tags: _containers.ScalarMap[str, str]
    declared: _containers.RepeatedScalarFieldContainer[str]
    partition: int
    max_linked: int
    link_bandwidth: int
    free_shares: _containers.ScalarMap[int, int]
    locations: _containers.RepeatedCompositeFieldContainer[NodesAt]
    is_secondary: bool
    saturated: int
    startable: int
    cpu_per_device: int
    memory_per_device: int
    disk_per_device: int
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, architecture: _Optional[str] = ..., vendor: _Optional[str] = ..., model: _Optional[str] = ..., nodes: _Optional[int] = ..., max_cpu_millis: _Optional[int] = ..., max_memory_bytes: _Optional[int] = ..., max_disk_bytes: _Optional[int] = ..., max_devices: _Optional[int] = ..., device_memory_bytes: _Optional[int] = ..., free_cpu_millis: _Optional[int] = ..., free_memory_bytes: _Optional[int] = ..., free_disk_bytes: _Optional[int] = ..., free_blocks: _Optional[_Mapping[int, int]] = ..., software: _Optional[_Mapping[str, str]] = ..., tags: _Optional[_Mapping[str, str]] = ..., declared: _Optional[_Iterable[str]] = ..., partition: _Optional[int] = ..., max_linked: _Optional[int] = ..., link_bandwidth: _Optional[int] = ..., free_shares: _Optional[_Mapping[int, int]] = ..., locations: _Optional[_Iterable[_Union[NodesAt, _Mapping]]] = ..., is_secondary: _Optional[bool] = ..., saturated: _Optional[int] = ..., startable: _Optional[int] = ..., cpu_per_device: _Optional[int] = ..., memory_per_device: _Optional[int] = ..., disk_per_device: _Optional[int] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class Summary(_message.Message):
    __slots__ = ("region", "incarnation", "revision", "jurisdiction", "classes", "queued", "running", "health", "accepting", "policy_sha256", "lending", "cached", "profile", "cpu_pressure", "device_pressure", "grid", "checkpoint_rates", "reservations_digest", "unavailable")
    class CachedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    REGION_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    CLASSES_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    ACCEPTING_FIELD_NUMBER: _ClassVar[int]
    POLICY_SHA256_FIELD_NUMBER: _ClassVar[int]
    LENDING_FIELD_NUMBER: _ClassVar[int]
    CACHED_FIELD_NUMBER: _ClassVar[int]
    PROFILE_FIELD_NUMBER: _ClassVar[int]
    CPU_PRESSURE_FIELD_NUMBER: _ClassVar[int]
    DEVICE_PRESSURE_FIELD_NUMBER: _ClassVar[int]
    GRID_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_RATES_FIELD_NUMBER: _ClassVar[int]
    RESERVATIONS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    region: str
    incarnation: str
    revision: int
    jurisdiction: str
    classes: _containers.RepeatedCompositeFieldContainer[NodeClass]
    queued: int
    running: int
    health: float
    accepting: bool
    policy_sha256: str
    lending: LendingTerms
    cached: _containers.ScalarMap[str, int]
    profile: str
    cpu_pressure: _forecast_pb2.Pressure
    device_pressure: _forecast_pb2.Pressure
    grid: GridData
    checkpoint_rates: CheckpointRates
    reservations_digest: int
    unavailable: _containers.RepeatedCompositeFieldContainer[UnavailableNodes]
    def __init__(self, region: _Optional[str] = ..., incarnation: _Optional[str] = ..., revision: _Optional[int] = ..., jurisdiction: _Optional[str] = ..., classes: _Optional[_Iterable[_Union[NodeClass, _Mapping]]] = ..., queued: _Optional[int] = ..., running: _Optional[int] = ..., health: _Optional[float] = ..., accepting: _Optional[bool] = ..., policy_sha256: _Optional[str] = ..., lending: _Optional[_Union[LendingTerms, _Mapping]] = ..., cached: _Optional[_Mapping[str, int]] = ..., profile: _Optional[str] = ..., cpu_pressure: _Optional[_Union[_forecast_pb2.Pressure, _Mapping]] = ..., device_pressure: _Optional[_Union[_forecast_pb2.Pressure, _Mapping]] = ..., grid: _Optional[_Union[GridData, _Mapping]] = ..., checkpoint_rates: _Optional[_Union[CheckpointRates, _Mapping]] = ..., reservations_digest: _Optional[int] = ..., unavailable: _Optional[_Iterable[_Union[UnavailableNodes, _Mapping]]] = ...) -> None: ...

class UnavailableNodes(_message.Message):
    __slots__ = ("reason", "classes")
    REASON_FIELD_NUMBER: _ClassVar[int]
    CLASSES_FIELD_NUMBER: _ClassVar[int]
    reason: str
    classes: _containers.RepeatedCompositeFieldContainer[NodeClass]
    def __init__(self, reason: _Optional[str] = ..., classes: _Optional[_Iterable[_Union[NodeClass, _Mapping]]] = ...) -> None: ...

class CheckpointRates(_message.Message):
    __slots__ = ("upload", "restore", "fetch")
    class FetchEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    UPLOAD_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    FETCH_FIELD_NUMBER: _ClassVar[int]
    upload: int
    restore: int
    fetch: _containers.ScalarMap[str, int]
    def __init__(self, upload: _Optional[int] = ..., restore: _Optional[int] = ..., fetch: _Optional[_Mapping[str, int]] = ...) -> None: ...

class GridData(_message.Message):
    __slots__ = ("points", "problem")
    POINTS_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    points: _containers.RepeatedCompositeFieldContainer[GridPoint]
    problem: str
    def __init__(self, points: _Optional[_Iterable[_Union[GridPoint, _Mapping]]] = ..., problem: _Optional[str] = ...) -> None: ...

class GridPoint(_message.Message):
    __slots__ = ("since_ms", "until_ms", "g_per_kwh", "pue")
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    G_PER_KWH_FIELD_NUMBER: _ClassVar[int]
    PUE_FIELD_NUMBER: _ClassVar[int]
    since_ms: int
    until_ms: int
    g_per_kwh: float
    pue: float
    def __init__(self, since_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., g_per_kwh: _Optional[float] = ..., pue: _Optional[float] = ...) -> None: ...

class LendingLimit(_message.Message):
    __slots__ = ("project", "cpu_millis", "memory_bytes", "devices")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    project: str
    cpu_millis: int
    memory_bytes: int
    devices: int
    def __init__(self, project: _Optional[str] = ..., cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., devices: _Optional[int] = ...) -> None: ...

class LendingTerms(_message.Message):
    __slots__ = ("open", "projects", "kinds", "data_classes", "models", "longest_run", "closes_in", "left_cpu_millis", "left_memory_bytes", "left_devices", "notice", "network", "forbids_exec", "left_share", "banned_users", "home_projects", "reclaims_for_home", "limits", "default_run", "longest_home_run", "booked_projects", "booked_users")
    OPEN_FIELD_NUMBER: _ClassVar[int]
    PROJECTS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    DATA_CLASSES_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    LONGEST_RUN_FIELD_NUMBER: _ClassVar[int]
    CLOSES_IN_FIELD_NUMBER: _ClassVar[int]
    LEFT_CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    LEFT_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    LEFT_DEVICES_FIELD_NUMBER: _ClassVar[int]
    NOTICE_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    FORBIDS_EXEC_FIELD_NUMBER: _ClassVar[int]
    LEFT_SHARE_FIELD_NUMBER: _ClassVar[int]
    BANNED_USERS_FIELD_NUMBER: _ClassVar[int]
    HOME_PROJECTS_FIELD_NUMBER: _ClassVar[int]
    RECLAIMS_FOR_HOME_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_RUN_FIELD_NUMBER: _ClassVar[int]
    LONGEST_HOME_RUN_FIELD_NUMBER: _ClassVar[int]
    BOOKED_PROJECTS_FIELD_NUMBER: _ClassVar[int]
    BOOKED_USERS_FIELD_NUMBER: _ClassVar[int]
    open: bool
    projects: _containers.RepeatedScalarFieldContainer[str]
    kinds: _containers.RepeatedScalarFieldContainer[str]
    data_classes: _containers.RepeatedScalarFieldContainer[str]
    models: _containers.RepeatedScalarFieldContainer[str]
    longest_run: _duration_pb2.Duration
    closes_in: _duration_pb2.Duration
    left_cpu_millis: int
    left_memory_bytes: int
    left_devices: int
    notice: _duration_pb2.Duration
    network: str
    forbids_exec: bool
    left_share: int
    banned_users: _containers.RepeatedScalarFieldContainer[str]
    home_projects: _containers.RepeatedScalarFieldContainer[str]
    reclaims_for_home: bool
    limits: _containers.RepeatedCompositeFieldContainer[LendingLimit]
    default_run: _duration_pb2.Duration
    longest_home_run: _duration_pb2.Duration
    booked_projects: _containers.RepeatedScalarFieldContainer[str]
    booked_users: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, open: _Optional[bool] = ..., projects: _Optional[_Iterable[str]] = ..., kinds: _Optional[_Iterable[str]] = ..., data_classes: _Optional[_Iterable[str]] = ..., models: _Optional[_Iterable[str]] = ..., longest_run: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., closes_in: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., left_cpu_millis: _Optional[int] = ..., left_memory_bytes: _Optional[int] = ..., left_devices: _Optional[int] = ..., notice: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., network: _Optional[str] = ..., forbids_exec: _Optional[bool] = ..., left_share: _Optional[int] = ..., banned_users: _Optional[_Iterable[str]] = ..., home_projects: _Optional[_Iterable[str]] = ..., reclaims_for_home: _Optional[bool] = ..., limits: _Optional[_Iterable[_Union[LendingLimit, _Mapping]]] = ..., default_run: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., longest_home_run: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., booked_projects: _Optional[_Iterable[str]] = ..., booked_users: _Optional[_Iterable[str]] = ...) -> None: ...
