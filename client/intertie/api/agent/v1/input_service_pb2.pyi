from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ListInputFilesRequest(_message.Message):
    __slots__ = ("task", "run", "uri")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    URI_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    uri: str
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., uri: _Optional[str] = ...) -> None: ...

class ListInputFilesResponse(_message.Message):
    __slots__ = ("files", "ready_bytes", "extents")
    FILES_FIELD_NUMBER: _ClassVar[int]
    READY_BYTES_FIELD_NUMBER: _ClassVar[int]
    EXTENTS_FIELD_NUMBER: _ClassVar[int]
    files: _containers.RepeatedCompositeFieldContainer[_task_spec_pb2.FileRef]
    ready_bytes: int
    extents: _containers.RepeatedCompositeFieldContainer[_files_pb2.Extent]
    def __init__(self, files: _Optional[_Iterable[_Union[_task_spec_pb2.FileRef, _Mapping]]] = ..., ready_bytes: _Optional[int] = ..., extents: _Optional[_Iterable[_Union[_files_pb2.Extent, _Mapping]]] = ...) -> None: ...
