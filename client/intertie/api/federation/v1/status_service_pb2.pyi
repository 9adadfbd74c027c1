import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import pool_overview_pb2 as _pool_overview_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetPoolOverviewRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ServiceStatus(_message.Message):
    __slots__ = ("service", "id", "software", "start_time", "conditions", "features")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    service: str
    id: str
    software: str
    start_time: _timestamp_pb2.Timestamp
    conditions: _containers.RepeatedCompositeFieldContainer[Condition]
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, service: _Optional[str] = ..., id: _Optional[str] = ..., software: _Optional[str] = ..., start_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., conditions: _Optional[_Iterable[_Union[Condition, _Mapping]]] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class Condition(_message.Message):
    __slots__ = ("subject", "name", "need", "have", "passed", "runbook", "is_warning")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEED_FIELD_NUMBER: _ClassVar[int]
    HAVE_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    RUNBOOK_FIELD_NUMBER: _ClassVar[int]
    IS_WARNING_FIELD_NUMBER: _ClassVar[int]
    subject: str
    name: str
    need: str
    have: str
    passed: bool
    runbook: str
    is_warning: bool
    def __init__(self, subject: _Optional[str] = ..., name: _Optional[str] = ..., need: _Optional[str] = ..., have: _Optional[str] = ..., passed: _Optional[bool] = ..., runbook: _Optional[str] = ..., is_warning: _Optional[bool] = ...) -> None: ...

class GetStorageRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class StorageReport(_message.Message):
    __slots__ = ("totals", "items", "is_truncated", "missing_regions")
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    IS_TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    MISSING_REGIONS_FIELD_NUMBER: _ClassVar[int]
    totals: _containers.RepeatedCompositeFieldContainer[StoredData]
    items: _containers.RepeatedCompositeFieldContainer[StoredData]
    is_truncated: bool
    missing_regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, totals: _Optional[_Iterable[_Union[StoredData, _Mapping]]] = ..., items: _Optional[_Iterable[_Union[StoredData, _Mapping]]] = ..., is_truncated: _Optional[bool] = ..., missing_regions: _Optional[_Iterable[str]] = ...) -> None: ...

class StoredData(_message.Message):
    __slots__ = ("region", "project", "owner", "storage_class", "size_bytes", "expire_time")
    REGION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    STORAGE_CLASS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    region: str
    project: str
    owner: str
    storage_class: str
    size_bytes: int
    expire_time: _timestamp_pb2.Timestamp
    def __init__(self, region: _Optional[str] = ..., project: _Optional[str] = ..., owner: _Optional[str] = ..., storage_class: _Optional[str] = ..., size_bytes: _Optional[int] = ..., expire_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
