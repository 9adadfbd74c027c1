from google.rpc import status_pb2 as _status_pb2
from intertie.api.federation.v1 import blob_service_pb2 as _blob_service_pb2
from intertie.api.federation.v1 import files_pb2 as _files_pb2
from intertie.api.federation.v1 import gateway_pb2 as _gateway_pb2
from intertie.api.federation.v1 import member_outputs_pb2 as _member_outputs_pb2
from intertie.api.federation.v1 import task_pb2 as _task_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class LocatePayloadRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class LocatePayloadResponse(_message.Message):
    __slots__ = ("regions",)
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, regions: _Optional[_Iterable[str]] = ...) -> None: ...

class CreateTaskRequest(_message.Message):
    __slots__ = ("parent", "spec", "request_id", "validate_only", "fail_if_unmatched", "pending_uploads", "canonical_spec")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    VALIDATE_ONLY_FIELD_NUMBER: _ClassVar[int]
    FAIL_IF_UNMATCHED_FIELD_NUMBER: _ClassVar[int]
    PENDING_UPLOADS_FIELD_NUMBER: _ClassVar[int]
    CANONICAL_SPEC_FIELD_NUMBER: _ClassVar[int]
    parent: str
    spec: _task_spec_pb2.TaskSpec
    request_id: str
    validate_only: bool
    fail_if_unmatched: bool
    pending_uploads: _containers.RepeatedScalarFieldContainer[str]
    canonical_spec: bytes
    def __init__(self, parent: _Optional[str] = ..., spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ..., request_id: _Optional[str] = ..., validate_only: _Optional[bool] = ..., fail_if_unmatched: _Optional[bool] = ..., pending_uploads: _Optional[_Iterable[str]] = ..., canonical_spec: _Optional[bytes] = ...) -> None: ...

class CheckResidencyRequest(_message.Message):
    __slots__ = ("parent", "spec")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    parent: str
    spec: _task_spec_pb2.TaskSpec
    def __init__(self, parent: _Optional[str] = ..., spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ...) -> None: ...

class CheckResidencyResponse(_message.Message):
    __slots__ = ("gateways", "relay_allowed", "residency")
    GATEWAYS_FIELD_NUMBER: _ClassVar[int]
    RELAY_ALLOWED_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    gateways: _containers.RepeatedScalarFieldContainer[str]
    relay_allowed: bool
    residency: _task_spec_pb2.Residency
    def __init__(self, gateways: _Optional[_Iterable[str]] = ..., relay_allowed: _Optional[bool] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ...) -> None: ...

class RunLocation(_message.Message):
    __slots__ = ("n", "region", "listing_sha256", "is_continued")
    N_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    LISTING_SHA256_FIELD_NUMBER: _ClassVar[int]
    IS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    n: int
    region: str
    listing_sha256: str
    is_continued: bool
    def __init__(self, n: _Optional[int] = ..., region: _Optional[str] = ..., listing_sha256: _Optional[str] = ..., is_continued: _Optional[bool] = ...) -> None: ...

class BatchCreateTasksItem(_message.Message):
    __slots__ = ("spec", "request_id", "canonical_spec")
    SPEC_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    CANONICAL_SPEC_FIELD_NUMBER: _ClassVar[int]
    spec: _task_spec_pb2.TaskSpec
    request_id: str
    canonical_spec: bytes
    def __init__(self, spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ..., request_id: _Optional[str] = ..., canonical_spec: _Optional[bytes] = ...) -> None: ...

class BatchCreateTasksRequest(_message.Message):
    __slots__ = ("parent", "requests")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    parent: str
    requests: _containers.RepeatedCompositeFieldContainer[BatchCreateTasksItem]
    def __init__(self, parent: _Optional[str] = ..., requests: _Optional[_Iterable[_Union[BatchCreateTasksItem, _Mapping]]] = ...) -> None: ...

