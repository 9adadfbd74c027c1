from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class ReadFeedRequest(_message.Message):
    __slots__ = ("cursor", "payer", "region", "follow", "skip_expired", "accept_void")
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    SKIP_EXPIRED_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_VOID_FIELD_NUMBER: _ClassVar[int]
    cursor: str
    payer: str
    region: str
    follow: bool
    skip_expired: bool
    accept_void: bool
    def __init__(self, cursor: _Optional[str] = ..., payer: _Optional[str] = ..., region: _Optional[str] = ..., follow: _Optional[bool] = ..., skip_expired: _Optional[bool] = ..., accept_void: _Optional[bool] = ...) -> None: ...

class ReadFeedResponse(_message.Message):
    __slots__ = ("envelope", "cursor")
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    envelope: bytes
    cursor: str
    def __init__(self, envelope: _Optional[bytes] = ..., cursor: _Optional[str] = ...) -> None: ...
