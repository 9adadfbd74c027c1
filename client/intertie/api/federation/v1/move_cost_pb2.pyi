import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RunInterruption(_message.Message):
    __slots__ = ("event_time", "unsaved", "old_saves_bytes")
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    UNSAVED_FIELD_NUMBER: _ClassVar[int]
    OLD_SAVES_BYTES_FIELD_NUMBER: _ClassVar[int]
    event_time: _timestamp_pb2.Timestamp
    unsaved: _duration_pb2.Duration
    old_saves_bytes: int
    def __init__(self, event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., unsaved: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., old_saves_bytes: _Optional[int] = ...) -> None: ...

class MoveCost(_message.Message):
    __slots__ = ("from_run", "pause", "repeated", "snapshot_bytes", "old_saves_bytes", "is_on_same_nodes")
    FROM_RUN_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_BYTES_FIELD_NUMBER: _ClassVar[int]
    OLD_SAVES_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_ON_SAME_NODES_FIELD_NUMBER: _ClassVar[int]
    from_run: int
    pause: _duration_pb2.Duration
    repeated: _duration_pb2.Duration
    snapshot_bytes: int
    old_saves_bytes: int
    is_on_same_nodes: bool
    def __init__(self, from_run: _Optional[int] = ..., pause: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., repeated: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., snapshot_bytes: _Optional[int] = ..., old_saves_bytes: _Optional[int] = ..., is_on_same_nodes: _Optional[bool] = ...) -> None: ...
