import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import task_spec_pb2 as _task_spec_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Secret(_message.Message):
    __slots__ = ("name", "within", "regions", "update_time", "updated_by", "shared")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TIME_FIELD_NUMBER: _ClassVar[int]
    UPDATED_BY_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    name: str
    within: _containers.RepeatedScalarFieldContainer[str]
    regions: _containers.RepeatedScalarFieldContainer[str]
    update_time: _timestamp_pb2.Timestamp
    updated_by: str
    shared: bool
    def __init__(self, name: _Optional[str] = ..., within: _Optional[_Iterable[str]] = ..., regions: _Optional[_Iterable[str]] = ..., update_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., updated_by: _Optional[str] = ..., shared: _Optional[bool] = ...) -> None: ...

class SetSecretRequest(_message.Message):
    __slots__ = ("parent", "secret", "scope", "value", "within", "regions", "version", "shared", "residency", "placement")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    WITHIN_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    parent: str
    secret: str
    scope: str
    value: bytes
    within: _containers.RepeatedScalarFieldContainer[str]
    regions: _containers.RepeatedScalarFieldContainer[str]
    version: str
    shared: bool
    residency: _task_spec_pb2.Residency
    placement: _task_spec_pb2.Placement
    def __init__(self, parent: _Optional[str] = ..., secret: _Optional[str] = ..., scope: _Optional[str] = ..., value: _Optional[bytes] = ..., within: _Optional[_Iterable[str]] = ..., regions: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ..., shared: _Optional[bool] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ..., placement: _Optional[_Union[_task_spec_pb2.Placement, _Mapping]] = ...) -> None: ...

class ListSecretsRequest(_message.Message):
    __slots__ = ("parent",)
    PARENT_FIELD_NUMBER: _ClassVar[int]
    parent: str
    def __init__(self, parent: _Optional[str] = ...) -> None: ...

class ListSecretsResponse(_message.Message):
    __slots__ = ("secrets",)
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    secrets: _containers.RepeatedCompositeFieldContainer[Secret]
    def __init__(self, secrets: _Optional[_Iterable[_Union[Secret, _Mapping]]] = ...) -> None: ...

class DeleteSecretRequest(_message.Message):
    __slots__ = ("parent", "secret", "shared")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    parent: str
    secret: str
    shared: bool
    def __init__(self, parent: _Optional[str] = ..., secret: _Optional[str] = ..., shared: _Optional[bool] = ...) -> None: ...

class LocateSecretRequest(_message.Message):
    __slots__ = ("parent", "residency", "placement")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    RESIDENCY_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    parent: str
    residency: _task_spec_pb2.Residency
    placement: _task_spec_pb2.Placement
    def __init__(self, parent: _Optional[str] = ..., residency: _Optional[_Union[_task_spec_pb2.Residency, _Mapping]] = ..., placement: _Optional[_Union[_task_spec_pb2.Placement, _Mapping]] = ...) -> None: ...

class LocateSecretResponse(_message.Message):
    __slots__ = ("regions",)
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, regions: _Optional[_Iterable[str]] = ...) -> None: ...

class PutCiphertextRequest(_message.Message):
    __slots__ = ("parent", "version", "ciphertext")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    parent: str
    version: str
    ciphertext: bytes
    def __init__(self, parent: _Optional[str] = ..., version: _Optional[str] = ..., ciphertext: _Optional[bytes] = ...) -> None: ...

class PutCiphertextResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetRunSecretsRequest(_message.Message):
    __slots__ = ("task", "run", "for_preparation")
    TASK_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    FOR_PREPARATION_FIELD_NUMBER: _ClassVar[int]
    task: str
    run: int
    for_preparation: bool
    def __init__(self, task: _Optional[str] = ..., run: _Optional[int] = ..., for_preparation: _Optional[bool] = ...) -> None: ...

class GetRunSecretsResponse(_message.Message):
    __slots__ = ("secrets",)
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    secrets: _containers.RepeatedCompositeFieldContainer[RunSecret]
    def __init__(self, secrets: _Optional[_Iterable[_Union[RunSecret, _Mapping]]] = ...) -> None: ...

class RunSecret(_message.Message):
    __slots__ = ("name", "value", "regions", "version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: bytes
    regions: _containers.RepeatedScalarFieldContainer[str]
    version: str
    def __init__(self, name: _Optional[str] = ..., value: _Optional[bytes] = ..., regions: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ...) -> None: ...

class GetCiphertextRequest(_message.Message):
    __slots__ = ("parent", "version")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    parent: str
    version: str
    def __init__(self, parent: _Optional[str] = ..., version: _Optional[str] = ...) -> None: ...

class GetCiphertextResponse(_message.Message):
    __slots__ = ("ciphertext",)
    CIPHERTEXT_FIELD_NUMBER: _ClassVar[int]
    ciphertext: bytes
    def __init__(self, ciphertext: _Optional[bytes] = ...) -> None: ...
