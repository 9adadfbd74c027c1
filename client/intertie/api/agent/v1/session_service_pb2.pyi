from intertie.api.agent.v1 import session_pb2 as _session_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SnapshotStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SNAPSHOT_STEP_UNSPECIFIED: _ClassVar[SnapshotStep]
    SNAPSHOT_STEP_READY: _ClassVar[SnapshotStep]
    SNAPSHOT_STEP_PINNED: _ClassVar[SnapshotStep]
    SNAPSHOT_STEP_FROZEN: _ClassVar[SnapshotStep]
    SNAPSHOT_STEP_CAPTURED: _ClassVar[SnapshotStep]
    SNAPSHOT_STEP_SCANNED: _ClassVar[SnapshotStep]
SNAPSHOT_STEP_UNSPECIFIED: SnapshotStep
SNAPSHOT_STEP_READY: SnapshotStep
SNAPSHOT_STEP_PINNED: SnapshotStep
SNAPSHOT_STEP_FROZEN: SnapshotStep
SNAPSHOT_STEP_CAPTURED: SnapshotStep
SNAPSHOT_STEP_SCANNED: SnapshotStep

class AwaitRanksRequest(_message.Message):
    __slots__ = ("task", "run", "step", "is_wanted")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    IS_WANTED_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    step: SnapshotStep
    is_wanted: bool
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., step: _Optional[_Union[SnapshotStep, str]] = ..., is_wanted: _Optional[bool] = ...) -> None: ...

class AwaitRanksResponse(_message.Message):
    __slots__ = ("instant_ms",)
    INSTANT_MS_FIELD_NUMBER: _ClassVar[int]
    instant_ms: int
    def __init__(self, instant_ms: _Optional[int] = ...) -> None: ...

class AttachRequest(_message.Message):
    __slots__ = ("messages",)
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[_session_pb2.AgentMessage]
    def __init__(self, messages: _Optional[_Iterable[_Union[_session_pb2.AgentMessage, _Mapping]]] = ...) -> None: ...

class AttachResponse(_message.Message):
    __slots__ = ("messages",)
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[_session_pb2.SchedulerMessage]
    def __init__(self, messages: _Optional[_Iterable[_Union[_session_pb2.SchedulerMessage, _Mapping]]] = ...) -> None: ...
