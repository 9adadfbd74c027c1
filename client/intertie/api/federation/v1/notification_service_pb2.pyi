import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class NotificationTarget(_message.Message):
    __slots__ = ("address", "pending", "problem", "delivery_time", "permitted_hosts")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_TIME_FIELD_NUMBER: _ClassVar[int]
    PERMITTED_HOSTS_FIELD_NUMBER: _ClassVar[int]
    address: str
    pending: int
    problem: str
    delivery_time: _timestamp_pb2.Timestamp
    permitted_hosts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, address: _Optional[str] = ..., pending: _Optional[int] = ..., problem: _Optional[str] = ..., delivery_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., permitted_hosts: _Optional[_Iterable[str]] = ...) -> None: ...

class GetNotificationTargetRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetNotificationTargetRequest(_message.Message):
    __slots__ = ("url",)
    URL_FIELD_NUMBER: _ClassVar[int]
    url: str
    def __init__(self, url: _Optional[str] = ...) -> None: ...
