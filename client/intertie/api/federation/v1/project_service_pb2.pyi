import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.type import money_pb2 as _money_pb2
from intertie.api.federation.v1 import states_pb2 as _states_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Project(_message.Message):
    __slots__ = ("id", "weight", "max_priority", "create_time", "usage_ms", "update_time", "payer", "monthly_budget", "quotas", "trust", "quota_usage", "spent", "location", "home", "on_disconnect", "user_limits")
    ID_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    MAX_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    USAGE_MS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    MONTHLY_BUDGET_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    TRUST_FIELD_NUMBER: _ClassVar[int]
    QUOTA_USAGE_FIELD_NUMBER: _ClassVar[int]
    SPENT_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    HOME_FIELD_NUMBER: _ClassVar[int]
    ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    USER_LIMITS_FIELD_NUMBER: _ClassVar[int]
    id: str
    weight: int
    max_priority: _task_spec_pb2.Priority
    create_time: _timestamp_pb2.Timestamp
    usage_ms: int
    update_time: _timestamp_pb2.Timestamp
    payer: str
    monthly_budget: _money_pb2.Money
    quotas: Quotas
    trust: ProjectTrust
    quota_usage: Quotas
    spent: _money_pb2.Money
    location: str
    home: str
    on_disconnect: _states_pb2.OnDisconnect
    user_limits: _containers.RepeatedCompositeFieldContainer[UserLimit]
    def __init__(self, id: _Optional[str] = ..., weight: _Optional[int] = ..., max_priority: _Optional[_Union[_task_spec_pb2.Priority, str]] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., usage_ms: _Optional[int] = ..., update_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., payer: _Optional[str] = ..., monthly_budget: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ..., trust: _Optional[_Union[ProjectTrust, _Mapping]] = ..., quota_usage: _Optional[_Union[Quotas, _Mapping]] = ..., spent: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., location: _Optional[str] = ..., home: _Optional[str] = ..., on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ..., user_limits: _Optional[_Iterable[_Union[UserLimit, _Mapping]]] = ...) -> None: ...

