from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ClaimOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CLAIM_OUTCOME_UNSPECIFIED: _ClassVar[ClaimOutcome]
    CLAIM_OUTCOME_CACHED: _ClassVar[ClaimOutcome]
    CLAIM_OUTCOME_GRANTED: _ClassVar[ClaimOutcome]
    CLAIM_OUTCOME_WAIT: _ClassVar[ClaimOutcome]
    CLAIM_OUTCOME_REFUSED: _ClassVar[ClaimOutcome]
CLAIM_OUTCOME_UNSPECIFIED: ClaimOutcome
CLAIM_OUTCOME_CACHED: ClaimOutcome
CLAIM_OUTCOME_GRANTED: ClaimOutcome
CLAIM_OUTCOME_WAIT: ClaimOutcome
CLAIM_OUTCOME_REFUSED: ClaimOutcome

class ClaimInputRequest(_message.Message):
    __slots__ = ("task", "run", "claim", "source", "version", "credentials", "size_bytes", "done_bytes", "cache_key", "damaged_index")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CREDENTIALS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CACHE_KEY_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_INDEX_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    claim: str
    source: str
    version: str
    credentials: str
    size_bytes: int
    done_bytes: int
    cache_key: str
    damaged_index: str
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., claim: _Optional[str] = ..., source: _Optional[str] = ..., version: _Optional[str] = ..., credentials: _Optional[str] = ..., size_bytes: _Optional[int] = ..., done_bytes: _Optional[int] = ..., cache_key: _Optional[str] = ..., damaged_index: _Optional[str] = ...) -> None: ...

class ClaimInputResponse(_message.Message):
    __slots__ = ("outcome", "entry_id", "index", "done_bytes")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ENTRY_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    outcome: ClaimOutcome
    entry_id: str
    index: str
    done_bytes: int
    def __init__(self, outcome: _Optional[_Union[ClaimOutcome, str]] = ..., entry_id: _Optional[str] = ..., index: _Optional[str] = ..., done_bytes: _Optional[int] = ...) -> None: ...

class ReleaseInputRequest(_message.Message):
    __slots__ = ("claim", "index", "is_complete")
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    claim: str
    index: str
    is_complete: bool
    def __init__(self, claim: _Optional[str] = ..., index: _Optional[str] = ..., is_complete: _Optional[bool] = ...) -> None: ...

class ReleaseInputResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
