from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PullEntriesRequest(_message.Message):
    __slots__ = ("origin", "start", "end")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    origin: str
    start: int
    end: int
    def __init__(self, origin: _Optional[str] = ..., start: _Optional[int] = ..., end: _Optional[int] = ...) -> None: ...

class PullEntriesResponse(_message.Message):
    __slots__ = ("origin", "start", "entries", "hashes")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    origin: str
    start: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    hashes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, origin: _Optional[str] = ..., start: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ..., hashes: _Optional[_Iterable[bytes]] = ...) -> None: ...

class FollowEntriesRequest(_message.Message):
    __slots__ = ("origin", "cursor")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    origin: str
    cursor: bytes
    def __init__(self, origin: _Optional[str] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class FollowEntriesResponse(_message.Message):
    __slots__ = ("page", "checkpoint")
    PAGE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    page: PullEntriesResponse
    checkpoint: bytes
    def __init__(self, page: _Optional[_Union[PullEntriesResponse, _Mapping]] = ..., checkpoint: _Optional[bytes] = ...) -> None: ...

class GetLogCheckpointRequest(_message.Message):
    __slots__ = ("origin",)
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    origin: str
    def __init__(self, origin: _Optional[str] = ...) -> None: ...

class GetLogCheckpointResponse(_message.Message):
    __slots__ = ("notes",)
    NOTES_FIELD_NUMBER: _ClassVar[int]
    notes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, notes: _Optional[_Iterable[bytes]] = ...) -> None: ...

class GetReceiptRequest(_message.Message):
    __slots__ = ("origin", "seq")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    origin: str
    seq: int
    def __init__(self, origin: _Optional[str] = ..., seq: _Optional[int] = ...) -> None: ...

class GetReceiptResponse(_message.Message):
    __slots__ = ("receipt",)
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    receipt: bytes
    def __init__(self, receipt: _Optional[bytes] = ...) -> None: ...

class GetTrustFileRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetTrustFileResponse(_message.Message):
    __slots__ = ("trust", "grant_keys", "successions")
    TRUST_FIELD_NUMBER: _ClassVar[int]
    GRANT_KEYS_FIELD_NUMBER: _ClassVar[int]
    SUCCESSIONS_FIELD_NUMBER: _ClassVar[int]
    trust: bytes
    grant_keys: bytes
    successions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, trust: _Optional[bytes] = ..., grant_keys: _Optional[bytes] = ..., successions: _Optional[_Iterable[str]] = ...) -> None: ...

class GetGrantsRequest(_message.Message):
    __slots__ = ("sha256",)
    SHA256_FIELD_NUMBER: _ClassVar[int]
    sha256: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sha256: _Optional[_Iterable[str]] = ...) -> None: ...

class GetGrantsResponse(_message.Message):
    __slots__ = ("grants",)
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    grants: _containers.RepeatedCompositeFieldContainer[SignedGrant]
    def __init__(self, grants: _Optional[_Iterable[_Union[SignedGrant, _Mapping]]] = ...) -> None: ...

class SignedGrant(_message.Message):
    __slots__ = ("grant", "index", "proof", "envelope", "observation")
    GRANT_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    OBSERVATION_FIELD_NUMBER: _ClassVar[int]
    grant: bytes
    index: int
    proof: _containers.RepeatedScalarFieldContainer[bytes]
    envelope: bytes
    observation: bytes
    def __init__(self, grant: _Optional[bytes] = ..., index: _Optional[int] = ..., proof: _Optional[_Iterable[bytes]] = ..., envelope: _Optional[bytes] = ..., observation: _Optional[bytes] = ...) -> None: ...

class GetStatementRequest(_message.Message):
    __slots__ = ("payer", "start_ms", "end_ms", "groups")
    PAYER_FIELD_NUMBER: _ClassVar[int]
    START_MS_FIELD_NUMBER: _ClassVar[int]
    END_MS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    payer: str
    start_ms: int
    end_ms: int
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, payer: _Optional[str] = ..., start_ms: _Optional[int] = ..., end_ms: _Optional[int] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class GetStatementResponse(_message.Message):
    __slots__ = ("statement", "envelope")
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    statement: bytes
    envelope: bytes
    def __init__(self, statement: _Optional[bytes] = ..., envelope: _Optional[bytes] = ...) -> None: ...

class ClosePeriodRequest(_message.Message):
    __slots__ = ("period", "early")
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    EARLY_FIELD_NUMBER: _ClassVar[int]
    period: str
    early: bool
    def __init__(self, period: _Optional[str] = ..., early: _Optional[bool] = ...) -> None: ...

