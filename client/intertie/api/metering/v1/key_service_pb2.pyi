from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetSigningKeysRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SigningKeys(_message.Message):
    __slots__ = ("keys", "waiting_regions")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    WAITING_REGIONS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[SigningKey]
    waiting_regions: _containers.RepeatedCompositeFieldContainer[WaitingRegion]
    def __init__(self, keys: _Optional[_Iterable[_Union[SigningKey, _Mapping]]] = ..., waiting_regions: _Optional[_Iterable[_Union[WaitingRegion, _Mapping]]] = ...) -> None: ...

class SigningKey(_message.Message):
    __slots__ = ("current", "pending", "candidate", "newest", "known")
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    current: str
    pending: str
    candidate: str
    newest: str
    known: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, current: _Optional[str] = ..., pending: _Optional[str] = ..., candidate: _Optional[str] = ..., newest: _Optional[str] = ..., known: _Optional[_Iterable[str]] = ...) -> None: ...

class WaitingRegion(_message.Message):
    __slots__ = ("region", "software", "connected", "reported")
    REGION_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    REPORTED_FIELD_NUMBER: _ClassVar[int]
    region: str
    software: str
    connected: bool
    reported: bool
    def __init__(self, region: _Optional[str] = ..., software: _Optional[str] = ..., connected: _Optional[bool] = ..., reported: _Optional[bool] = ...) -> None: ...

class RotateSigningKeysRequest(_message.Message):
    __slots__ = ("candidate", "certificates")
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    candidate: str
    certificates: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, candidate: _Optional[str] = ..., certificates: _Optional[_Iterable[str]] = ...) -> None: ...

class ExchangeKeysRequest(_message.Message):
    __slots__ = ("trusted_keys", "successions")
    TRUSTED_KEYS_FIELD_NUMBER: _ClassVar[int]
    SUCCESSIONS_FIELD_NUMBER: _ClassVar[int]
    trusted_keys: _containers.RepeatedScalarFieldContainer[str]
    successions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, trusted_keys: _Optional[_Iterable[str]] = ..., successions: _Optional[_Iterable[str]] = ...) -> None: ...

class ExchangeKeysResponse(_message.Message):
    __slots__ = ("successions",)
    SUCCESSIONS_FIELD_NUMBER: _ClassVar[int]
    successions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, successions: _Optional[_Iterable[str]] = ...) -> None: ...
