from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class UploadBlobRequest(_message.Message):
    __slots__ = ("sha256", "size_bytes", "offset", "data", "residency", "direct", "scope")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    DIRECT_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    offset: int
    data: bytes
    residency: _task_spec_pb2.Residency
    direct: DirectUpload
    scope: BlobScope
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ..., direct: _Optional[_Union[DirectUpload, _Mapping]] = ..., scope: _Optional[_Union[BlobScope, _Mapping]] = ...) -> None: ...

class UploadBlobResponse(_message.Message):
    __slots__ = ("sha256", "size_bytes", "url", "exists", "batch")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    url: BlobUrl
    exists: bool
    batch: _containers.RepeatedCompositeFieldContainer[BatchedBlob]
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., url: _Optional[_Union[BlobUrl, _Mapping]] = ..., exists: _Optional[bool] = ..., batch: _Optional[_Iterable[_Union[BatchedBlob, _Mapping]]] = ...) -> None: ...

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
    def __init__(self, sha256: _Optional[str] = ..., exists: _Optional[bool] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class StatBlobsResponse(_message.Message):
    __slots__ = ("blobs",)
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    blobs: _containers.RepeatedCompositeFieldContainer[BlobStat]
    def __init__(self, blobs: _Optional[_Iterable[_Union[BlobStat, _Mapping]]] = ...) -> None: ...

class ReadBlobRequest(_message.Message):
    __slots__ = ("sha256", "offset", "limit", "verify", "restoring_task", "accepted", "scope", "may_be_arriving", "batch")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    RESTORING_TASK_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_ARRIVING_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offset: int
    limit: int
    verify: bool
    restoring_task: str
    accepted: AcceptedUrls
    scope: BlobScope
    may_be_arriving: bool
    batch: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sha256: _Optional[str] = ..., offset: _Optional[int] = ..., limit: _Optional[int] = ..., verify: _Optional[bool] = ..., restoring_task: _Optional[str] = ..., accepted: _Optional[_Union[AcceptedUrls, _Mapping]] = ..., scope: _Optional[_Union[BlobScope, _Mapping]] = ..., may_be_arriving: _Optional[bool] = ..., batch: _Optional[_Iterable[str]] = ...) -> None: ...

class ReadBlobResponse(_message.Message):
    __slots__ = ("data", "offset", "url", "size_bytes", "fetched_bytes", "batch")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    FETCHED_BYTES_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    url: BlobUrl
    size_bytes: int
    fetched_bytes: int
    batch: _containers.RepeatedCompositeFieldContainer[BatchedBlob]
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., url: _Optional[_Union[BlobUrl, _Mapping]] = ..., size_bytes: _Optional[int] = ..., fetched_bytes: _Optional[int] = ..., batch: _Optional[_Iterable[_Union[BatchedBlob, _Mapping]]] = ...) -> None: ...

class BlobScope(_message.Message):
    __slots__ = ("task", "run", "claim", "tree", "fail_if_full", "headroom_bytes", "remaining_bytes", "replaces_snapshots")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    TREE_FIELD_NUMBER: _ClassVar[int]
    FAIL_IF_FULL_FIELD_NUMBER: _ClassVar[int]
    HEADROOM_BYTES_FIELD_NUMBER: _ClassVar[int]
    REMAINING_BYTES_FIELD_NUMBER: _ClassVar[int]
    REPLACES_SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    claim: str
    tree: str
    fail_if_full: bool
    headroom_bytes: int
    remaining_bytes: int
    replaces_snapshots: bool
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., claim: _Optional[str] = ..., tree: _Optional[str] = ..., fail_if_full: _Optional[bool] = ..., headroom_bytes: _Optional[int] = ..., remaining_bytes: _Optional[int] = ..., replaces_snapshots: _Optional[bool] = ...) -> None: ...

class ReserveSpaceRequest(_message.Message):
    __slots__ = ("scope", "size_bytes", "replace")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    scope: BlobScope
    size_bytes: int
    replace: bool
    def __init__(self, scope: _Optional[_Union[BlobScope, _Mapping]] = ..., size_bytes: _Optional[int] = ..., replace: _Optional[bool] = ...) -> None: ...

class ReserveSpaceResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class UploadSmallTreesRequest(_message.Message):
    __slots__ = ("scope", "blobs", "result_manifests")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    RESULT_MANIFESTS_FIELD_NUMBER: _ClassVar[int]
    scope: BlobScope
    blobs: _containers.RepeatedScalarFieldContainer[bytes]
    result_manifests: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, scope: _Optional[_Union[BlobScope, _Mapping]] = ..., blobs: _Optional[_Iterable[bytes]] = ..., result_manifests: _Optional[_Iterable[str]] = ...) -> None: ...

class UploadSmallTreesResponse(_message.Message):
    __slots__ = ("is_stored",)
    IS_STORED_FIELD_NUMBER: _ClassVar[int]
    is_stored: bool
    def __init__(self, is_stored: _Optional[bool] = ...) -> None: ...

class BlobUrl(_message.Message):
    __slots__ = ("store_url", "headers", "port", "path")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    STORE_URL_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    store_url: str
    headers: _containers.ScalarMap[str, str]
    port: int
    path: str
    def __init__(self, store_url: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., port: _Optional[int] = ..., path: _Optional[str] = ...) -> None: ...

class AcceptedUrls(_message.Message):
    __slots__ = ("store", "data_server")
    STORE_FIELD_NUMBER: _ClassVar[int]
    DATA_SERVER_FIELD_NUMBER: _ClassVar[int]
    store: bool
    data_server: bool
    def __init__(self, store: _Optional[bool] = ..., data_server: _Optional[bool] = ...) -> None: ...

class DirectUpload(_message.Message):
    __slots__ = ("commit", "accepted", "batch")
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    commit: bool
    accepted: AcceptedUrls
    batch: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, commit: _Optional[bool] = ..., accepted: _Optional[_Union[AcceptedUrls, _Mapping]] = ..., batch: _Optional[_Iterable[str]] = ...) -> None: ...

class BatchedBlob(_message.Message):
    __slots__ = ("sha256", "size_bytes", "url")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    url: BlobUrl
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., url: _Optional[_Union[BlobUrl, _Mapping]] = ...) -> None: ...
