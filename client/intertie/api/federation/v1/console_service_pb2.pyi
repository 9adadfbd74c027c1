from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class CreateConsoleLinkRequest(_message.Message):
    __slots__ = ("other_console",)
    OTHER_CONSOLE_FIELD_NUMBER: _ClassVar[int]
    other_console: str
    def __init__(self, other_console: _Optional[str] = ...) -> None: ...

class ConsoleLink(_message.Message):
    __slots__ = ("url", "subject")
    URL_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    url: str
    subject: str
    def __init__(self, url: _Optional[str] = ..., subject: _Optional[str] = ...) -> None: ...
