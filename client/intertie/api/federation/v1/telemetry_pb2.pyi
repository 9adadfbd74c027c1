from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DiskProblem(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DISK_PROBLEM_UNSPECIFIED: _ClassVar[DiskProblem]
    DISK_PROBLEM_NO_SPACE: _ClassVar[DiskProblem]
    DISK_PROBLEM_NO_INODES: _ClassVar[DiskProblem]
    DISK_PROBLEM_NOT_WRITABLE: _ClassVar[DiskProblem]
DISK_PROBLEM_UNSPECIFIED: DiskProblem
DISK_PROBLEM_NO_SPACE: DiskProblem
DISK_PROBLEM_NO_INODES: DiskProblem
DISK_PROBLEM_NOT_WRITABLE: DiskProblem

class DeviceTelemetry(_message.Message):
    __slots__ = ("index", "utilization", "memory", "memory_bandwidth", "power", "throttled", "temperature", "clock", "owner_memory", "owner_utilization", "pcie", "thermal_headroom", "has_owner_process")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    UTILIZATION_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BANDWIDTH_FIELD_NUMBER: _ClassVar[int]
    POWER_FIELD_NUMBER: _ClassVar[int]
    THROTTLED_FIELD_NUMBER: _ClassVar[int]
    TEMPERATURE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    OWNER_MEMORY_FIELD_NUMBER: _ClassVar[int]
    OWNER_UTILIZATION_FIELD_NUMBER: _ClassVar[int]
    PCIE_FIELD_NUMBER: _ClassVar[int]
    THERMAL_HEADROOM_FIELD_NUMBER: _ClassVar[int]
    HAS_OWNER_PROCESS_FIELD_NUMBER: _ClassVar[int]
    index: int
    utilization: float
    memory: float
    memory_bandwidth: float
    power: float
    throttled: float
    temperature: float
    clock: float
    owner_memory: int
    owner_utilization: float
    pcie: float
    thermal_headroom: float
    has_owner_process: bool
    def __init__(self, index: _Optional[int] = ..., utilization: _Optional[float] = ..., memory: _Optional[float] = ..., memory_bandwidth: _Optional[float] = ..., power: _Optional[float] = ..., throttled: _Optional[float] = ..., temperature: _Optional[float] = ..., clock: _Optional[float] = ..., owner_memory: _Optional[int] = ..., owner_utilization: _Optional[float] = ..., pcie: _Optional[float] = ..., thermal_headroom: _Optional[float] = ..., has_owner_process: _Optional[bool] = ...) -> None: ...

class NodeTelemetry(_message.Message):
    __slots__ = ("devices", "cpu_pressure", "memory_pressure", "io_pressure", "owner_cpu", "owner_memory", "coolant_headroom", "disk_capacity", "disk_problem", "is_paused")
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    CPU_PRESSURE_FIELD_NUMBER: _ClassVar[int]
    MEMORY_PRESSURE_FIELD_NUMBER: _ClassVar[int]
    IO_PRESSURE_FIELD_NUMBER: _ClassVar[int]
    OWNER_CPU_FIELD_NUMBER: _ClassVar[int]
    OWNER_MEMORY_FIELD_NUMBER: _ClassVar[int]
    COOLANT_HEADROOM_FIELD_NUMBER: _ClassVar[int]
    DISK_CAPACITY_FIELD_NUMBER: _ClassVar[int]
    DISK_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
    devices: _containers.RepeatedCompositeFieldContainer[DeviceTelemetry]
    cpu_pressure: float
    memory_pressure: float
    io_pressure: float
    owner_cpu: int
    owner_memory: int
    coolant_headroom: float
    disk_capacity: int
    disk_problem: DiskProblem
    is_paused: bool
    def __init__(self, devices: _Optional[_Iterable[_Union[DeviceTelemetry, _Mapping]]] = ..., cpu_pressure: _Optional[float] = ..., memory_pressure: _Optional[float] = ..., io_pressure: _Optional[float] = ..., owner_cpu: _Optional[int] = ..., owner_memory: _Optional[int] = ..., coolant_headroom: _Optional[float] = ..., disk_capacity: _Optional[int] = ..., disk_problem: _Optional[_Union[DiskProblem, str]] = ..., is_paused: _Optional[bool] = ...) -> None: ...
