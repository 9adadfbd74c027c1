from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Gateway(_message.Message):
    __slots__ = ("address", "trust_pem", "service_address", "public_certificate", "public_services")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    TRUST_PEM_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_SERVICES_FIELD_NUMBER: _ClassVar[int]
    address: str
    trust_pem: str
    service_address: str
    public_certificate: bool
    public_services: bool
    def __init__(self, address: _Optional[str] = ..., trust_pem: _Optional[str] = ..., service_address: _Optional[str] = ..., public_certificate: _Optional[bool] = ..., public_services: _Optional[bool] = ...) -> None: ...

class GatewayAccess(_message.Message):
    __slots__ = ("gateway", "capability", "ttl_ms", "unreachable")
    GATEWAY_FIELD_NUMBER: _ClassVar[int]
    CAPABILITY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    gateway: Gateway
    capability: bytes
    ttl_ms: int
    unreachable: bool
    def __init__(self, gateway: _Optional[_Union[Gateway, _Mapping]] = ..., capability: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., unreachable: _Optional[bool] = ...) -> None: ...
