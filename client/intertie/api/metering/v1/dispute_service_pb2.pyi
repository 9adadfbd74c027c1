from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DisputeState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DISPUTE_STATE_UNSPECIFIED: _ClassVar[DisputeState]
    DISPUTE_STATE_OPEN: _ClassVar[DisputeState]
    DISPUTE_STATE_CREDITED: _ClassVar[DisputeState]
    DISPUTE_STATE_REJECTED: _ClassVar[DisputeState]
    DISPUTE_STATE_WITHDRAWN: _ClassVar[DisputeState]
DISPUTE_STATE_UNSPECIFIED: DisputeState
DISPUTE_STATE_OPEN: DisputeState
DISPUTE_STATE_CREDITED: DisputeState
DISPUTE_STATE_REJECTED: DisputeState
DISPUTE_STATE_WITHDRAWN: DisputeState

class Dispute(_message.Message):
    __slots__ = ("task", "number", "region", "project", "payer", "charge", "reason", "created_ms", "state", "answer", "credit_note")
    TASK_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    CHARGE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    CREDIT_NOTE_FIELD_NUMBER: _ClassVar[int]
    task: str
    number: int
    region: str
    project: str
    payer: str
    charge: str
    reason: str
    created_ms: int
    state: DisputeState
    answer: str
    credit_note: str
    def __init__(self, task: _Optional[str] = ..., number: _Optional[int] = ..., region: _Optional[str] = ..., project: _Optional[str] = ..., payer: _Optional[str] = ..., charge: _Optional[str] = ..., reason: _Optional[str] = ..., created_ms: _Optional[int] = ..., state: _Optional[_Union[DisputeState, str]] = ..., answer: _Optional[str] = ..., credit_note: _Optional[str] = ...) -> None: ...

class OpenDisputeRequest(_message.Message):
    __slots__ = ("task", "region", "reason")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    task: str
    region: str
    reason: str
    def __init__(self, task: _Optional[str] = ..., region: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class OpenDisputeResponse(_message.Message):
    __slots__ = ("disputes",)
    DISPUTES_FIELD_NUMBER: _ClassVar[int]
    disputes: _containers.RepeatedCompositeFieldContainer[Dispute]
    def __init__(self, disputes: _Optional[_Iterable[_Union[Dispute, _Mapping]]] = ...) -> None: ...

class PullDisputesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PullDisputesResponse(_message.Message):
    __slots__ = ("dispute",)
    DISPUTE_FIELD_NUMBER: _ClassVar[int]
    dispute: Dispute
    def __init__(self, dispute: _Optional[_Union[Dispute, _Mapping]] = ...) -> None: ...

class RejectDisputeRequest(_message.Message):
    __slots__ = ("task", "region", "reason")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    task: str
    region: str
    reason: str
    def __init__(self, task: _Optional[str] = ..., region: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class RejectDisputeResponse(_message.Message):
    __slots__ = ("disputes",)
    DISPUTES_FIELD_NUMBER: _ClassVar[int]
    disputes: _containers.RepeatedCompositeFieldContainer[Dispute]
    def __init__(self, disputes: _Optional[_Iterable[_Union[Dispute, _Mapping]]] = ...) -> None: ...

class IssueCreditRequest(_message.Message):
    __slots__ = ("task", "region", "reason", "payer", "amount", "start_ms", "end_ms", "borne_by", "request_id")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    START_MS_FIELD_NUMBER: _ClassVar[int]
    END_MS_FIELD_NUMBER: _ClassVar[int]
    BORNE_BY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    task: str
    region: str
    reason: str
    payer: str
    amount: str
    start_ms: int
    end_ms: int
    borne_by: str
    request_id: str
    def __init__(self, task: _Optional[str] = ..., region: _Optional[str] = ..., reason: _Optional[str] = ..., payer: _Optional[str] = ..., amount: _Optional[str] = ..., start_ms: _Optional[int] = ..., end_ms: _Optional[int] = ..., borne_by: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class IssueCreditResponse(_message.Message):
    __slots__ = ("number", "amount", "borne_by", "repeated")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    BORNE_BY_FIELD_NUMBER: _ClassVar[int]
    REPEATED_FIELD_NUMBER: _ClassVar[int]
    number: str
    amount: str
    borne_by: str
    repeated: bool
    def __init__(self, number: _Optional[str] = ..., amount: _Optional[str] = ..., borne_by: _Optional[str] = ..., repeated: _Optional[bool] = ...) -> None: ...
