from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BlobScope(_message.Message):
    __slots__ = ("task", "run", "claim", "tree", "fail_if_full", "headroom_bytes")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    FAIL_IF_FULL_FIELD_NUMBER: _ClassVar[int]
    HEADROOM_BYTES_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    claim: str
    tree: str
    fail_if_full: bool
    headroom_bytes: int
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., claim: _Optional[str] = ..., tree: _Optional[str] = ..., fail_if_full: bool = ..., headroom_bytes: _Optional[int] = ...) -> None: ...

class ReserveSpaceRequest(_message.Message):
    __slots__ = ("scope", "size_bytes", "replace")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    scope: BlobScope
    size_bytes: int
    replace: bool
    def __init__(self, scope: _Optional[_Union[BlobScope, _Mapping]] = ..., size_bytes: _Optional[int] = ..., replace: bool = ...) -> None: ...

class ReserveSpaceResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class UploadBlobRequest(_message.Message):
    __slots__ = ("sha256", "size_bytes", "offset", "data", "direct", "scope")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    DIRECT_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    offset: int
    data: bytes
    direct: DirectUpload
    scope: BlobScope
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., direct: _Optional[_Union[DirectUpload, _Mapping]] = ..., scope: _Optional[_Union[BlobScope, _Mapping]] = ...) -> None: ...

class DirectUpload(_message.Message):
    __slots__ = ("commit",)
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    commit: bool
    def __init__(self, commit: bool = ...) -> None: ...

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
    __slots__ = ("sha256", "scope")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    sha256: _containers.RepeatedScalarFieldContainer[str]
    scope: BlobScope
    def __init__(self, sha256: _Optional[_Iterable[str]] = ..., scope: _Optional[_Union[BlobScope, _Mapping]] = ...) -> None: ...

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
    __slots__ = ("sha256", "offset", "limit", "restoring_task", "accepts_url", "verify", "scope")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RESTORING_TASK_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_URL_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offset: int
    limit: int
    restoring_task: str
    accepts_url: bool
    verify: bool
    scope: BlobScope
    def __init__(self, sha256: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ..., restoring_task: _Optional[str] = ..., accepts_url: bool = ..., verify: bool = ..., scope: _Optional[_Union[BlobScope, _Mapping]] = ...) -> None: ...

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
