from intertie.api.federation.v1 import token_pb2 as _token_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StoredFile(_message.Message):
    __slots__ = ("path", "sha256", "size_bytes", "start", "rank")
    PATH_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    path: str
    sha256: str
    size_bytes: int
    start: int
    rank: int
    def __init__(self, path: _Optional[str] = ..., sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., start: _Optional[int] = ..., rank: _Optional[int] = ...) -> None: ...

class OutputTree(_message.Message):
    __slots__ = ("sha256", "size_bytes", "rank", "is_saved", "is_undeclared", "is_call_results", "is_summary")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    IS_SAVED_FIELD_NUMBER: _ClassVar[int]
    IS_UNDECLARED_FIELD_NUMBER: _ClassVar[int]
    IS_CALL_RESULTS_FIELD_NUMBER: _ClassVar[int]
    IS_SUMMARY_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    rank: int
    is_saved: bool
    is_undeclared: bool
    is_call_results: bool
    is_summary: bool
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., rank: _Optional[int] = ..., is_saved: _Optional[bool] = ..., is_undeclared: _Optional[bool] = ..., is_call_results: _Optional[bool] = ..., is_summary: _Optional[bool] = ...) -> None: ...

class Extent(_message.Message):
    __slots__ = ("sha256", "size_bytes", "offset")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    offset: int
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class CheckpointRef(_message.Message):
    __slots__ = ("step", "manifest", "size_bytes", "token", "committed_ms", "other_ranks", "previous", "is_torn", "has_uneven_saves", "is_on_trial", "going_back_ms", "has_failed_early", "is_partial", "write_ms")
    STEP_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_MS_FIELD_NUMBER: _ClassVar[int]
    OTHER_RANKS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    IS_TORN_FIELD_NUMBER: _ClassVar[int]
    HAS_UNEVEN_SAVES_FIELD_NUMBER: _ClassVar[int]
    IS_ON_TRIAL_FIELD_NUMBER: _ClassVar[int]
    GOING_BACK_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_FAILED_EARLY_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    WRITE_MS_FIELD_NUMBER: _ClassVar[int]
    step: int
    manifest: str
    size_bytes: int
    token: _token_pb2.Token
    committed_ms: int
    other_ranks: _containers.RepeatedScalarFieldContainer[str]
    previous: Snapshot
    is_torn: bool
    has_uneven_saves: bool
    is_on_trial: bool
    going_back_ms: int
    has_failed_early: bool
    is_partial: bool
    write_ms: int
    def __init__(self, step: _Optional[int] = ..., manifest: _Optional[str] = ..., size_bytes: _Optional[int] = ..., token: _Optional[_Union[_token_pb2.Token, _Mapping]] = ..., committed_ms: _Optional[int] = ..., other_ranks: _Optional[_Iterable[str]] = ..., previous: _Optional[_Union[Snapshot, _Mapping]] = ..., is_torn: _Optional[bool] = ..., has_uneven_saves: _Optional[bool] = ..., is_on_trial: _Optional[bool] = ..., going_back_ms: _Optional[int] = ..., has_failed_early: _Optional[bool] = ..., is_partial: _Optional[bool] = ..., write_ms: _Optional[int] = ...) -> None: ...

class Snapshot(_message.Message):
    __slots__ = ("step", "manifests", "size_bytes")
    STEP_FIELD_NUMBER: _ClassVar[int]
    MANIFESTS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    step: int
    manifests: _containers.RepeatedScalarFieldContainer[str]
    size_bytes: int
    def __init__(self, step: _Optional[int] = ..., manifests: _Optional[_Iterable[str]] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class CheckpointOrigin(_message.Message):
    __slots__ = ("task", "run", "region", "variant", "in_s3")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    IN_S3_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    region: str
    variant: int
    in_s3: bool
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., region: _Optional[str] = ..., variant: _Optional[int] = ..., in_s3: _Optional[bool] = ...) -> None: ...

class CheckpointCopy(_message.Message):
    __slots__ = ("origin", "checkpoint", "is_primary", "is_abandoned", "is_proven")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    IS_PRIMARY_FIELD_NUMBER: _ClassVar[int]
    IS_ABANDONED_FIELD_NUMBER: _ClassVar[int]
    IS_PROVEN_FIELD_NUMBER: _ClassVar[int]
    origin: CheckpointOrigin
    checkpoint: CheckpointRef
    is_primary: bool
    is_abandoned: bool
    is_proven: bool
    def __init__(self, origin: _Optional[_Union[CheckpointOrigin, _Mapping]] = ..., checkpoint: _Optional[_Union[CheckpointRef, _Mapping]] = ..., is_primary: _Optional[bool] = ..., is_abandoned: _Optional[bool] = ..., is_proven: _Optional[bool] = ...) -> None: ...
