from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PartnerState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PARTNER_STATE_UNSPECIFIED: _ClassVar[PartnerState]
    PARTNER_STATE_JOINING: _ClassVar[PartnerState]
    PARTNER_STATE_ACTIVE: _ClassVar[PartnerState]
    PARTNER_STATE_LEAVING: _ClassVar[PartnerState]
    PARTNER_STATE_BROKEN: _ClassVar[PartnerState]
    PARTNER_STATE_REMOVED: _ClassVar[PartnerState]
    PARTNER_STATE_ENDED: _ClassVar[PartnerState]
PARTNER_STATE_UNSPECIFIED: PartnerState
PARTNER_STATE_JOINING: PartnerState
PARTNER_STATE_ACTIVE: PartnerState
PARTNER_STATE_LEAVING: PartnerState
PARTNER_STATE_BROKEN: PartnerState
PARTNER_STATE_REMOVED: PartnerState
PARTNER_STATE_ENDED: PartnerState

class PartnerStatus(_message.Message):
    __slots__ = ("name", "state", "region", "trust_domain", "endpoints", "connected", "runs", "stored_bytes", "handover_tasks", "handover_bytes", "unwitnessed_records", "problem", "owes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    TRUST_DOMAIN_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_TASKS_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNWITNESSED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    OWES_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: PartnerState
    region: str
    trust_domain: str
    endpoints: _containers.RepeatedScalarFieldContainer[str]
    connected: bool
    runs: int
    stored_bytes: int
    handover_tasks: int
    handover_bytes: int
    unwitnessed_records: int
    problem: str
    owes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., state: _Optional[_Union[PartnerState, str]] = ..., region: _Optional[str] = ..., trust_domain: _Optional[str] = ..., endpoints: _Optional[_Iterable[str]] = ..., connected: _Optional[bool] = ..., runs: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., handover_tasks: _Optional[int] = ..., handover_bytes: _Optional[int] = ..., unwitnessed_records: _Optional[int] = ..., problem: _Optional[str] = ..., owes: _Optional[_Iterable[str]] = ...) -> None: ...

class AddPartnerRequest(_message.Message):
    __slots__ = ("name", "token")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    token: str
    def __init__(self, name: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class ListPartnersRequest(_message.Message):
    __slots__ = ("month",)
    MONTH_FIELD_NUMBER: _ClassVar[int]
    month: str
    def __init__(self, month: _Optional[str] = ...) -> None: ...

class ListPartnersResponse(_message.Message):
    __slots__ = ("partners",)
    PARTNERS_FIELD_NUMBER: _ClassVar[int]
    partners: _containers.RepeatedCompositeFieldContainer[PartnerStatus]
    def __init__(self, partners: _Optional[_Iterable[_Union[PartnerStatus, _Mapping]]] = ...) -> None: ...

class RemovePartnerRequest(_message.Message):
    __slots__ = ("name", "discard")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    name: str
    discard: bool
    def __init__(self, name: _Optional[str] = ..., discard: _Optional[bool] = ...) -> None: ...
