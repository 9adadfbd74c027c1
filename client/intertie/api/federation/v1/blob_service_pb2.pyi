from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class UploadBlobRequest(_message.Message):
    __slots__ = ("sha256", "size_bytes", "offset", "data", "direct")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DIRECT_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    offset: int
    data: bytes
    direct: DirectUpload
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., direct: _Optional[_Union[DirectUpload, _Mapping]] = ...) -> None: ...

class DirectUpload(_message.Message):
    __slots__ = ("project", "commit")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    project: str
    commit: bool
    def __init__(self, project: _Optional[str] = ..., commit: bool = ...) -> None: ...

class UploadBlobResponse(_message.Message):
    __slots__ = ("sha256", "size_bytes", "url")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    url: str
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., url: _Optional[str] = ...) -> None: ...

class StatBlobsRequest(_message.Message):
    __slots__ = ("sha256", "project")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    sha256: _containers.RepeatedScalarFieldContainer[str]
    project: str
    def __init__(self, sha256: _Optional[_Iterable[str]] = ..., project: _Optional[str] = ...) -> None: ...

class BlobStat(_message.Message):
    __slots__ = ("sha256", "exists", "size_bytes")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    exists: bool
    size_bytes: int
    def __init__(self, sha256: _Optional[str] = ..., exists: bool = ..., size_bytes: _Optional[int] = ...) -> None: ...

class StatBlobsResponse(_message.Message):
    __slots__ = ("blobs", "accepts_direct")
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_DIRECT_FIELD_NUMBER: _ClassVar[int]
    blobs: _containers.RepeatedCompositeFieldContainer[BlobStat]
    accepts_direct: bool
    def __init__(self, blobs: _Optional[_Iterable[_Union[BlobStat, _Mapping]]] = ..., accepts_direct: bool = ...) -> None: ...

class ReadBlobRequest(_message.Message):
    __slots__ = ("sha256", "offset", "limit", "restoring_task", "accepts_url", "verify")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RESTORING_TASK_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_URL_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offset: int
    limit: int
    restoring_task: str
    accepts_url: bool
    verify: bool
    def __init__(self, sha256: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ..., restoring_task: _Optional[str] = ..., accepts_url: bool = ..., verify: bool = ...) -> None: ...

class ReadBlobResponse(_message.Message):
    __slots__ = ("data", "offset", "url", "size_bytes", "fetched_bytes")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    FETCHED_BYTES_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    url: str
    size_bytes: int
    fetched_bytes: int
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., url: _Optional[str] = ..., size_bytes: _Optional[int] = ..., fetched_bytes: _Optional[int] = ...) -> None: ...
