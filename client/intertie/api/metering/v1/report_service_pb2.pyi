from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReportKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPORT_KIND_UNSPECIFIED: _ClassVar[ReportKind]
    REPORT_KIND_USAGE: _ClassVar[ReportKind]
    REPORT_KIND_FOCUS: _ClassVar[ReportKind]
    REPORT_KIND_SETTLEMENT: _ClassVar[ReportKind]
    REPORT_KIND_PAYBACK: _ClassVar[ReportKind]
    REPORT_KIND_RECONCILE: _ClassVar[ReportKind]
REPORT_KIND_UNSPECIFIED: ReportKind
REPORT_KIND_USAGE: ReportKind
REPORT_KIND_FOCUS: ReportKind
REPORT_KIND_SETTLEMENT: ReportKind
REPORT_KIND_PAYBACK: ReportKind
REPORT_KIND_RECONCILE: ReportKind

class ReadReportRequest(_message.Message):
    __slots__ = ("kind", "month", "group_by", "payer", "region", "hardware_cost", "monthly_cost", "since", "until", "where", "invoice")
    KIND_FIELD_NUMBER: _ClassVar[int]
    MONTH_FIELD_NUMBER: _ClassVar[int]
    GROUP_BY_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    HARDWARE_COST_FIELD_NUMBER: _ClassVar[int]
    MONTHLY_COST_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    INVOICE_FIELD_NUMBER: _ClassVar[int]
    kind: ReportKind
    month: str
    group_by: str
    payer: str
    region: str
    hardware_cost: str
    monthly_cost: str
    since: str
    until: str
    where: _containers.RepeatedScalarFieldContainer[str]
    invoice: str
    def __init__(self, kind: _Optional[_Union[ReportKind, str]] = ..., month: _Optional[str] = ..., group_by: _Optional[str] = ..., payer: _Optional[str] = ..., region: _Optional[str] = ..., hardware_cost: _Optional[str] = ..., monthly_cost: _Optional[str] = ..., since: _Optional[str] = ..., until: _Optional[str] = ..., where: _Optional[_Iterable[str]] = ..., invoice: _Optional[str] = ...) -> None: ...

class ReadReportResponse(_message.Message):
    __slots__ = ("columns", "rows", "notice")
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    NOTICE_FIELD_NUMBER: _ClassVar[int]
    columns: _containers.RepeatedCompositeFieldContainer[ReportColumn]
    rows: _containers.RepeatedCompositeFieldContainer[ReportRow]
    notice: str
    def __init__(self, columns: _Optional[_Iterable[_Union[ReportColumn, _Mapping]]] = ..., rows: _Optional[_Iterable[_Union[ReportRow, _Mapping]]] = ..., notice: _Optional[str] = ...) -> None: ...

class ReportColumn(_message.Message):
    __slots__ = ("name", "type")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ...) -> None: ...

class ReportRow(_message.Message):
    __slots__ = ("cells",)
    CELLS_FIELD_NUMBER: _ClassVar[int]
    cells: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cells: _Optional[_Iterable[str]] = ...) -> None: ...

class GetEarningsRequest(_message.Message):
    __slots__ = ("month",)
    MONTH_FIELD_NUMBER: _ClassVar[int]
    month: str
    def __init__(self, month: _Optional[str] = ...) -> None: ...

class GetEarningsResponse(_message.Message):
    __slots__ = ("amounts",)
    AMOUNTS_FIELD_NUMBER: _ClassVar[int]
    amounts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, amounts: _Optional[_Iterable[str]] = ...) -> None: ...
