import datetime

from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from intertie.api.federation.v1 import join_pb2 as _join_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MemberRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_ROLE_UNSPECIFIED: _ClassVar[MemberRole]
    MEMBER_ROLE_MEMBER: _ClassVar[MemberRole]
    MEMBER_ROLE_MANAGER: _ClassVar[MemberRole]
    MEMBER_ROLE_SERVICE: _ClassVar[MemberRole]
    MEMBER_ROLE_REMOVED: _ClassVar[MemberRole]
MEMBER_ROLE_UNSPECIFIED: MemberRole
MEMBER_ROLE_MEMBER: MemberRole
MEMBER_ROLE_MANAGER: MemberRole
MEMBER_ROLE_SERVICE: MemberRole
MEMBER_ROLE_REMOVED: MemberRole

class CreateJoinTokenRequest(_message.Message):
    __slots__ = ("purpose", "region", "project", "member", "ttl", "pre_approved", "request_id", "location", "manager", "read_only")
    PURPOSE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    PRE_APPROVED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    MANAGER_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    purpose: _join_pb2.JoinPurpose
    region: str
    project: str
    member: str
    ttl: _duration_pb2.Duration
    pre_approved: bool
    request_id: str
    location: str
    manager: bool
    read_only: bool
    def __init__(self, purpose: _Optional[_Union[_join_pb2.JoinPurpose, str]] = ..., region: _Optional[str] = ..., project: _Optional[str] = ..., member: _Optional[str] = ..., ttl: _Optional[_Union[datetime.timedelta, _duration_pb2.Duration, _Mapping]] = ..., pre_approved: _Optional[bool] = ..., request_id: _Optional[str] = ..., location: _Optional[str] = ..., manager: _Optional[bool] = ..., read_only: _Optional[bool] = ...) -> None: ...

class RequestJoinRequest(_message.Message):
    __slots__ = ("token", "csr_pem", "jurisdiction", "hosts", "software", "protocol_min", "protocol_max", "validate_only", "log_key_proof")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    CSR_PEM_FIELD_NUMBER: _ClassVar[int]
    JURISDICTION_FIELD_NUMBER: _ClassVar[int]
    HOSTS_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MIN_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_MAX_FIELD_NUMBER: _ClassVar[int]
    VALIDATE_ONLY_FIELD_NUMBER: _ClassVar[int]
    LOG_KEY_PROOF_FIELD_NUMBER: _ClassVar[int]
    token: str
    csr_pem: bytes
    jurisdiction: str
    hosts: _containers.RepeatedScalarFieldContainer[str]
    software: str
    protocol_min: int
    protocol_max: int
    validate_only: bool
    log_key_proof: LogKeyProof
    def __init__(self, token: _Optional[str] = ..., csr_pem: _Optional[bytes] = ..., jurisdiction: _Optional[str] = ..., hosts: _Optional[_Iterable[str]] = ..., software: _Optional[str] = ..., protocol_min: _Optional[int] = ..., protocol_max: _Optional[int] = ..., validate_only: _Optional[bool] = ..., log_key_proof: _Optional[_Union[LogKeyProof, _Mapping]] = ...) -> None: ...

class LogKeyProof(_message.Message):
    __slots__ = ("region", "signed_ms", "signature")
    REGION_FIELD_NUMBER: _ClassVar[int]
    SIGNED_MS_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    region: str
    signed_ms: int
    signature: bytes
    def __init__(self, region: _Optional[str] = ..., signed_ms: _Optional[int] = ..., signature: _Optional[bytes] = ...) -> None: ...

