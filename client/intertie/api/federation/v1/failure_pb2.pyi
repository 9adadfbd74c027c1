import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EvidenceSource(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVIDENCE_SOURCE_UNSPECIFIED: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_KERNEL: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_DEVICE: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_WATCHDOG: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_EXIT: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_LOG: _ClassVar[EvidenceSource]
    EVIDENCE_SOURCE_PROBE: _ClassVar[EvidenceSource]
EVIDENCE_SOURCE_UNSPECIFIED: EvidenceSource
EVIDENCE_SOURCE_KERNEL: EvidenceSource
EVIDENCE_SOURCE_DEVICE: EvidenceSource
EVIDENCE_SOURCE_WATCHDOG: EvidenceSource
EVIDENCE_SOURCE_EXIT: EvidenceSource
EVIDENCE_SOURCE_LOG: EvidenceSource
EVIDENCE_SOURCE_PROBE: EvidenceSource

class Diagnosis(_message.Message):
    __slots__ = ("failure_class", "confidence", "source", "summary", "evidence", "action", "device", "event_time", "is_symptom")
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    CONFIDENCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    EVIDENCE_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    DEVICE_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    IS_SYMPTOM_FIELD_NUMBER: _ClassVar[int]
    failure_class: _states_pb2.FailureClass
    confidence: float
    source: EvidenceSource
    summary: str
    evidence: str
    action: str
    device: str
    event_time: _timestamp_pb2.Timestamp
    is_symptom: bool
    def __init__(self, failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., confidence: _Optional[float] = ..., source: _Optional[_Union[EvidenceSource, str]] = ..., summary: _Optional[str] = ..., evidence: _Optional[str] = ..., action: _Optional[str] = ..., device: _Optional[str] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., is_symptom: _Optional[bool] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("node", "outcome", "failure_class", "signature", "message", "region", "run", "diagnosis", "placement", "is_retried", "checkpoint_step", "memory_bytes", "device_memory_bytes", "is_only_node", "is_node_fault", "is_lease_expiry", "runtime")
    NODE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    FAILURE_CLASS_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    DIAGNOSIS_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    IS_RETRIED_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_STEP_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_ONLY_NODE_FIELD_NUMBER: _ClassVar[int]
    IS_NODE_FAULT_FIELD_NUMBER: _ClassVar[int]
    IS_LEASE_EXPIRY_FIELD_NUMBER: _ClassVar[int]
    RUNTIME_FIELD_NUMBER: _ClassVar[int]
    node: str
    outcome: _states_pb2.Outcome
    failure_class: _states_pb2.FailureClass
    signature: str
    message: str
    region: str
    run: int
    diagnosis: Diagnosis
    placement: int
    is_retried: bool
    checkpoint_step: int
    memory_bytes: int
    device_memory_bytes: int
    is_only_node: bool
    is_node_fault: bool
    is_lease_expiry: bool
    runtime: str
    def __init__(self, node: _Optional[str] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., failure_class: _Optional[_Union[_states_pb2.FailureClass, str]] = ..., signature: _Optional[str] = ..., message: _Optional[str] = ..., region: _Optional[str] = ..., run: _Optional[int] = ..., diagnosis: _Optional[_Union[Diagnosis, _Mapping]] = ..., placement: _Optional[int] = ..., is_retried: _Optional[bool] = ..., checkpoint_step: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., device_memory_bytes: _Optional[int] = ..., is_only_node: _Optional[bool] = ..., is_node_fault: _Optional[bool] = ..., is_lease_expiry: _Optional[bool] = ..., runtime: _Optional[str] = ...) -> None: ...

class Held(_message.Message):
    __slots__ = ("code", "reason", "remedy", "since_time", "failures", "is_expiring")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    IS_EXPIRING_FIELD_NUMBER: _ClassVar[int]
    code: str
    reason: str
    remedy: str
    since_time: _timestamp_pb2.Timestamp
    failures: _containers.RepeatedCompositeFieldContainer[Failure]
    is_expiring: bool
    def __init__(self, code: _Optional[str] = ..., reason: _Optional[str] = ..., remedy: _Optional[str] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., failures: _Optional[_Iterable[_Union[Failure, _Mapping]]] = ..., is_expiring: _Optional[bool] = ...) -> None: ...

class Attestation(_message.Message):
    __slots__ = ("by", "event_time", "reason")
    BY_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    by: str
    event_time: _timestamp_pb2.Timestamp
    reason: str
    def __init__(self, by: _Optional[str] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., reason: _Optional[str] = ...) -> None: ...

class CircuitBreakerStatus(_message.Message):
    __slots__ = ("is_open", "reason", "since_time", "unreachable", "held", "next_time")
    IS_OPEN_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    NEXT_TIME_FIELD_NUMBER: _ClassVar[int]
    is_open: bool
    reason: str
    since_time: _timestamp_pb2.Timestamp
    unreachable: _containers.RepeatedScalarFieldContainer[str]
    held: int
    next_time: _timestamp_pb2.Timestamp
    def __init__(self, is_open: _Optional[bool] = ..., reason: _Optional[str] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., unreachable: _Optional[_Iterable[str]] = ..., held: _Optional[int] = ..., next_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
