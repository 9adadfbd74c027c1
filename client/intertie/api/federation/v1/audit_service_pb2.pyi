import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AuditKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    AUDIT_KIND_UNSPECIFIED: _ClassVar[AuditKind]
    AUDIT_KIND_ACTION: _ClassVar[AuditKind]
    AUDIT_KIND_OUTCOME: _ClassVar[AuditKind]
    AUDIT_KIND_REFUSED: _ClassVar[AuditKind]
    AUDIT_KIND_HEADS: _ClassVar[AuditKind]
    AUDIT_KIND_PEER_HEAD: _ClassVar[AuditKind]
    AUDIT_KIND_PURGED: _ClassVar[AuditKind]
AUDIT_KIND_UNSPECIFIED: AuditKind
AUDIT_KIND_ACTION: AuditKind
AUDIT_KIND_OUTCOME: AuditKind
AUDIT_KIND_REFUSED: AuditKind
AUDIT_KIND_HEADS: AuditKind
AUDIT_KIND_PEER_HEAD: AuditKind
AUDIT_KIND_PURGED: AuditKind

class LogHead(_message.Message):
    __slots__ = ("shard", "seq", "link")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    shard: int
    seq: int
    link: str
    def __init__(self, shard: _Optional[int] = ..., seq: _Optional[int] = ..., link: _Optional[str] = ...) -> None: ...

class AuditEntry(_message.Message):
    __slots__ = ("seq", "kind", "event_time", "actor", "via", "action", "subject", "reason", "details", "outcome", "of", "count", "until_time", "heads")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    VIA_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    OF_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_FIELD_NUMBER: _ClassVar[int]
    HEADS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    kind: AuditKind
    event_time: _timestamp_pb2.Timestamp
    actor: str
    via: str
    action: str
    subject: str
    reason: str
    details: str
    outcome: str
    of: int
    count: int
    until_time: _timestamp_pb2.Timestamp
    heads: _containers.RepeatedCompositeFieldContainer[LogHead]
    def __init__(self, seq: _Optional[int] = ..., kind: _Optional[_Union[AuditKind, str]] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., actor: _Optional[str] = ..., via: _Optional[str] = ..., action: _Optional[str] = ..., subject: _Optional[str] = ..., reason: _Optional[str] = ..., details: _Optional[str] = ..., outcome: _Optional[str] = ..., of: _Optional[int] = ..., count: _Optional[int] = ..., until_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., heads: _Optional[_Iterable[_Union[LogHead, _Mapping]]] = ...) -> None: ...

class ListAuditEntriesRequest(_message.Message):
    __slots__ = ("page_size", "page_token", "start_time", "end_time", "kinds", "actor", "subject", "action", "newest_first")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    START_TIME_FIELD_NUMBER: _ClassVar[int]
    END_TIME_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    start_time: _timestamp_pb2.Timestamp
    end_time: _timestamp_pb2.Timestamp
    kinds: _containers.RepeatedScalarFieldContainer[AuditKind]
    actor: str
    subject: str
    action: str
    newest_first: bool
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., start_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., end_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., kinds: _Optional[_Iterable[_Union[AuditKind, str]]] = ..., actor: _Optional[str] = ..., subject: _Optional[str] = ..., action: _Optional[str] = ..., newest_first: _Optional[bool] = ...) -> None: ...

class ListAuditEntriesResponse(_message.Message):
    __slots__ = ("entries", "next_page_token")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[AuditEntry]
    next_page_token: str
    def __init__(self, entries: _Optional[_Iterable[_Union[AuditEntry, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ExportLogsRequest(_message.Message):
    __slots__ = ("audit_only",)
    AUDIT_ONLY_FIELD_NUMBER: _ClassVar[int]
    audit_only: bool
    def __init__(self, audit_only: _Optional[bool] = ...) -> None: ...

class ExportLogsResponse(_message.Message):
    __slots__ = ("header", "entries")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    header: ExportHeader
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    def __init__(self, header: _Optional[_Union[ExportHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ...) -> None: ...

class ExportHeader(_message.Message):
    __slots__ = ("service", "id", "event_time", "heads")
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    HEADS_FIELD_NUMBER: _ClassVar[int]
    service: str
    id: str
    event_time: _timestamp_pb2.Timestamp
    heads: _containers.RepeatedCompositeFieldContainer[LogHead]
    def __init__(self, service: _Optional[str] = ..., id: _Optional[str] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., heads: _Optional[_Iterable[_Union[LogHead, _Mapping]]] = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ("shard", "seq", "key", "scope", "body", "link")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    shard: int
    seq: int
    key: str
    scope: str
    body: bytes
    link: bytes
    def __init__(self, shard: _Optional[int] = ..., seq: _Optional[int] = ..., key: _Optional[str] = ..., scope: _Optional[str] = ..., body: _Optional[bytes] = ..., link: _Optional[bytes] = ...) -> None: ...

class ExchangeHeadsRequest(_message.Message):
    __slots__ = ("head",)
    HEAD_FIELD_NUMBER: _ClassVar[int]
    head: LogHead
    def __init__(self, head: _Optional[_Union[LogHead, _Mapping]] = ...) -> None: ...

class ExchangeHeadsResponse(_message.Message):
    __slots__ = ("head",)
    HEAD_FIELD_NUMBER: _ClassVar[int]
    head: LogHead
    def __init__(self, head: _Optional[_Union[LogHead, _Mapping]] = ...) -> None: ...
