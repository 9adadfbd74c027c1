from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PackageOrigin(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PACKAGE_ORIGIN_UNSPECIFIED: _ClassVar[PackageOrigin]
    PACKAGE_ORIGIN_SETUP: _ClassVar[PackageOrigin]
    PACKAGE_ORIGIN_PROJECT: _ClassVar[PackageOrigin]
    PACKAGE_ORIGIN_ENVIRONMENT: _ClassVar[PackageOrigin]
    PACKAGE_ORIGIN_CONDA: _ClassVar[PackageOrigin]
    PACKAGE_ORIGIN_IMAGE: _ClassVar[PackageOrigin]
PACKAGE_ORIGIN_UNSPECIFIED: PackageOrigin
PACKAGE_ORIGIN_SETUP: PackageOrigin
PACKAGE_ORIGIN_PROJECT: PackageOrigin
PACKAGE_ORIGIN_ENVIRONMENT: PackageOrigin
PACKAGE_ORIGIN_CONDA: PackageOrigin
PACKAGE_ORIGIN_IMAGE: PackageOrigin

class RecordedRun(_message.Message):
    __slots__ = ("software", "usage", "device_model")
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MODEL_FIELD_NUMBER: _ClassVar[int]
    software: InstalledSoftware
    usage: _containers.RepeatedCompositeFieldContainer[UsagePoint]
    device_model: str
    def __init__(self, software: _Optional[_Union[InstalledSoftware, _Mapping]] = ..., usage: _Optional[_Iterable[_Union[UsagePoint, _Mapping]]] = ..., device_model: _Optional[str] = ...) -> None: ...

class InstalledSoftware(_message.Message):
    __slots__ = ("python", "packages", "omitted", "layer")
    PYTHON_FIELD_NUMBER: _ClassVar[int]
    PACKAGES_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    LAYER_FIELD_NUMBER: _ClassVar[int]
    python: str
    packages: _containers.RepeatedCompositeFieldContainer[InstalledPackage]
    omitted: int
    layer: str
    def __init__(self, python: _Optional[str] = ..., packages: _Optional[_Iterable[_Union[InstalledPackage, _Mapping]]] = ..., omitted: _Optional[int] = ..., layer: _Optional[str] = ...) -> None: ...

class InstalledPackage(_message.Message):
    __slots__ = ("name", "version", "origin", "url")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: str
    origin: PackageOrigin
    url: str
    def __init__(self, name: _Optional[str] = ..., version: _Optional[str] = ..., origin: _Optional[_Union[PackageOrigin, str]] = ..., url: _Optional[str] = ...) -> None: ...

class UsagePoint(_message.Message):
    __slots__ = ("start_ms", "end_ms", "run_ms", "cpu_ms", "memory_bytes", "device_ms", "busy_ms", "device_memory_bytes")
    START_MS_FIELD_NUMBER: _ClassVar[int]
    END_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_MS_FIELD_NUMBER: _ClassVar[int]
    CPU_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MS_FIELD_NUMBER: _ClassVar[int]
    BUSY_MS_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    start_ms: int
    end_ms: int
    run_ms: int
    cpu_ms: int
    memory_bytes: int
    device_ms: int
    busy_ms: int
    device_memory_bytes: int
    def __init__(self, start_ms: _Optional[int] = ..., end_ms: _Optional[int] = ..., run_ms: _Optional[int] = ..., cpu_ms: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., device_ms: _Optional[int] = ..., busy_ms: _Optional[int] = ..., device_memory_bytes: _Optional[int] = ...) -> None: ...
