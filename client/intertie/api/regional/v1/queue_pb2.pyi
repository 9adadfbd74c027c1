import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import pool_pb2 as _pool_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class QueueStatus(_message.Message):
    __slots__ = ("queued", "runs", "reservations", "shares")
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    RESERVATIONS_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    queued: int
    runs: _containers.RepeatedCompositeFieldContainer[QueuedRun]
    reservations: _containers.RepeatedCompositeFieldContainer[ReservedNodes]
    shares: _containers.RepeatedCompositeFieldContainer[ProjectShare]
    def __init__(self, queued: _Optional[int] = ..., runs: _Optional[_Iterable[_Union[QueuedRun, _Mapping]]] = ..., reservations: _Optional[_Iterable[_Union[ReservedNodes, _Mapping]]] = ..., shares: _Optional[_Iterable[_Union[ProjectShare, _Mapping]]] = ...) -> None: ...

class QueuedRun(_message.Message):
    __slots__ = ("task", "position", "priority", "resources", "attained_ms", "queue_time", "next_time")
    TASK_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    ATTAINED_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIME_FIELD_NUMBER: _ClassVar[int]
    NEXT_TIME_FIELD_NUMBER: _ClassVar[int]
    task: str
    position: int
    priority: str
    resources: _pool_pb2.ResourceRequest
    attained_ms: int
    queue_time: _timestamp_pb2.Timestamp
    next_time: _timestamp_pb2.Timestamp
    def __init__(self, task: _Optional[str] = ..., position: _Optional[int] = ..., priority: _Optional[str] = ..., resources: _Optional[_Union[_pool_pb2.ResourceRequest, _Mapping]] = ..., attained_ms: _Optional[int] = ..., queue_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., next_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ReservedNodes(_message.Message):
    __slots__ = ("task", "nodes", "blockers", "backfilled", "preempting", "until_time")
    TASK_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    BACKFILLED_FIELD_NUMBER: _ClassVar[int]
    PREEMPTING_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_FIELD_NUMBER: _ClassVar[int]
    task: str
    nodes: _containers.RepeatedScalarFieldContainer[str]
    blockers: int
    backfilled: int
    preempting: bool
    until_time: _timestamp_pb2.Timestamp
    def __init__(self, task: _Optional[str] = ..., nodes: _Optional[_Iterable[str]] = ..., blockers: _Optional[int] = ..., backfilled: _Optional[int] = ..., preempting: _Optional[bool] = ..., until_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ProjectShare(_message.Message):
    __slots__ = ("project", "weight", "usage_ms", "devices", "queued")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    USAGE_MS_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    project: str
    weight: int
    usage_ms: int
    devices: float
    queued: int
    def __init__(self, project: _Optional[str] = ..., weight: _Optional[int] = ..., usage_ms: _Optional[int] = ..., devices: _Optional[float] = ..., queued: _Optional[int] = ...) -> None: ...
