import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Settings(_message.Message):
    __slots__ = ("settings",)
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    settings: _containers.RepeatedCompositeFieldContainer[Setting]
    def __init__(self, settings: _Optional[_Iterable[_Union[Setting, _Mapping]]] = ...) -> None: ...

class Setting(_message.Message):
    __slots__ = ("name", "value", "source")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: str
    source: str
    def __init__(self, name: _Optional[str] = ..., value: _Optional[str] = ..., source: _Optional[str] = ...) -> None: ...

class GetSettingsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class UpdateSettingsRequest(_message.Message):
    __slots__ = ("values", "reset", "reason", "request_id", "gate")
    class ValuesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    VALUES_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    GATE_FIELD_NUMBER: _ClassVar[int]
    values: _containers.ScalarMap[str, str]
    reset: _containers.RepeatedScalarFieldContainer[str]
    reason: str
    request_id: str
    gate: GateOptions
    def __init__(self, values: _Optional[_Mapping[str, str]] = ..., reset: _Optional[_Iterable[str]] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., gate: _Optional[_Union[GateOptions, _Mapping]] = ...) -> None: ...

class GateOptions(_message.Message):
    __slots__ = ("rehearse", "force_reason", "dry_run")
    REHEARSE_FIELD_NUMBER: _ClassVar[int]
    FORCE_REASON_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    rehearse: bool
    force_reason: str
    dry_run: bool
    def __init__(self, rehearse: _Optional[bool] = ..., force_reason: _Optional[str] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class Rehearsal(_message.Message):
    __slots__ = ("name", "action", "creator", "create_time", "decision", "problem", "gate", "report")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    CREATOR_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    GATE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    name: str
    action: str
    creator: str
    create_time: _timestamp_pb2.Timestamp
    decision: str
    problem: str
    gate: GateOptions
    report: bytes
    def __init__(self, name: _Optional[str] = ..., action: _Optional[str] = ..., creator: _Optional[str] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., decision: _Optional[str] = ..., problem: _Optional[str] = ..., gate: _Optional[_Union[GateOptions, _Mapping]] = ..., report: _Optional[bytes] = ...) -> None: ...

class GetRehearsalRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListRehearsalsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListRehearsalsResponse(_message.Message):
    __slots__ = ("rehearsals",)
    REHEARSALS_FIELD_NUMBER: _ClassVar[int]
    rehearsals: _containers.RepeatedCompositeFieldContainer[Rehearsal]
    def __init__(self, rehearsals: _Optional[_Iterable[_Union[Rehearsal, _Mapping]]] = ...) -> None: ...
