import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Availability(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    AVAILABILITY_UNSPECIFIED: _ClassVar[Availability]
    AVAILABILITY_READY: _ClassVar[Availability]
    AVAILABILITY_OWNER_USE: _ClassVar[Availability]
    AVAILABILITY_UNREACHABLE: _ClassVar[Availability]
    AVAILABILITY_QUARANTINED: _ClassVar[Availability]
    AVAILABILITY_UNHEALTHY: _ClassVar[Availability]
    AVAILABILITY_DISK_PROBLEM: _ClassVar[Availability]
    AVAILABILITY_MISSING_DEVICES: _ClassVar[Availability]
    AVAILABILITY_UNSCHEDULABLE: _ClassVar[Availability]
    AVAILABILITY_MAINTENANCE: _ClassVar[Availability]
    AVAILABILITY_FAILED_DEVICES: _ClassVar[Availability]
    AVAILABILITY_SUSPECT: _ClassVar[Availability]
    AVAILABILITY_PROBATION: _ClassVar[Availability]
    AVAILABILITY_RESERVED: _ClassVar[Availability]
AVAILABILITY_UNSPECIFIED: Availability
AVAILABILITY_READY: Availability
AVAILABILITY_OWNER_USE: Availability
AVAILABILITY_UNREACHABLE: Availability
AVAILABILITY_QUARANTINED: Availability
AVAILABILITY_UNHEALTHY: Availability
AVAILABILITY_DISK_PROBLEM: Availability
AVAILABILITY_MISSING_DEVICES: Availability
AVAILABILITY_UNSCHEDULABLE: Availability
AVAILABILITY_MAINTENANCE: Availability
AVAILABILITY_FAILED_DEVICES: Availability
AVAILABILITY_SUSPECT: Availability
AVAILABILITY_PROBATION: Availability
AVAILABILITY_RESERVED: Availability

class PoolOverview(_message.Message):
    __slots__ = ("region", "nodes", "node_count", "problem_count", "device_count", "free_count", "idle_count", "waiting", "waiting_count", "week")
    REGION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    NODE_COUNT_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_COUNT_FIELD_NUMBER: _ClassVar[int]
    DEVICE_COUNT_FIELD_NUMBER: _ClassVar[int]
    FREE_COUNT_FIELD_NUMBER: _ClassVar[int]
    IDLE_COUNT_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    WAITING_COUNT_FIELD_NUMBER: _ClassVar[int]
    WEEK_FIELD_NUMBER: _ClassVar[int]
    region: str
    nodes: _containers.RepeatedCompositeFieldContainer[OverviewNode]
    node_count: int
    problem_count: int
    device_count: int
    free_count: int
    idle_count: int
    waiting: _containers.RepeatedCompositeFieldContainer[OverviewRun]
    waiting_count: int
    week: DeviceHistory
    def __init__(self, region: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[OverviewNode, _Mapping]]] = ..., node_count: _Optional[int] = ..., problem_count: _Optional[int] = ..., device_count: _Optional[int] = ..., free_count: _Optional[int] = ..., idle_count: _Optional[int] = ..., waiting: _Optional[_Iterable[_Union[OverviewRun, _Mapping]]] = ..., waiting_count: _Optional[int] = ..., week: _Optional[_Union[DeviceHistory, _Mapping]] = ...) -> None: ...

class OverviewNode(_message.Message):
    __slots__ = ("id", "availability", "seen_time", "runs", "devices", "reservation")
    ID_FIELD_NUMBER: _ClassVar[int]
    AVAILABILITY_FIELD_NUMBER: _ClassVar[int]
    SEEN_TIME_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    RESERVATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    availability: Availability
    seen_time: _timestamp_pb2.Timestamp
    runs: int
    devices: _containers.RepeatedCompositeFieldContainer[OverviewDevice]
    reservation: str
    def __init__(self, id: _Optional[str] = ..., availability: _Optional[_Union[Availability, str]] = ..., seen_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., runs: _Optional[int] = ..., devices: _Optional[_Iterable[_Union[OverviewDevice, _Mapping]]] = ..., reservation: _Optional[str] = ...) -> None: ...