class ClosePeriodResponse(_message.Message):
    __slots__ = ("closed", "previous_serial", "warnings")
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_SERIAL_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    closed: bool
    previous_serial: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, closed: _Optional[bool] = ..., previous_serial: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class PullInvoicesRequest(_message.Message):
    __slots__ = ("period", "payer", "number", "after_serial")
    PERIOD_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    AFTER_SERIAL_FIELD_NUMBER: _ClassVar[int]
    period: str
    payer: str
    number: str
    after_serial: int
    def __init__(self, period: _Optional[str] = ..., payer: _Optional[str] = ..., number: _Optional[str] = ..., after_serial: _Optional[int] = ...) -> None: ...

class PullInvoicesResponse(_message.Message):
    __slots__ = ("data", "last")
    DATA_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    last: bool
    def __init__(self, data: _Optional[bytes] = ..., last: _Optional[bool] = ...) -> None: ...

class PublishTariffRequest(_message.Message):
    __slots__ = ("tariff", "region", "allow_large_change")
    TARIFF_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ALLOW_LARGE_CHANGE_FIELD_NUMBER: _ClassVar[int]
    tariff: bytes
    region: str
    allow_large_change: bool
    def __init__(self, tariff: _Optional[bytes] = ..., region: _Optional[str] = ..., allow_large_change: _Optional[bool] = ...) -> None: ...

class GetPriceListsRequest(_message.Message):
    __slots__ = ("version",)
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: str
    def __init__(self, version: _Optional[str] = ...) -> None: ...

class GetPriceListsResponse(_message.Message):
    __slots__ = ("lists",)
    LISTS_FIELD_NUMBER: _ClassVar[int]
    lists: _containers.RepeatedCompositeFieldContainer[SignedPriceList]
    def __init__(self, lists: _Optional[_Iterable[_Union[SignedPriceList, _Mapping]]] = ...) -> None: ...

class SignedPriceList(_message.Message):
    __slots__ = ("envelope", "common", "regions")
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    COMMON_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    envelope: bytes
    common: bool
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, envelope: _Optional[bytes] = ..., common: _Optional[bool] = ..., regions: _Optional[_Iterable[str]] = ...) -> None: ...

class ArchiveLogsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ArchiveLogsResponse(_message.Message):
    __slots__ = ("logs",)
    LOGS_FIELD_NUMBER: _ClassVar[int]
    logs: _containers.RepeatedCompositeFieldContainer[ArchivedLog]
    def __init__(self, logs: _Optional[_Iterable[_Union[ArchivedLog, _Mapping]]] = ...) -> None: ...

class ArchivedLog(_message.Message):
    __slots__ = ("origin", "size", "archived_size")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_SIZE_FIELD_NUMBER: _ClassVar[int]
    origin: str
    size: int
    archived_size: int
    def __init__(self, origin: _Optional[str] = ..., size: _Optional[int] = ..., archived_size: _Optional[int] = ...) -> None: ...

class ImportInvoiceRequest(_message.Message):
    __slots__ = ("envelope",)
    ENVELOPE_FIELD_NUMBER: _ClassVar[int]
    envelope: bytes
    def __init__(self, envelope: _Optional[bytes] = ...) -> None: ...

class ImportInvoiceResponse(_message.Message):
    __slots__ = ("number", "imported")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_FIELD_NUMBER: _ClassVar[int]
    number: str
    imported: bool
    def __init__(self, number: _Optional[str] = ..., imported: _Optional[bool] = ...) -> None: ...

class GetWitnessedRequest(_message.Message):
    __slots__ = ("origin",)
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    origin: str
    def __init__(self, origin: _Optional[str] = ...) -> None: ...

class GetWitnessedResponse(_message.Message):
    __slots__ = ("note", "mirrored_size", "archived_size")
    NOTE_FIELD_NUMBER: _ClassVar[int]
    MIRRORED_SIZE_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_SIZE_FIELD_NUMBER: _ClassVar[int]
    note: bytes
    mirrored_size: int
    archived_size: int
    def __init__(self, note: _Optional[bytes] = ..., mirrored_size: _Optional[int] = ..., archived_size: _Optional[int] = ...) -> None: ...

class AddLogCheckpointRequest(_message.Message):
    __slots__ = ("body",)
    BODY_FIELD_NUMBER: _ClassVar[int]
    body: bytes
    def __init__(self, body: _Optional[bytes] = ...) -> None: ...

class AddLogCheckpointResponse(_message.Message):
    __slots__ = ("status", "content_type", "body")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    status: int
    content_type: str
    body: bytes
    def __init__(self, status: _Optional[int] = ..., content_type: _Optional[str] = ..., body: _Optional[bytes] = ...) -> None: ...

class PushEntriesRequest(_message.Message):
    __slots__ = ("origin", "start", "entries")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    origin: str
    start: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, origin: _Optional[str] = ..., start: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PushEntriesResponse(_message.Message):
    __slots__ = ("mirrored_size",)
    MIRRORED_SIZE_FIELD_NUMBER: _ClassVar[int]
    mirrored_size: int
    def __init__(self, mirrored_size: _Optional[int] = ...) -> None: ...
