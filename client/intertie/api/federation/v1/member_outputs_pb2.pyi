from intertie.api.federation.v1 import files_pb2 as _files_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MemberRead(_message.Message):
    __slots__ = ("index", "run", "files")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    index: int
    run: int
    files: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, index: _Optional[int] = ..., run: _Optional[int] = ..., files: _Optional[_Iterable[str]] = ...) -> None: ...

class ReadMemberOutputsRequest(_message.Message):
    __slots__ = ("name", "region", "members", "with_metrics")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    WITH_METRICS_FIELD_NUMBER: _ClassVar[int]
    name: str
    region: str
    members: _containers.RepeatedCompositeFieldContainer[MemberRead]
    with_metrics: bool
    def __init__(self, name: _Optional[str] = ..., region: _Optional[str] = ..., members: _Optional[_Iterable[_Union[MemberRead, _Mapping]]] = ..., with_metrics: _Optional[bool] = ...) -> None: ...

class MemberOutputs(_message.Message):
    __slots__ = ("trees", "contents")
    TREES_FIELD_NUMBER: _ClassVar[int]
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    trees: _containers.RepeatedCompositeFieldContainer[_files_pb2.OutputTree]
    contents: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, trees: _Optional[_Iterable[_Union[_files_pb2.OutputTree, _Mapping]]] = ..., contents: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ReadMemberOutputsResponse(_message.Message):
    __slots__ = ("members",)
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[MemberOutputs]
    def __init__(self, members: _Optional[_Iterable[_Union[MemberOutputs, _Mapping]]] = ...) -> None: ...
