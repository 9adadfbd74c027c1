from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StorePayloadRequest(_message.Message):
    __slots__ = ("parent", "serialized_spec")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SERIALIZED_SPEC_FIELD_NUMBER: _ClassVar[int]
    parent: str
    serialized_spec: bytes
    def __init__(self, parent: _Optional[str] = ..., serialized_spec: _Optional[bytes] = ...) -> None: ...

class StorePayloadResponse(_message.Message):
    __slots__ = ("spec",)
    SPEC_FIELD_NUMBER: _ClassVar[int]
    spec: _task_spec_pb2.TaskSpec
    def __init__(self, spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ...) -> None: ...

class GetPayloadRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetPayloadResponse(_message.Message):
    __slots__ = ("serialized_spec",)
    SERIALIZED_SPEC_FIELD_NUMBER: _ClassVar[int]
    serialized_spec: bytes
    def __init__(self, serialized_spec: _Optional[bytes] = ...) -> None: ...