class BatchCreateTasksResult(_message.Message):
    __slots__ = ("task", "status")
    TASK_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    task: str
    status: _status_pb2.Status
    def __init__(self, task: _Optional[str] = ..., status: _Optional[_Union[_status_pb2.Status, _Mapping]] = ...) -> None: ...

class BatchCreateTasksResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchCreateTasksResult]
    def __init__(self, results: _Optional[_Iterable[_Union[BatchCreateTasksResult, _Mapping]]] = ...) -> None: ...

class GetTaskRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListTasksRequest(_message.Message):
    __slots__ = ("parent", "page_size", "page_token", "filter", "count_only", "count_by", "omit_repeated_specs")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    COUNT_ONLY_FIELD_NUMBER: _ClassVar[int]
    COUNT_BY_FIELD_NUMBER: _ClassVar[int]
    OMIT_REPEATED_SPECS_FIELD_NUMBER: _ClassVar[int]
    parent: str
    page_size: int
    page_token: str
    filter: str
    count_only: bool
    count_by: str
    omit_repeated_specs: bool
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., filter: _Optional[str] = ..., count_only: _Optional[bool] = ..., count_by: _Optional[str] = ..., omit_repeated_specs: _Optional[bool] = ...) -> None: ...

class ListTasksResponse(_message.Message):
    __slots__ = ("tasks", "next_page_token", "count", "counts")
    class CountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    TASKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[_task_pb2.Task]
    next_page_token: str
    count: int
    counts: _containers.ScalarMap[str, int]
    def __init__(self, tasks: _Optional[_Iterable[_Union[_task_pb2.Task, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., count: _Optional[int] = ..., counts: _Optional[_Mapping[str, int]] = ...) -> None: ...

class DeleteTasksRequest(_message.Message):
    __slots__ = ("parent", "tasks")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    parent: str
    tasks: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, parent: _Optional[str] = ..., tasks: _Optional[_Iterable[str]] = ...) -> None: ...

class DeleteTasksResponse(_message.Message):
    __slots__ = ("more", "pending_regions")
    MORE_FIELD_NUMBER: _ClassVar[int]
    PENDING_REGIONS_FIELD_NUMBER: _ClassVar[int]
    more: bool
    pending_regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, more: _Optional[bool] = ..., pending_regions: _Optional[_Iterable[str]] = ...) -> None: ...

class CancelTaskRequest(_message.Message):
    __slots__ = ("name", "reason", "request_id", "etag", "discard")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    request_id: str
    etag: str
    discard: bool
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., etag: _Optional[str] = ..., discard: _Optional[bool] = ...) -> None: ...

class BatchCancelTasksRequest(_message.Message):
    __slots__ = ("parent", "requests")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    parent: str
    requests: _containers.RepeatedCompositeFieldContainer[CancelTaskRequest]
    def __init__(self, parent: _Optional[str] = ..., requests: _Optional[_Iterable[_Union[CancelTaskRequest, _Mapping]]] = ...) -> None: ...

class BatchCancelTasksResult(_message.Message):
    __slots__ = ("task", "status")
    TASK_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    task: _task_pb2.Task
    status: _status_pb2.Status
    def __init__(self, task: _Optional[_Union[_task_pb2.Task, _Mapping]] = ..., status: _Optional[_Union[_status_pb2.Status, _Mapping]] = ...) -> None: ...

class BatchCancelTasksResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[BatchCancelTasksResult]
    def __init__(self, results: _Optional[_Iterable[_Union[BatchCancelTasksResult, _Mapping]]] = ...) -> None: ...

class UpdateTaskRequest(_message.Message):
    __slots__ = ("name", "reason", "request_id", "etag", "settings")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    request_id: str
    etag: str
    settings: _task_pb2.UpdateSettings
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., etag: _Optional[str] = ..., settings: _Optional[_Union[_task_pb2.UpdateSettings, _Mapping]] = ...) -> None: ...