class OverviewDevice(_message.Message):
    __slots__ = ("index", "model", "availability", "utilization_percent", "holders", "is_reserved")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    AVAILABILITY_FIELD_NUMBER: _ClassVar[int]
    UTILIZATION_PERCENT_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    IS_RESERVED_FIELD_NUMBER: _ClassVar[int]
    index: int
    model: str
    availability: Availability
    utilization_percent: int
    holders: _containers.RepeatedCompositeFieldContainer[OverviewRun]
    is_reserved: bool
    def __init__(self, index: _Optional[int] = ..., model: _Optional[str] = ..., availability: _Optional[_Union[Availability, str]] = ..., utilization_percent: _Optional[int] = ..., holders: _Optional[_Iterable[_Union[OverviewRun, _Mapping]]] = ..., is_reserved: _Optional[bool] = ...) -> None: ...

class OverviewRun(_message.Message):
    __slots__ = ("project", "user", "task_id", "name", "devices", "since_time", "idle_ms", "wait_detail")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_DETAIL_FIELD_NUMBER: _ClassVar[int]
    project: str
    user: str
    task_id: str
    name: str
    devices: int
    since_time: _timestamp_pb2.Timestamp
    idle_ms: int
    wait_detail: str
    def __init__(self, project: _Optional[str] = ..., user: _Optional[str] = ..., task_id: _Optional[str] = ..., name: _Optional[str] = ..., devices: _Optional[int] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., idle_ms: _Optional[int] = ..., wait_detail: _Optional[str] = ...) -> None: ...

class DeviceHistory(_message.Message):
    __slots__ = ("hours", "users", "partners")
    HOURS_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    PARTNERS_FIELD_NUMBER: _ClassVar[int]
    hours: _containers.RepeatedCompositeFieldContainer[PoolHour]
    users: _containers.RepeatedCompositeFieldContainer[UserDeviceTime]
    partners: _containers.RepeatedCompositeFieldContainer[PartnerDeviceTime]
    def __init__(self, hours: _Optional[_Iterable[_Union[PoolHour, _Mapping]]] = ..., users: _Optional[_Iterable[_Union[UserDeviceTime, _Mapping]]] = ..., partners: _Optional[_Iterable[_Union[PartnerDeviceTime, _Mapping]]] = ...) -> None: ...

class PartnerDeviceTime(_message.Message):
    __slots__ = ("partner", "lent_ms")
    PARTNER_FIELD_NUMBER: _ClassVar[int]
    LENT_MS_FIELD_NUMBER: _ClassVar[int]
    partner: str
    lent_ms: int
    def __init__(self, partner: _Optional[str] = ..., lent_ms: _Optional[int] = ...) -> None: ...

class PoolHour(_message.Message):
    __slots__ = ("start_time", "sampled_ms", "capacity_ms", "time")
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    SAMPLED_MS_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    start_time: _timestamp_pb2.Timestamp
    sampled_ms: int
    capacity_ms: int
    time: DeviceTime
    def __init__(self, start_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., sampled_ms: _Optional[int] = ..., capacity_ms: _Optional[int] = ..., time: _Optional[_Union[DeviceTime, _Mapping]] = ...) -> None: ...

class UserDeviceTime(_message.Message):
    __slots__ = ("project", "user", "time")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    project: str
    user: str
    time: DeviceTime
    def __init__(self, project: _Optional[str] = ..., user: _Optional[str] = ..., time: _Optional[_Union[DeviceTime, _Mapping]] = ...) -> None: ...

class DeviceTime(_message.Message):
    __slots__ = ("held_ms", "measured_ms", "idle_ms")
    HELD_MS_FIELD_NUMBER: _ClassVar[int]
    MEASURED_MS_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    held_ms: int
    measured_ms: int
    idle_ms: int
    def __init__(self, held_ms: _Optional[int] = ..., measured_ms: _Optional[int] = ..., idle_ms: _Optional[int] = ...) -> None: ...
