import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import run_conditions_pb2 as _run_conditions_pb2
from intertie.api.federation.v1 import service_routes_pb2 as _service_routes_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RevisionState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REVISION_STATE_UNSPECIFIED: _ClassVar[RevisionState]
    REVISION_STATE_DEPLOYING: _ClassVar[RevisionState]
    REVISION_STATE_SERVING: _ClassVar[RevisionState]
    REVISION_STATE_RETIRED: _ClassVar[RevisionState]
    REVISION_STATE_FAILED: _ClassVar[RevisionState]

class ReplicaState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPLICA_STATE_UNSPECIFIED: _ClassVar[ReplicaState]
    REPLICA_STATE_PENDING: _ClassVar[ReplicaState]
    REPLICA_STATE_STARTING: _ClassVar[ReplicaState]
    REPLICA_STATE_NOT_READY: _ClassVar[ReplicaState]
    REPLICA_STATE_READY: _ClassVar[ReplicaState]
    REPLICA_STATE_UNKNOWN: _ClassVar[ReplicaState]
    REPLICA_STATE_STOPPING: _ClassVar[ReplicaState]
    REPLICA_STATE_EVICTED: _ClassVar[ReplicaState]
    REPLICA_STATE_LOST: _ClassVar[ReplicaState]

class ScalingRule(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCALING_RULE_UNSPECIFIED: _ClassVar[ScalingRule]
    SCALING_RULE_REACTIVE: _ClassVar[ScalingRule]
    SCALING_RULE_LEARNED: _ClassVar[ScalingRule]

class ScalingReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCALING_REASON_UNSPECIFIED: _ClassVar[ScalingReason]
    SCALING_REASON_DISABLED: _ClassVar[ScalingReason]
    SCALING_REASON_NOT_TRAINED: _ClassVar[ScalingReason]
    SCALING_REASON_TRAINING_FAILED: _ClassVar[ScalingReason]
    SCALING_REASON_NO_SAVING: _ClassVar[ScalingReason]
    SCALING_REASON_LOAD_UNKNOWN: _ClassVar[ScalingReason]
    SCALING_REASON_UNUSUAL_LOAD: _ClassVar[ScalingReason]
    SCALING_REASON_REPLICAS_LIMITED: _ClassVar[ScalingReason]
    SCALING_REASON_FIXED: _ClassVar[ScalingReason]
    SCALING_REASON_PEER_IS_WARM: _ClassVar[ScalingReason]
REVISION_STATE_UNSPECIFIED: RevisionState
REVISION_STATE_DEPLOYING: RevisionState
REVISION_STATE_SERVING: RevisionState
REVISION_STATE_RETIRED: RevisionState
REVISION_STATE_FAILED: RevisionState
REPLICA_STATE_UNSPECIFIED: ReplicaState
REPLICA_STATE_PENDING: ReplicaState
REPLICA_STATE_STARTING: ReplicaState
REPLICA_STATE_NOT_READY: ReplicaState
REPLICA_STATE_READY: ReplicaState
REPLICA_STATE_UNKNOWN: ReplicaState
REPLICA_STATE_STOPPING: ReplicaState
REPLICA_STATE_EVICTED: ReplicaState
REPLICA_STATE_LOST: ReplicaState
SCALING_RULE_UNSPECIFIED: ScalingRule
SCALING_RULE_REACTIVE: ScalingRule
SCALING_RULE_LEARNED: ScalingRule
SCALING_REASON_UNSPECIFIED: ScalingReason
SCALING_REASON_DISABLED: ScalingReason
SCALING_REASON_NOT_TRAINED: ScalingReason
SCALING_REASON_TRAINING_FAILED: ScalingReason
SCALING_REASON_NO_SAVING: ScalingReason
SCALING_REASON_LOAD_UNKNOWN: ScalingReason
SCALING_REASON_UNUSUAL_LOAD: ScalingReason
SCALING_REASON_REPLICAS_LIMITED: ScalingReason
SCALING_REASON_FIXED: ScalingReason
SCALING_REASON_PEER_IS_WARM: ScalingReason

class Service(_message.Message):
    __slots__ = ("project", "name", "protocol", "revisions", "keys", "regions", "replicas", "settled", "user")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    protocol: _task_spec_pb2.ServiceProtocol
    revisions: _containers.RepeatedCompositeFieldContainer[Revision]
    keys: _containers.RepeatedCompositeFieldContainer[ServiceKey]
    regions: _containers.RepeatedCompositeFieldContainer[ServiceRegion]
    replicas: _containers.RepeatedCompositeFieldContainer[Replica]
    settled: bool
    user: str
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., protocol: _Optional[_Union[_task_spec_pb2.ServiceProtocol, str]] = ..., revisions: _Optional[_Iterable[_Union[Revision, _Mapping]]] = ..., keys: _Optional[_Iterable[_Union[ServiceKey, _Mapping]]] = ..., regions: _Optional[_Iterable[_Union[ServiceRegion, _Mapping]]] = ..., replicas: _Optional[_Iterable[_Union[Replica, _Mapping]]] = ..., settled: _Optional[bool] = ..., user: _Optional[str] = ...) -> None: ...

class Revision(_message.Message):
    __slots__ = ("number", "task", "state", "replicas", "create_time", "message", "failed_task", "models")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    FAILED_TASK_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    number: int
    task: str
    state: RevisionState
    replicas: _task_spec_pb2.Replicas
    create_time: _timestamp_pb2.Timestamp
    message: str
    failed_task: str
    models: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, number: _Optional[int] = ..., task: _Optional[str] = ..., state: _Optional[_Union[RevisionState, str]] = ..., replicas: _Optional[_Union[_task_spec_pb2.Replicas, _Mapping]] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., message: _Optional[str] = ..., failed_task: _Optional[str] = ..., models: _Optional[_Iterable[str]] = ...) -> None: ...

