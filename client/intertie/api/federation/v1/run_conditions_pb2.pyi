import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ConditionKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CONDITION_KIND_UNSPECIFIED: _ClassVar[ConditionKind]
    CONDITION_KIND_UNKILLABLE: _ClassVar[ConditionKind]
    CONDITION_KIND_STOP_UNCONFIRMED: _ClassVar[ConditionKind]
    CONDITION_KIND_CHECKPOINT_FAILING: _ClassVar[ConditionKind]
    CONDITION_KIND_POSSIBLE_HANG: _ClassVar[ConditionKind]
    CONDITION_KIND_LINK_DOWN: _ClassVar[ConditionKind]
    CONDITION_KIND_IDLE: _ClassVar[ConditionKind]
    CONDITION_KIND_DEVICE_UNUSED: _ClassVar[ConditionKind]
    CONDITION_KIND_DELAYS_GANG: _ClassVar[ConditionKind]
    CONDITION_KIND_HOME_NOT_SAVED: _ClassVar[ConditionKind]
    CONDITION_KIND_HOME_INCOMPLETE: _ClassVar[ConditionKind]
    CONDITION_KIND_HOME_SAVED: _ClassVar[ConditionKind]
    CONDITION_KIND_CHECKPOINT_BEHIND: _ClassVar[ConditionKind]
    CONDITION_KIND_MOVING_SOON: _ClassVar[ConditionKind]
    CONDITION_KIND_DISK_FULL: _ClassVar[ConditionKind]
    CONDITION_KIND_OOM_KILLED: _ClassVar[ConditionKind]
    CONDITION_KIND_SHARED_OVERWRITE: _ClassVar[ConditionKind]
    CONDITION_KIND_SHARED_LOCK: _ClassVar[ConditionKind]
    CONDITION_KIND_UNEVEN_SAVES: _ClassVar[ConditionKind]
    CONDITION_KIND_ONLY_SERVING: _ClassVar[ConditionKind]
    CONDITION_KIND_CUT_OUTPUTS: _ClassVar[ConditionKind]
    CONDITION_KIND_RESULT_NOT_STORED: _ClassVar[ConditionKind]
    CONDITION_KIND_STORE_TOO_SMALL: _ClassVar[ConditionKind]
    CONDITION_KIND_RESTORE_UNUSED: _ClassVar[ConditionKind]
    CONDITION_KIND_RESTORE_INCOMPLETE: _ClassVar[ConditionKind]
    CONDITION_KIND_CHECKPOINT_OUTDATED: _ClassVar[ConditionKind]
    CONDITION_KIND_NODE_RESERVED: _ClassVar[ConditionKind]

class ProgressStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PROGRESS_STEP_UNSPECIFIED: _ClassVar[ProgressStep]
    PROGRESS_STEP_RESOLVING: _ClassVar[ProgressStep]
    PROGRESS_STEP_WAITING_FOR_REGION: _ClassVar[ProgressStep]
    PROGRESS_STEP_WAITING_FOR_CACHE: _ClassVar[ProgressStep]
    PROGRESS_STEP_FETCHING: _ClassVar[ProgressStep]
    PROGRESS_STEP_DOWNLOADING: _ClassVar[ProgressStep]
    PROGRESS_STEP_UNPACKING: _ClassVar[ProgressStep]
    PROGRESS_STEP_BUILDING: _ClassVar[ProgressStep]
    PROGRESS_STEP_WRITING: _ClassVar[ProgressStep]
    PROGRESS_STEP_WAITING_FOR_INPUT: _ClassVar[ProgressStep]
    PROGRESS_STEP_UPLOADING: _ClassVar[ProgressStep]
    PROGRESS_STEP_RATE_LIMITED: _ClassVar[ProgressStep]
CONDITION_KIND_UNSPECIFIED: ConditionKind
CONDITION_KIND_UNKILLABLE: ConditionKind
CONDITION_KIND_STOP_UNCONFIRMED: ConditionKind
CONDITION_KIND_CHECKPOINT_FAILING: ConditionKind
CONDITION_KIND_POSSIBLE_HANG: ConditionKind
CONDITION_KIND_LINK_DOWN: ConditionKind
CONDITION_KIND_IDLE: ConditionKind
CONDITION_KIND_DEVICE_UNUSED: ConditionKind
CONDITION_KIND_DELAYS_GANG: ConditionKind
CONDITION_KIND_HOME_NOT_SAVED: ConditionKind
CONDITION_KIND_HOME_INCOMPLETE: ConditionKind
CONDITION_KIND_HOME_SAVED: ConditionKind
CONDITION_KIND_CHECKPOINT_BEHIND: ConditionKind
CONDITION_KIND_MOVING_SOON: ConditionKind
CONDITION_KIND_DISK_FULL: ConditionKind
CONDITION_KIND_OOM_KILLED: ConditionKind
CONDITION_KIND_SHARED_OVERWRITE: ConditionKind
CONDITION_KIND_SHARED_LOCK: ConditionKind
CONDITION_KIND_UNEVEN_SAVES: ConditionKind
CONDITION_KIND_ONLY_SERVING: ConditionKind
CONDITION_KIND_CUT_OUTPUTS: ConditionKind
CONDITION_KIND_RESULT_NOT_STORED: ConditionKind
CONDITION_KIND_STORE_TOO_SMALL: ConditionKind
CONDITION_KIND_RESTORE_UNUSED: ConditionKind
CONDITION_KIND_RESTORE_INCOMPLETE: ConditionKind
CONDITION_KIND_CHECKPOINT_OUTDATED: ConditionKind
CONDITION_KIND_NODE_RESERVED: ConditionKind
PROGRESS_STEP_UNSPECIFIED: ProgressStep
PROGRESS_STEP_RESOLVING: ProgressStep
PROGRESS_STEP_WAITING_FOR_REGION: ProgressStep
PROGRESS_STEP_WAITING_FOR_CACHE: ProgressStep
PROGRESS_STEP_FETCHING: ProgressStep
PROGRESS_STEP_DOWNLOADING: ProgressStep
PROGRESS_STEP_UNPACKING: ProgressStep
PROGRESS_STEP_BUILDING: ProgressStep
PROGRESS_STEP_WRITING: ProgressStep
PROGRESS_STEP_WAITING_FOR_INPUT: ProgressStep
PROGRESS_STEP_UPLOADING: ProgressStep
PROGRESS_STEP_RATE_LIMITED: ProgressStep

class RunCondition(_message.Message):
    __slots__ = ("kind", "since_time", "detail", "rank", "port")
    KIND_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    kind: ConditionKind
    since_time: _timestamp_pb2.Timestamp
    detail: str
    rank: int
    port: int
    def __init__(self, kind: _Optional[_Union[ConditionKind, str]] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., detail: _Optional[str] = ..., rank: _Optional[int] = ..., port: _Optional[int] = ...) -> None: ...

class StagingProgress(_message.Message):
    __slots__ = ("step", "field", "done_bytes", "total_bytes", "bytes_per_s", "detail", "rank")
    STEP_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    step: ProgressStep
    field: str
    done_bytes: int
    total_bytes: int
    bytes_per_s: int
    detail: str
    rank: int
    def __init__(self, step: _Optional[_Union[ProgressStep, str]] = ..., field: _Optional[str] = ..., done_bytes: _Optional[int] = ..., total_bytes: _Optional[int] = ..., bytes_per_s: _Optional[int] = ..., detail: _Optional[str] = ..., rank: _Optional[int] = ...) -> None: ...