class UserLimit(_message.Message):
    __slots__ = ("user", "device_millis", "until_time")
    USER_FIELD_NUMBER: _ClassVar[int]
    DEVICE_MILLIS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_FIELD_NUMBER: _ClassVar[int]
    user: str
    device_millis: int
    until_time: _timestamp_pb2.Timestamp
    def __init__(self, user: _Optional[str] = ..., device_millis: _Optional[int] = ..., until_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Quotas(_message.Message):
    __slots__ = ("device_millis", "queued_tasks", "spec_bytes", "stored_bytes", "requests_per_second", "user_device_millis")
    DEVICE_MILLIS_FIELD_NUMBER: _ClassVar[int]
    QUEUED_TASKS_FIELD_NUMBER: _ClassVar[int]
    SPEC_BYTES_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    USER_DEVICE_MILLIS_FIELD_NUMBER: _ClassVar[int]
    device_millis: int
    queued_tasks: int
    spec_bytes: int
    stored_bytes: int
    requests_per_second: int
    user_device_millis: int
    def __init__(self, device_millis: _Optional[int] = ..., queued_tasks: _Optional[int] = ..., spec_bytes: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., requests_per_second: _Optional[int] = ..., user_device_millis: _Optional[int] = ...) -> None: ...

class ProjectSettings(_message.Message):
    __slots__ = ("payer", "weight", "max_priority", "monthly_budget", "quotas", "reset", "location", "user_limit")
    PAYER_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    MAX_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    MONTHLY_BUDGET_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    USER_LIMIT_FIELD_NUMBER: _ClassVar[int]
    payer: str
    weight: int
    max_priority: _task_spec_pb2.Priority
    monthly_budget: _money_pb2.Money
    quotas: Quotas
    reset: _containers.RepeatedScalarFieldContainer[str]
    location: str
    user_limit: UserLimit
    def __init__(self, payer: _Optional[str] = ..., weight: _Optional[int] = ..., max_priority: _Optional[_Union[_task_spec_pb2.Priority, str]] = ..., monthly_budget: _Optional[_Union[_money_pb2.Money, _Mapping]] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ..., reset: _Optional[_Iterable[str]] = ..., location: _Optional[str] = ..., user_limit: _Optional[_Union[UserLimit, _Mapping]] = ...) -> None: ...

class ProjectTrust(_message.Message):
    __slots__ = ("regions", "within", "not_within", "allow_relay")
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    NOT_WITHIN_FIELD_NUMBER: _ClassVar[int]
    ALLOW_RELAY_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedScalarFieldContainer[str]
    within: _containers.RepeatedScalarFieldContainer[str]
    not_within: _containers.RepeatedScalarFieldContainer[str]
    allow_relay: bool
    def __init__(self, regions: _Optional[_Iterable[str]] = ..., within: _Optional[_Iterable[str]] = ..., not_within: _Optional[_Iterable[str]] = ..., allow_relay: _Optional[bool] = ...) -> None: ...

class GetProjectTrustRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class SetProjectTrustRequest(_message.Message):
    __slots__ = ("name", "trust", "stop_runs", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TRUST_FIELD_NUMBER: _ClassVar[int]
    STOP_RUNS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    trust: ProjectTrust
    stop_runs: bool
    reason: str
    def __init__(self, name: _Optional[str] = ..., trust: _Optional[_Union[ProjectTrust, _Mapping]] = ..., stop_runs: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class SetProjectHomeRequest(_message.Message):
    __slots__ = ("name", "home", "on_disconnect", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    HOME_FIELD_NUMBER: _ClassVar[int]
    ON_DISCONNECT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    home: str
    on_disconnect: _states_pb2.OnDisconnect
    reason: str
    def __init__(self, name: _Optional[str] = ..., home: _Optional[str] = ..., on_disconnect: _Optional[_Union[_states_pb2.OnDisconnect, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class GetProjectRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListProjectsRequest(_message.Message):
    __slots__ = ("page_size", "page_token")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListProjectsResponse(_message.Message):
    __slots__ = ("projects", "next_page_token")
    PROJECTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    projects: _containers.RepeatedCompositeFieldContainer[Project]
    next_page_token: str
    def __init__(self, projects: _Optional[_Iterable[_Union[Project, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CreateProjectRequest(_message.Message):
    __slots__ = ("name", "settings", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    settings: ProjectSettings
    reason: str
    def __init__(self, name: _Optional[str] = ..., settings: _Optional[_Union[ProjectSettings, _Mapping]] = ..., reason: _Optional[str] = ...) -> None: ...

class UpdateProjectRequest(_message.Message):
    __slots__ = ("name", "settings", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    settings: ProjectSettings
    reason: str
    def __init__(self, name: _Optional[str] = ..., settings: _Optional[_Union[ProjectSettings, _Mapping]] = ..., reason: _Optional[str] = ...) -> None: ...

class GetActivityRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class Activity(_message.Message):
    __slots__ = ("counts", "moves")
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.RepeatedCompositeFieldContainer[TaskCount]
    moves: _containers.RepeatedCompositeFieldContainer[Move]
    def __init__(self, counts: _Optional[_Iterable[_Union[TaskCount, _Mapping]]] = ..., moves: _Optional[_Iterable[_Union[Move, _Mapping]]] = ...) -> None: ...

class TaskCount(_message.Message):
    __slots__ = ("state", "region", "count")
    STATE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    state: _states_pb2.TaskState
    region: str
    count: int
    def __init__(self, state: _Optional[_Union[_states_pb2.TaskState, str]] = ..., region: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class Move(_message.Message):
    __slots__ = ("task", "display_name", "source", "target", "outcome", "event_time")
    TASK_FIELD_NUMBER: _ClassVar[int]
    DISPLAY_NAME_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    task: str
    display_name: str
    source: str
    target: str
    outcome: _states_pb2.Outcome
    event_time: _timestamp_pb2.Timestamp
    def __init__(self, task: _Optional[str] = ..., display_name: _Optional[str] = ..., source: _Optional[str] = ..., target: _Optional[str] = ..., outcome: _Optional[_Union[_states_pb2.Outcome, str]] = ..., event_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