class ServiceKey(_message.Message):
    __slots__ = ("id", "sha256", "create_time", "requests_per_minute", "user")
    ID_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_PER_MINUTE_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    id: str
    sha256: str
    create_time: _timestamp_pb2.Timestamp
    requests_per_minute: int
    user: str
    def __init__(self, id: _Optional[str] = ..., sha256: _Optional[str] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., requests_per_minute: _Optional[int] = ..., user: _Optional[str] = ...) -> None: ...

class ServiceRegion(_message.Message):
    __slots__ = ("region", "peers", "url", "trust_pem", "reachable", "desired", "in_flight", "queued", "scaling", "traffic", "usage", "public_certificate", "public", "websockets")
    REGION_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    TRUST_PEM_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    DESIRED_FIELD_NUMBER: _ClassVar[int]
    IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    SCALING_FIELD_NUMBER: _ClassVar[int]
    TRAFFIC_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_FIELD_NUMBER: _ClassVar[int]
    WEBSOCKETS_FIELD_NUMBER: _ClassVar[int]
    region: str
    peers: _containers.RepeatedScalarFieldContainer[str]
    url: str
    trust_pem: str
    reachable: bool
    desired: int
    in_flight: int
    queued: int
    scaling: ScalingStatus
    traffic: _service_routes_pb2.ServiceTraffic
    usage: _containers.RepeatedCompositeFieldContainer[_service_routes_pb2.KeyUsage]
    public_certificate: bool
    public: bool
    websockets: int
    def __init__(self, region: _Optional[str] = ..., peers: _Optional[_Iterable[str]] = ..., url: _Optional[str] = ..., trust_pem: _Optional[str] = ..., reachable: _Optional[bool] = ..., desired: _Optional[int] = ..., in_flight: _Optional[int] = ..., queued: _Optional[int] = ..., scaling: _Optional[_Union[ScalingStatus, _Mapping]] = ..., traffic: _Optional[_Union[_service_routes_pb2.ServiceTraffic, _Mapping]] = ..., usage: _Optional[_Iterable[_Union[_service_routes_pb2.KeyUsage, _Mapping]]] = ..., public_certificate: _Optional[bool] = ..., public: _Optional[bool] = ..., websockets: _Optional[int] = ...) -> None: ...

class ScalingStatus(_message.Message):
    __slots__ = ("rule", "reason", "saving", "replica_time_change")
    RULE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SAVING_FIELD_NUMBER: _ClassVar[int]
    REPLICA_TIME_CHANGE_FIELD_NUMBER: _ClassVar[int]
    rule: ScalingRule
    reason: ScalingReason
    saving: float
    replica_time_change: float
    def __init__(self, rule: _Optional[_Union[ScalingRule, str]] = ..., reason: _Optional[_Union[ScalingReason, str]] = ..., saving: _Optional[float] = ..., replica_time_change: _Optional[float] = ...) -> None: ...

class Replica(_message.Message):
    __slots__ = ("task", "revision", "region", "state", "age_ms", "message", "progress")
    TASK_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    task: str
    revision: int
    region: str
    state: ReplicaState
    age_ms: int
    message: str
    progress: _run_conditions_pb2.StagingProgress
    def __init__(self, task: _Optional[str] = ..., revision: _Optional[int] = ..., region: _Optional[str] = ..., state: _Optional[_Union[ReplicaState, str]] = ..., age_ms: _Optional[int] = ..., message: _Optional[str] = ..., progress: _Optional[_Union[_run_conditions_pb2.StagingProgress, _Mapping]] = ...) -> None: ...

class GetServiceRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListServicesRequest(_message.Message):
    __slots__ = ("parent",)
    PARENT_FIELD_NUMBER: _ClassVar[int]
    parent: str
    def __init__(self, parent: _Optional[str] = ...) -> None: ...

class ListServicesResponse(_message.Message):
    __slots__ = ("services",)
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    services: _containers.RepeatedCompositeFieldContainer[Service]
    def __init__(self, services: _Optional[_Iterable[_Union[Service, _Mapping]]] = ...) -> None: ...

class UpdateServiceRequest(_message.Message):
    __slots__ = ("name", "replicas", "rollback_to", "add_key", "key_sha256", "revoke_key", "key_requests_per_minute")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    ROLLBACK_TO_FIELD_NUMBER: _ClassVar[int]
    ADD_KEY_FIELD_NUMBER: _ClassVar[int]
    KEY_SHA256_FIELD_NUMBER: _ClassVar[int]
    REVOKE_KEY_FIELD_NUMBER: _ClassVar[int]
    KEY_REQUESTS_PER_MINUTE_FIELD_NUMBER: _ClassVar[int]
    name: str
    replicas: _task_spec_pb2.Replicas
    rollback_to: int
    add_key: str
    key_sha256: str
    revoke_key: str
    key_requests_per_minute: int
    def __init__(self, name: _Optional[str] = ..., replicas: _Optional[_Union[_task_spec_pb2.Replicas, _Mapping]] = ..., rollback_to: _Optional[int] = ..., add_key: _Optional[str] = ..., key_sha256: _Optional[str] = ..., revoke_key: _Optional[str] = ..., key_requests_per_minute: _Optional[int] = ...) -> None: ...

class DeleteServiceRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...