class GetJoinRequest(_message.Message):
    __slots__ = ("name", "token")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    token: str
    def __init__(self, name: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class RenewCertificateRequest(_message.Message):
    __slots__ = ("csr_pem",)
    CSR_PEM_FIELD_NUMBER: _ClassVar[int]
    csr_pem: bytes
    def __init__(self, csr_pem: _Optional[bytes] = ...) -> None: ...

class RevokeIdentityRequest(_message.Message):
    __slots__ = ("subject", "serial", "reason", "request_id")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    subject: str
    serial: str
    reason: str
    request_id: str
    def __init__(self, subject: _Optional[str] = ..., serial: _Optional[str] = ..., reason: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class Ban(_message.Message):
    __slots__ = ("subject", "serial", "reason", "banned_by", "create_time", "removal")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BANNED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATE_TIME_FIELD_NUMBER: _ClassVar[int]
    REMOVAL_FIELD_NUMBER: _ClassVar[int]
    subject: str
    serial: str
    reason: str
    banned_by: str
    create_time: _timestamp_pb2.Timestamp
    removal: MemberRemoval
    def __init__(self, subject: _Optional[str] = ..., serial: _Optional[str] = ..., reason: _Optional[str] = ..., banned_by: _Optional[str] = ..., create_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., removal: _Optional[_Union[MemberRemoval, _Mapping]] = ...) -> None: ...

class IssuedIdentity(_message.Message):
    __slots__ = ("subject", "key_sha256", "serial", "issue_time", "expire_time", "banned", "location")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    KEY_SHA256_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    ISSUE_TIME_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    BANNED_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    subject: str
    key_sha256: str
    serial: str
    issue_time: _timestamp_pb2.Timestamp
    expire_time: _timestamp_pb2.Timestamp
    banned: bool
    location: str
    def __init__(self, subject: _Optional[str] = ..., key_sha256: _Optional[str] = ..., serial: _Optional[str] = ..., issue_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., expire_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., banned: _Optional[bool] = ..., location: _Optional[str] = ...) -> None: ...

class ListIdentitiesRequest(_message.Message):
    __slots__ = ("page_size", "page_token")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListIdentitiesResponse(_message.Message):
    __slots__ = ("identities", "next_page_token")
    IDENTITIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    identities: _containers.RepeatedCompositeFieldContainer[IssuedIdentity]
    next_page_token: str
    def __init__(self, identities: _Optional[_Iterable[_Union[IssuedIdentity, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class WhoAmIRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoAmIResponse(_message.Message):
    __slots__ = ("subject", "role", "project", "region", "serial", "expire_time", "location")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_TIME_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    subject: str
    role: str
    project: str
    region: str
    serial: str
    expire_time: _timestamp_pb2.Timestamp
    location: str
    def __init__(self, subject: _Optional[str] = ..., role: _Optional[str] = ..., project: _Optional[str] = ..., region: _Optional[str] = ..., serial: _Optional[str] = ..., expire_time: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping]] = ..., location: _Optional[str] = ...) -> None: ...

class ProjectMember(_message.Message):
    __slots__ = ("project", "name", "role", "by_group")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    BY_GROUP_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    role: MemberRole
    by_group: bool
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., role: _Optional[_Union[MemberRole, str]] = ..., by_group: _Optional[bool] = ...) -> None: ...

class ListMembersRequest(_message.Message):
    __slots__ = ("parent", "page_size", "page_token")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    parent: str
    page_size: int
    page_token: str
    def __init__(self, parent: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListMembersResponse(_message.Message):
    __slots__ = ("members", "next_page_token")
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    members: _containers.RepeatedCompositeFieldContainer[ProjectMember]
    next_page_token: str
    def __init__(self, members: _Optional[_Iterable[_Union[ProjectMember, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class UpdateMemberRequest(_message.Message):
    __slots__ = ("parent", "member", "manager")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    MANAGER_FIELD_NUMBER: _ClassVar[int]
    parent: str
    member: str
    manager: bool
    def __init__(self, parent: _Optional[str] = ..., member: _Optional[str] = ..., manager: _Optional[bool] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("parent", "member", "reason", "end_work", "validate_only")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    END_WORK_FIELD_NUMBER: _ClassVar[int]
    VALIDATE_ONLY_FIELD_NUMBER: _ClassVar[int]
    parent: str
    member: str
    reason: str
    end_work: bool
    validate_only: bool
    def __init__(self, parent: _Optional[str] = ..., member: _Optional[str] = ..., reason: _Optional[str] = ..., end_work: _Optional[bool] = ..., validate_only: _Optional[bool] = ...) -> None: ...

class MemberRemoval(_message.Message):
    __slots__ = ("keys", "service_accounts", "tasks", "task_count", "workspaces", "services", "was_last_manager")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    TASK_COUNT_FIELD_NUMBER: _ClassVar[int]
    WORKSPACES_FIELD_NUMBER: _ClassVar[int]
    SERVICES_FIELD_NUMBER: _ClassVar[int]
    WAS_LAST_MANAGER_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[str]
    service_accounts: _containers.RepeatedScalarFieldContainer[str]
    tasks: _containers.RepeatedScalarFieldContainer[str]
    task_count: int
    workspaces: _containers.RepeatedScalarFieldContainer[str]
    services: _containers.RepeatedScalarFieldContainer[str]
    was_last_manager: bool
    def __init__(self, keys: _Optional[_Iterable[str]] = ..., service_accounts: _Optional[_Iterable[str]] = ..., tasks: _Optional[_Iterable[str]] = ..., task_count: _Optional[int] = ..., workspaces: _Optional[_Iterable[str]] = ..., services: _Optional[_Iterable[str]] = ..., was_last_manager: _Optional[bool] = ...) -> None: ...