class RetryTaskRequest(_message.Message):
    __slots__ = ("name", "reason", "request_id", "etag", "limits", "previous_checkpoint", "from_start", "workspace", "accept_writers", "accept_outputs", "repeat_lost", "from_older_copy", "code")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    FROM_START_FIELD_NUMBER: _ClassVar[int]
    WORKSPACE_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_WRITERS_FIELD_NUMBER: _ClassVar[int]
    ACCEPT_OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    REPEAT_LOST_FIELD_NUMBER: _ClassVar[int]
    FROM_OLDER_COPY_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    request_id: str
    etag: str
    limits: RetryLimits
    previous_checkpoint: bool
    from_start: bool
    workspace: _task_pb2.WorkspaceChanges
    accept_writers: _containers.RepeatedScalarFieldContainer[str]
    accept_outputs: bool
    repeat_lost: bool
    from_older_copy: bool
    code: _task_spec_pb2.RunSpec
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ..., etag: _Optional[str] = ..., limits: _Optional[_Union[RetryLimits, _Mapping]] = ..., previous_checkpoint: _Optional[bool] = ..., from_start: _Optional[bool] = ..., workspace: _Optional[_Union[_task_pb2.WorkspaceChanges, _Mapping]] = ..., accept_writers: _Optional[_Iterable[str]] = ..., accept_outputs: _Optional[bool] = ..., repeat_lost: _Optional[bool] = ..., from_older_copy: _Optional[bool] = ..., code: _Optional[_Union[_task_spec_pb2.RunSpec, _Mapping]] = ...) -> None: ...

class RetryLimits(_message.Message):
    __slots__ = ("timeout_ms", "deadline_ms", "memory_bytes", "disk_bytes", "budget")
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    timeout_ms: int
    deadline_ms: int
    memory_bytes: int
    disk_bytes: int
    budget: _task_spec_pb2.Budget
    def __init__(self, timeout_ms: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., disk_bytes: _Optional[int] = ..., budget: _Optional[_Union[_task_spec_pb2.Budget, _Mapping]] = ...) -> None: ...

class ReadTaskCheckpointRequest(_message.Message):
    __slots__ = ("name", "sha256", "offset", "run", "verify", "consumer", "wants_url", "batch")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    WANTS_URL_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    name: str
    sha256: str
    offset: int
    run: int
    verify: bool
    consumer: str
    wants_url: bool
    batch: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., sha256: _Optional[str] = ..., offset: _Optional[int] = ..., run: _Optional[int] = ..., verify: _Optional[bool] = ..., consumer: _Optional[str] = ..., wants_url: _Optional[bool] = ..., batch: _Optional[_Iterable[str]] = ...) -> None: ...

class ReadTaskCheckpointResponse(_message.Message):
    __slots__ = ("data", "offset", "url", "batch")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    url: _blob_service_pb2.BlobUrl
    batch: _containers.RepeatedCompositeFieldContainer[_blob_service_pb2.BatchedBlob]
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., url: _Optional[_Union[_blob_service_pb2.BlobUrl, _Mapping]] = ..., batch: _Optional[_Iterable[_Union[_blob_service_pb2.BatchedBlob, _Mapping]]] = ...) -> None: ...

class FenceRunRequest(_message.Message):
    __slots__ = ("name", "attestation", "request_id", "etag")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ATTESTATION_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    name: str
    attestation: str
    request_id: str
    etag: str
    def __init__(self, name: _Optional[str] = ..., attestation: _Optional[str] = ..., request_id: _Optional[str] = ..., etag: _Optional[str] = ...) -> None: ...

