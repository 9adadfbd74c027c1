import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ItemKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ITEM_KIND_UNSPECIFIED: _ClassVar[ItemKind]
    ITEM_KIND_CHECKPOINT: _ClassVar[ItemKind]
    ITEM_KIND_PAYLOAD: _ClassVar[ItemKind]
    ITEM_KIND_RESULTS: _ClassVar[ItemKind]
    ITEM_KIND_LAST_DISK: _ClassVar[ItemKind]
    ITEM_KIND_EARLIER_CHECKPOINT: _ClassVar[ItemKind]

class LocationState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LOCATION_STATE_UNSPECIFIED: _ClassVar[LocationState]
    LOCATION_STATE_REQUESTED: _ClassVar[LocationState]
    LOCATION_STATE_ORIGINAL: _ClassVar[LocationState]
    LOCATION_STATE_PROVEN: _ClassVar[LocationState]
    LOCATION_STATE_COPY: _ClassVar[LocationState]
    LOCATION_STATE_SPARE: _ClassVar[LocationState]
    LOCATION_STATE_OUTDATED: _ClassVar[LocationState]
    LOCATION_STATE_RETIRED: _ClassVar[LocationState]
    LOCATION_STATE_LOST: _ClassVar[LocationState]
ITEM_KIND_UNSPECIFIED: ItemKind
ITEM_KIND_CHECKPOINT: ItemKind
ITEM_KIND_PAYLOAD: ItemKind
ITEM_KIND_RESULTS: ItemKind
ITEM_KIND_LAST_DISK: ItemKind
ITEM_KIND_EARLIER_CHECKPOINT: ItemKind
LOCATION_STATE_UNSPECIFIED: LocationState
LOCATION_STATE_REQUESTED: LocationState
LOCATION_STATE_ORIGINAL: LocationState
LOCATION_STATE_PROVEN: LocationState
LOCATION_STATE_COPY: LocationState
LOCATION_STATE_SPARE: LocationState
LOCATION_STATE_OUTDATED: LocationState
LOCATION_STATE_RETIRED: LocationState
LOCATION_STATE_LOST: LocationState

class StoredItem(_message.Message):
    __slots__ = ("kind", "run", "sha256", "size", "wanted_copies", "locations", "lacks_copy", "problem", "failures", "retry_time")
    KIND_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    WANTED_COPIES_FIELD_NUMBER: _ClassVar[int]
    LOCATIONS_FIELD_NUMBER: _ClassVar[int]
    LACKS_COPY_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    RETRY_TIME_FIELD_NUMBER: _ClassVar[int]
    kind: ItemKind
    run: int
    sha256: str
    size: int
    wanted_copies: int
    locations: _containers.RepeatedCompositeFieldContainer[ItemLocation]
    lacks_copy: bool
    problem: str
    failures: int
    retry_time: _timestamp_pb2.Timestamp
    def __init__(self, kind: _Optional[_Union[ItemKind, str]] = ..., run: _Optional[int] = ..., sha256: _Optional[str] = ..., size: _Optional[int] = ..., wanted_copies: _Optional[int] = ..., locations: _Optional[_Iterable[_Union[ItemLocation, _Mapping]]] = ..., lacks_copy: _Optional[bool] = ..., problem: _Optional[str] = ..., failures: _Optional[int] = ..., retry_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ItemLocation(_message.Message):
    __slots__ = ("region", "state", "is_damaged")
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    IS_DAMAGED_FIELD_NUMBER: _ClassVar[int]
    region: str
    state: LocationState
    is_damaged: bool
    def __init__(self, region: _Optional[str] = ..., state: _Optional[_Union[LocationState, str]] = ..., is_damaged: _Optional[bool] = ...) -> None: ...
