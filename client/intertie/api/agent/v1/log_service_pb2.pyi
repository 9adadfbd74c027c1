from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class LogOffsets(_message.Message):
    __slots__ = ("stdout", "stderr")
    STDOUT_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    stdout: int
    stderr: int
    def __init__(self, stdout: _Optional[int] = ..., stderr: _Optional[int] = ...) -> None: ...

class AppendLogRequest(_message.Message):
    __slots__ = ("task", "token", "rank", "received", "start", "stdout", "stderr", "index", "now_ms", "is_last")
    TASK_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STDOUT_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    NOW_MS_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    task: str
    token: str
    rank: int
    received: LogOffsets
    start: LogOffsets
    stdout: bytes
    stderr: bytes
    index: bytes
    now_ms: int
    is_last: bool
    def __init__(self, task: _Optional[str] = ..., token: _Optional[str] = ..., rank: _Optional[int] = ..., received: _Optional[_Union[LogOffsets, _Mapping]] = ..., start: _Optional[_Union[LogOffsets, _Mapping]] = ..., stdout: _Optional[bytes] = ..., stderr: _Optional[bytes] = ..., index: _Optional[bytes] = ..., now_ms: _Optional[int] = ..., is_last: _Optional[bool] = ...) -> None: ...

class AppendLogResponse(_message.Message):
    __slots__ = ("received", "is_complete")
    RECEIVED_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    received: LogOffsets
    is_complete: bool
    def __init__(self, received: _Optional[_Union[LogOffsets, _Mapping]] = ..., is_complete: _Optional[bool] = ...) -> None: ...