class PlanTaskRequest(_message.Message):
    __slots__ = ("parent", "spec", "what_if", "source_digests", "payload_features")
    class SourceDigestsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    WHAT_IF_FIELD_NUMBER: _ClassVar[int]
    SOURCE_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FEATURES_FIELD_NUMBER: _ClassVar[int]
    parent: str
    spec: _task_spec_pb2.TaskSpec
    what_if: WhatIf
    source_digests: _containers.ScalarMap[str, str]
    payload_features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, parent: _Optional[str] = ..., spec: _Optional[_Union[_task_spec_pb2.TaskSpec, _Mapping]] = ..., what_if: _Optional[_Union[WhatIf, _Mapping]] = ..., source_digests: _Optional[_Mapping[str, str]] = ..., payload_features: _Optional[_Iterable[str]] = ...) -> None: ...

class WhatIf(_message.Message):
    __slots__ = ("regions_down", "reclaims", "policy")
    REGIONS_DOWN_FIELD_NUMBER: _ClassVar[int]
    RECLAIMS_FIELD_NUMBER: _ClassVar[int]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    regions_down: _containers.RepeatedScalarFieldContainer[str]
    reclaims: _containers.RepeatedCompositeFieldContainer[WhatIfReclaim]
    policy: bytes
    def __init__(self, regions_down: _Optional[_Iterable[str]] = ..., reclaims: _Optional[_Iterable[_Union[WhatIfReclaim, _Mapping]]] = ..., policy: _Optional[bytes] = ...) -> None: ...

class WhatIfReclaim(_message.Message):
    __slots__ = ("region", "devices", "cpu_millis", "memory_bytes")
    REGION_FIELD_NUMBER: _ClassVar[int]
    DEVICES_FIELD_NUMBER: _ClassVar[int]
    CPU_MILLIS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    region: str
    devices: int
    cpu_millis: int
    memory_bytes: int
    def __init__(self, region: _Optional[str] = ..., devices: _Optional[int] = ..., cpu_millis: _Optional[int] = ..., memory_bytes: _Optional[int] = ...) -> None: ...

class ExplainTaskRequest(_message.Message):
    __slots__ = ("name", "decision")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    name: str
    decision: int
    def __init__(self, name: _Optional[str] = ..., decision: _Optional[int] = ...) -> None: ...

