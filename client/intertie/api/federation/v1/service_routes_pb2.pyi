import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import gateway_pb2 as _gateway_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class KeyUsage(_message.Message):
    __slots__ = ("key_sha256", "since_time", "requests", "uncounted", "prompt_tokens", "completion_tokens")
    KEY_SHA256_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    UNCOUNTED_FIELD_NUMBER: _ClassVar[int]
    PROMPT_TOKENS_FIELD_NUMBER: _ClassVar[int]
    COMPLETION_TOKENS_FIELD_NUMBER: _ClassVar[int]
    key_sha256: str
    since_time: _timestamp_pb2.Timestamp
    requests: int
    uncounted: int
    prompt_tokens: int
    completion_tokens: int
    def __init__(self, key_sha256: _Optional[str] = ..., since_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., requests: _Optional[int] = ..., uncounted: _Optional[int] = ..., prompt_tokens: _Optional[int] = ..., completion_tokens: _Optional[int] = ...) -> None: ...

class ServiceTraffic(_message.Message):
    __slots__ = ("requests", "errors", "p50_ms", "p95_ms", "spills")
    class SpillsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    P50_MS_FIELD_NUMBER: _ClassVar[int]
    P95_MS_FIELD_NUMBER: _ClassVar[int]
    SPILLS_FIELD_NUMBER: _ClassVar[int]
    requests: int
    errors: int
    p50_ms: int
    p95_ms: int
    spills: _containers.ScalarMap[str, int]
    def __init__(self, requests: _Optional[int] = ..., errors: _Optional[int] = ..., p50_ms: _Optional[int] = ..., p95_ms: _Optional[int] = ..., spills: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ServiceRoute(_message.Message):
    __slots__ = ("project", "name", "protocol", "idempotent", "queue_timeout_ms", "request_timeout_ms", "key_sha256s", "peers", "sources", "residency", "models", "affinity", "key_limits", "public", "cors", "all_paths")
    class KeyLimitsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENT_FIELD_NUMBER: _ClassVar[int]
    QUEUE_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_SHA256S_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    AFFINITY_FIELD_NUMBER: _ClassVar[int]
    KEY_LIMITS_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_FIELD_NUMBER: _ClassVar[int]
    CORS_FIELD_NUMBER: _ClassVar[int]
    ALL_PATHS_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    protocol: _task_spec_pb2.ServiceProtocol
    idempotent: bool
    queue_timeout_ms: int
    request_timeout_ms: int
    key_sha256s: _containers.RepeatedScalarFieldContainer[str]
    peers: _containers.RepeatedScalarFieldContainer[str]
    sources: _containers.RepeatedScalarFieldContainer[str]
    residency: _task_spec_pb2.Residency
    models: _containers.RepeatedScalarFieldContainer[str]
    affinity: _task_spec_pb2.ServiceAffinity
    key_limits: _containers.ScalarMap[str, int]
    public: bool
    cors: _containers.RepeatedScalarFieldContainer[str]
    all_paths: bool
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., protocol: _Optional[_Union[_task_spec_pb2.ServiceProtocol, str]] = ..., idempotent: _Optional[bool] = ..., queue_timeout_ms: _Optional[int] = ..., request_timeout_ms: _Optional[int] = ..., key_sha256s: _Optional[_Iterable[str]] = ..., peers: _Optional[_Iterable[str]] = ..., sources: _Optional[_Iterable[str]] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ..., models: _Optional[_Iterable[str]] = ..., affinity: _Optional[_Union[_task_spec_pb2.ServiceAffinity, str]] = ..., key_limits: _Optional[_Mapping[str, int]] = ..., public: _Optional[bool] = ..., cors: _Optional[_Iterable[str]] = ..., all_paths: _Optional[bool] = ...) -> None: ...

class ServicePeer(_message.Message):
    __slots__ = ("region", "gateway", "jurisdiction")
    REGION_FIELD_NUMBER: _ClassVar[int]
    GATEWAY_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    region: str
    gateway: _gateway_pb2.Gateway
    jurisdiction: str
    def __init__(self, region: _Optional[str] = ..., gateway: _Optional[_Union[_gateway_pb2.Gateway, _Mapping]] = ..., jurisdiction: _Optional[str] = ...) -> None: ...

class ServiceRoutes(_message.Message):
    __slots__ = ("routes", "peers")
    ROUTES_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    routes: _containers.RepeatedCompositeFieldContainer[ServiceRoute]
    peers: _containers.RepeatedCompositeFieldContainer[ServicePeer]
    def __init__(self, routes: _Optional[_Iterable[_Union[ServiceRoute, _Mapping]]] = ..., peers: _Optional[_Iterable[_Union[ServicePeer, _Mapping]]] = ...) -> None: ...

class ServiceLoad(_message.Message):
    __slots__ = ("project", "name", "in_flight", "queued", "spilled", "ready", "traffic", "usage", "websockets", "queued_websockets")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    SPILLED_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    TRAFFIC_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    WEBSOCKETS_FIELD_NUMBER: _ClassVar[int]
    QUEUED_WEBSOCKETS_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    in_flight: int
    queued: int
    spilled: int
    ready: _containers.RepeatedScalarFieldContainer[str]
    traffic: ServiceTraffic
    usage: _containers.RepeatedCompositeFieldContainer[KeyUsage]
    websockets: int
    queued_websockets: int
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., in_flight: _Optional[int] = ..., queued: _Optional[int] = ..., spilled: _Optional[int] = ..., ready: _Optional[_Iterable[str]] = ..., traffic: _Optional[_Union[ServiceTraffic, _Mapping]] = ..., usage: _Optional[_Iterable[_Union[KeyUsage, _Mapping]]] = ..., websockets: _Optional[int] = ..., queued_websockets: _Optional[int] = ...) -> None: ...

class ServiceLoadReport(_message.Message):
    __slots__ = ("services",)
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    services: _containers.RepeatedCompositeFieldContainer[ServiceLoad]
    def __init__(self, services: _Optional[_Iterable[_Union[ServiceLoad, _Mapping]]] = ...) -> None: ...