class ListTaskEventsRequest(_message.Message):
    __slots__ = ("parent", "page_size", "page_token")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    parent: str
    page_size: int
    page_token: str
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListTaskEventsResponse(_message.Message):
    __slots__ = ("events", "next_page_token")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[_task_pb2.TaskEvent]
    next_page_token: str
    def __init__(self, events: _Optional[_Iterable[_Union[_task_pb2.TaskEvent, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class WatchTasksRequest(_message.Message):
    __slots__ = ("parent", "resume_token", "tasks", "send_initial")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    SEND_INITIAL_FIELD_NUMBER: _ClassVar[int]
    parent: str
    resume_token: str
    tasks: _containers.RepeatedScalarFieldContainer[str]
    send_initial: bool
    def __init__(self, parent: _Optional[str] = ..., resume_token: _Optional[str] = ..., tasks: _Optional[_Iterable[str]] = ..., send_initial: _Optional[bool] = ...) -> None: ...

class WatchTasksResponse(_message.Message):
    __slots__ = ("events", "tasks", "resume_token")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[_task_pb2.TaskEvent]
    tasks: _containers.RepeatedCompositeFieldContainer[_task_pb2.Task]
    resume_token: str
    def __init__(self, events: _Optional[_Iterable[_Union[_task_pb2.TaskEvent, _Mapping]]] = ..., tasks: _Optional[_Iterable[_Union[_task_pb2.Task, _Mapping]]] = ..., resume_token: _Optional[str] = ...) -> None: ...

class GetRunRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListRunsRequest(_message.Message):
    __slots__ = ("parent", "page_size", "page_token")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    parent: str
    page_size: int
    page_token: str
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListRunsResponse(_message.Message):
    __slots__ = ("runs", "next_page_token")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[_task_pb2.Run]
    next_page_token: str
    def __init__(self, runs: _Optional[_Iterable[_Union[_task_pb2.Run, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ReadTaskLogsRequest(_message.Message):
    __slots__ = ("name", "run", "rank", "stream", "offset", "tail_bytes", "follow", "since_ms", "consumer")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TAIL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    name: str
    run: int
    rank: int
    stream: str
    offset: int
    tail_bytes: int
    follow: bool
    since_ms: int
    consumer: str
    def __init__(self, name: _Optional[str] = ..., run: _Optional[int] = ..., rank: _Optional[int] = ..., stream: _Optional[str] = ..., offset: _Optional[int] = ..., tail_bytes: _Optional[int] = ..., follow: _Optional[bool] = ..., since_ms: _Optional[int] = ..., consumer: _Optional[str] = ...) -> None: ...

class ReadTaskLogsResponse(_message.Message):
    __slots__ = ("data", "offset", "index")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    index: bytes
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., index: _Optional[bytes] = ...) -> None: ...

class ListTaskOutputsRequest(_message.Message):
    __slots__ = ("parent", "page_size", "page_token", "all_runs", "run")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_RUNS_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    parent: str
    page_size: int
    page_token: str
    all_runs: bool
    run: int
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., all_runs: _Optional[bool] = ..., run: _Optional[int] = ...) -> None: ...

class TaskOutput(_message.Message):
    __slots__ = ("path", "sha256", "size_bytes", "run", "mode", "mtime_ns", "directory", "symlink", "hardlink", "rank", "is_continued", "is_undeclared", "extents")
    PATH_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    MTIME_NS_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    SYMLINK_FIELD_NUMBER: _ClassVar[int]
    HARDLINK_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    IS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    IS_UNDECLARED_FIELD_NUMBER: _ClassVar[int]
    EXTENTS_FIELD_NUMBER: _ClassVar[int]
    path: str
    sha256: str
    size_bytes: int
    run: int
    mode: int
    mtime_ns: int
    directory: bool
    symlink: str
    hardlink: str
    rank: int
    is_continued: bool
    is_undeclared: bool
    extents: _containers.RepeatedCompositeFieldContainer[_files_pb2.Extent]
    def __init__(self, path: _Optional[str] = ..., sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., run: _Optional[int] = ..., mode: _Optional[int] = ..., mtime_ns: _Optional[int] = ..., directory: _Optional[bool] = ..., symlink: _Optional[str] = ..., hardlink: _Optional[str] = ..., rank: _Optional[int] = ..., is_continued: _Optional[bool] = ..., is_undeclared: _Optional[bool] = ..., extents: _Optional[_Iterable[_Union[_files_pb2.Extent, _Mapping]]] = ...) -> None: ...

class ListTaskOutputsResponse(_message.Message):
    __slots__ = ("outputs", "next_page_token", "other_runs")
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OTHER_RUNS_FIELD_NUMBER: _ClassVar[int]
    outputs: _containers.RepeatedCompositeFieldContainer[TaskOutput]
    next_page_token: str
    other_runs: _containers.RepeatedCompositeFieldContainer[RunLocation]
    def __init__(self, outputs: _Optional[_Iterable[_Union[TaskOutput, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., other_runs: _Optional[_Iterable[_Union[RunLocation, _Mapping]]] = ...) -> None: ...

class ReadTaskOutputRequest(_message.Message):
    __slots__ = ("name", "path", "offset", "rank", "run", "sha256", "verify", "consumer", "wants_url", "batch")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    WANTS_URL_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    name: str
    path: str
    offset: int
    rank: int
    run: int
    sha256: str
    verify: bool
    consumer: str
    wants_url: bool
    batch: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., path: _Optional[str] = ..., offset: _Optional[int] = ..., rank: _Optional[int] = ..., run: _Optional[int] = ..., sha256: _Optional[str] = ..., verify: _Optional[bool] = ..., consumer: _Optional[str] = ..., wants_url: _Optional[bool] = ..., batch: _Optional[_Iterable[str]] = ...) -> None: ...

class ReadTaskOutputResponse(_message.Message):
    __slots__ = ("data", "offset", "url", "batch")
    DATA_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    offset: int
    url: _blob_service_pb2.BlobUrl
    batch: _containers.RepeatedCompositeFieldContainer[_blob_service_pb2.BatchedBlob]
    def __init__(self, data: _Optional[bytes] = ..., offset: _Optional[int] = ..., url: _Optional[_Union[_blob_service_pb2.BlobUrl, _Mapping]] = ..., batch: _Optional[_Iterable[_Union[_blob_service_pb2.BatchedBlob, _Mapping]]] = ...) -> None: ...

class IssueCapabilityRequest(_message.Message):
    __slots__ = ("name", "region", "scope", "consumer")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    name: str
    region: str
    scope: str
    consumer: str
    def __init__(self, name: _Optional[str] = ..., region: _Optional[str] = ..., scope: _Optional[str] = ..., consumer: _Optional[str] = ...) -> None: ...

class ShareTaskRequest(_message.Message):
    __slots__ = ("name", "users")
    NAME_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    users: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., users: _Optional[_Iterable[str]] = ...) -> None: ...

class SubmitTaskRequest(_message.Message):
    __slots__ = ("parent", "canonical_spec", "request_id", "fail_if_unmatched", "blobs", "explain")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    CANONICAL_SPEC_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    FAIL_IF_UNMATCHED_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    EXPLAIN_FIELD_NUMBER: _ClassVar[int]
    parent: str
    canonical_spec: bytes
    request_id: str
    fail_if_unmatched: bool
    blobs: _containers.RepeatedScalarFieldContainer[bytes]
    explain: bool
    def __init__(self, parent: _Optional[str] = ..., canonical_spec: _Optional[bytes] = ..., request_id: _Optional[str] = ..., fail_if_unmatched: _Optional[bool] = ..., blobs: _Optional[_Iterable[bytes]] = ..., explain: _Optional[bool] = ...) -> None: ...

class SubmitTaskResponse(_message.Message):
    __slots__ = ("task", "plan")
    TASK_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    task: _task_pb2.Task
    plan: _task_pb2.Plan
    def __init__(self, task: _Optional[_Union[_task_pb2.Task, _Mapping]] = ..., plan: _Optional[_Union[_task_pb2.Plan, _Mapping]] = ...) -> None: ...

class ListRunLocationsRequest(_message.Message):
    __slots__ = ("name", "run", "all_runs")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    ALL_RUNS_FIELD_NUMBER: _ClassVar[int]
    name: str
    run: int
    all_runs: bool
    def __init__(self, name: _Optional[str] = ..., run: _Optional[int] = ..., all_runs: _Optional[bool] = ...) -> None: ...

class ListRunLocationsResponse(_message.Message):
    __slots__ = ("runs", "is_waiting")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    IS_WAITING_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[RunLocation]
    is_waiting: bool
    def __init__(self, runs: _Optional[_Iterable[_Union[RunLocation, _Mapping]]] = ..., is_waiting: _Optional[bool] = ...) -> None: ...

class ListProducersRequest(_message.Message):
    __slots__ = ("name", "consumer", "page_token")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    consumer: str
    page_token: str
    def __init__(self, name: _Optional[str] = ..., consumer: _Optional[str] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListProducersResponse(_message.Message):
    __slots__ = ("producers", "array_size", "next_page_token")
    PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    ARRAY_SIZE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    producers: _containers.RepeatedCompositeFieldContainer[ProducerRuns]
    array_size: int
    next_page_token: str
    def __init__(self, producers: _Optional[_Iterable[_Union[ProducerRuns, _Mapping]]] = ..., array_size: _Optional[int] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ProducerRuns(_message.Message):
    __slots__ = ("task", "display_name", "index", "runs", "max_run_bytes")
    TASK_FIELD_NUMBER: _ClassVar[int]
    DISPLAY_NAME_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    MAX_RUN_BYTES_FIELD_NUMBER: _ClassVar[int]
    task: str
    display_name: str
    index: int
    runs: _containers.RepeatedCompositeFieldContainer[RunLocation]
    max_run_bytes: int
    def __init__(self, task: _Optional[str] = ..., display_name: _Optional[str] = ..., index: _Optional[int] = ..., runs: _Optional[_Iterable[_Union[RunLocation, _Mapping]]] = ..., max_run_bytes: _Optional[int] = ...) -> None: ...

class CheckPayloadsRequest(_message.Message):
    __slots__ = ("sha256",)
    SHA256_FIELD_NUMBER: _ClassVar[int]
    sha256: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sha256: _Optional[_Iterable[str]] = ...) -> None: ...

class CheckPayloadsResponse(_message.Message):
    __slots__ = ("claimed",)
    CLAIMED_FIELD_NUMBER: _ClassVar[int]
    claimed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, claimed: _Optional[_Iterable[str]] = ...) -> None: ...

class CheckCheckpointsRequest(_message.Message):
    __slots__ = ("runs",)
    RUNS_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[StoredRun]
    def __init__(self, runs: _Optional[_Iterable[_Union[StoredRun, _Mapping]]] = ...) -> None: ...

class StoredRun(_message.Message):
    __slots__ = ("task", "run", "manifest", "drops_last_disk", "lost_item", "is_damaged", "repaired_item", "offered_item")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    DROPS_LAST_DISK_FIELD_NUMBER: _ClassVar[int]
    LOST_ITEM_FIELD_NUMBER: _ClassVar[int]
    IS_DAMAGED_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_ITEM_FIELD_NUMBER: _ClassVar[int]
    OFFERED_ITEM_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    manifest: str
    drops_last_disk: bool
    lost_item: str
    is_damaged: bool
    repaired_item: str
    offered_item: str
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., manifest: _Optional[str] = ..., drops_last_disk: _Optional[bool] = ..., lost_item: _Optional[str] = ..., is_damaged: _Optional[bool] = ..., repaired_item: _Optional[str] = ..., offered_item: _Optional[str] = ...) -> None: ...

class StoredRunStatus(_message.Message):
    __slots__ = ("is_live", "is_needed", "is_snapshot_needed", "is_superseded", "is_continued", "is_elsewhere", "is_handed_back", "is_handing_back")
    IS_LIVE_FIELD_NUMBER: _ClassVar[int]
    IS_NEEDED_FIELD_NUMBER: _ClassVar[int]
    IS_SNAPSHOT_NEEDED_FIELD_NUMBER: _ClassVar[int]
    IS_SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    IS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    IS_ELSEWHERE_FIELD_NUMBER: _ClassVar[int]
    IS_HANDED_BACK_FIELD_NUMBER: _ClassVar[int]
    IS_HANDING_BACK_FIELD_NUMBER: _ClassVar[int]
    is_live: bool
    is_needed: bool
    is_snapshot_needed: bool
    is_superseded: bool
    is_continued: bool
    is_elsewhere: bool
    is_handed_back: bool
    is_handing_back: bool
    def __init__(self, is_live: _Optional[bool] = ..., is_needed: _Optional[bool] = ..., is_snapshot_needed: _Optional[bool] = ..., is_superseded: _Optional[bool] = ..., is_continued: _Optional[bool] = ..., is_elsewhere: _Optional[bool] = ..., is_handed_back: _Optional[bool] = ..., is_handing_back: _Optional[bool] = ...) -> None: ...

class CheckCheckpointsResponse(_message.Message):
    __slots__ = ("statuses",)
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    statuses: _containers.RepeatedCompositeFieldContainer[StoredRunStatus]
    def __init__(self, statuses: _Optional[_Iterable[_Union[StoredRunStatus, _Mapping]]] = ...) -> None: ...
