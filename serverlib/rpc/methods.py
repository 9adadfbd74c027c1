"""The authorization table: the roles that may call each method.

A server refuses to register a method that is missing here. Access to individual projects and
regions is checked in `layers.authorization`, and access within a project in
`federation.server.ownership`.
"""

from collections.abc import Mapping

from intertie.identity.spiffe import Role

_PEOPLE = frozenset({Role.PROJECT, Role.ADMIN})
_PROJECT = frozenset({Role.PROJECT})
_ADMIN = frozenset({Role.ADMIN})
_ACCOUNTANTS = frozenset({Role.ADMIN, Role.BILLING})
_SCHEDULER = frozenset({Role.SCHEDULER})
_OPERATOR = frozenset({Role.OPERATOR})
_LOG_READERS = frozenset(
    {Role.BILLING, Role.ADMIN, Role.PROJECT, Role.WITNESS, Role.SCHEDULER, Role.OPERATOR}
)
_GATEWAY_ONLY = frozenset[Role]()
_CERTIFIED = frozenset(Role) - {Role.ANONYMOUS}
_JOINING = frozenset({Role.ANONYMOUS})
"""Peers without a certificate, on a join port. The token in the request authenticates them."""

_FEDERATION = "/intertie.api.federation.v1."
_REGIONAL = "/intertie.api.regional.v1."
_AGENT = "/intertie.api.agent.v1."
_METERING = "/intertie.api.metering.v1."

METHODS: Mapping[str, frozenset[Role]] = {
    _FEDERATION + "TaskService/CreateTask": _PROJECT,
    _FEDERATION + "TaskService/SubmitTask": _PROJECT,
    _FEDERATION + "TaskService/BatchCreateTasks": _PROJECT,
    _FEDERATION + "TaskService/CheckResidency": _PROJECT,
    _FEDERATION + "TaskService/GetTask": _PEOPLE,
    _FEDERATION + "TaskService/ListTasks": _PEOPLE,
    _FEDERATION + "TaskService/CancelTask": _PEOPLE,
    _FEDERATION + "TaskService/DeleteTasks": _PEOPLE,
    _FEDERATION + "TaskService/RetryTask": _PEOPLE,
    _FEDERATION + "TaskService/UpdateTask": _PROJECT,
    _FEDERATION + "TaskService/FenceRun": _PEOPLE,
    _FEDERATION + "TaskService/ShareTask": _PROJECT,
    _FEDERATION + "TaskService/PlanTask": _PEOPLE,
    _FEDERATION + "TaskService/ExplainTask": _PEOPLE,
    _FEDERATION + "TaskService/ListTaskEvents": _PEOPLE,
    _FEDERATION + "TaskService/WatchTasks": _PEOPLE,
    _FEDERATION + "TaskService/GetRun": _PEOPLE,
    _FEDERATION + "TaskService/ListRuns": _PEOPLE,
    _FEDERATION + "TaskService/ReadTaskLogs": _PEOPLE | _SCHEDULER,
    _FEDERATION + "TaskService/ListTaskOutputs": _PEOPLE,
    _FEDERATION + "TaskService/ReadTaskOutput": _PEOPLE | _SCHEDULER,
    _FEDERATION + "TaskService/ReadTaskCheckpoint": _PEOPLE | _SCHEDULER,
    _FEDERATION + "TaskService/IssueCapability": _PEOPLE | _SCHEDULER,
    _FEDERATION + "TaskService/LocatePayload": _PEOPLE | _SCHEDULER,
    _FEDERATION + "SecretService/SetSecret": _PROJECT,
    _FEDERATION + "SecretService/ListSecrets": _PEOPLE,
    _FEDERATION + "SecretService/DeleteSecret": _PEOPLE,
    _FEDERATION + "SecretService/LocateSecret": _PROJECT,
    _FEDERATION + "SecretService/GetRunSecrets": _SCHEDULER,
    _FEDERATION + "SecretService/PutCiphertext": _GATEWAY_ONLY,
    _FEDERATION + "SecretService/GetCiphertext": _GATEWAY_ONLY,
    _FEDERATION + "NotificationService/GetNotificationTarget": _PROJECT,
    _FEDERATION + "NotificationService/SetNotificationTarget": _PROJECT,
    _FEDERATION + "ServingService/GetService": _PEOPLE,
    _FEDERATION + "ServingService/ListServices": _PEOPLE,
    _FEDERATION + "ServingService/UpdateService": _PROJECT,
    _FEDERATION + "ServingService/DeleteService": _PEOPLE,
    _FEDERATION + "DebugService/Debug": _PEOPLE,
    _FEDERATION + "DebugService/DialBack": _SCHEDULER,
    _FEDERATION + "DebugService/OpenLink": _SCHEDULER,
    _FEDERATION + "DebugService/GetLinkRoute": _SCHEDULER,
    _FEDERATION + "TaskService/CheckPayloads": _SCHEDULER,
    _FEDERATION + "TaskService/CheckCheckpoints": _SCHEDULER,
    _FEDERATION + "TaskService/ListRunLocations": _SCHEDULER,
    _FEDERATION + "TaskService/ListProducers": _SCHEDULER,
    _FEDERATION + "BlobService/UploadBlob": _PROJECT,
    _FEDERATION + "BlobService/StatBlobs": _PROJECT | _SCHEDULER,
    _FEDERATION + "BlobService/ReadBlob": _PROJECT | _SCHEDULER,
    _FEDERATION + "BlobService/ReserveSpace": frozenset({Role.NODE}),
    _FEDERATION + "StatusService/GetStatus": _PEOPLE | _OPERATOR,
    _FEDERATION + "StatusService/GetStorage": _PEOPLE,
    _FEDERATION + "StatusService/GetPoolOverview": _PROJECT,
    _FEDERATION + "SnapshotService/ReadSnapshot": _PEOPLE,
    _FEDERATION + "RegionService/GetRegion": _PEOPLE | _OPERATOR | _SCHEDULER,
    _FEDERATION + "RegionService/ListRegions": _PEOPLE | _OPERATOR | _SCHEDULER,
    _FEDERATION + "RegionService/ListRtts": _PEOPLE | _OPERATOR | _SCHEDULER,
    _FEDERATION + "RegionService/ListJoinRequests": _ADMIN,
    _FEDERATION + "RegionService/ApproveJoinRequest": _ADMIN,
    _FEDERATION + "RegionService/RejectJoinRequest": _ADMIN,
    _FEDERATION + "RegionService/CordonRegion": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/UncordonRegion": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/CreateDrain": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/GetDrain": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/ListDrains": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/CancelDrain": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/RemoveRegion": _ADMIN,
    _FEDERATION + "RegionService/GetCircuitBreaker": _ADMIN | _OPERATOR,
    _FEDERATION + "RegionService/AcknowledgeCircuitBreaker": _ADMIN,
    _FEDERATION + "EnrollmentService/CreateJoinToken": _PEOPLE,
    _FEDERATION + "EnrollmentService/RequestJoin": _JOINING,
    _FEDERATION + "EnrollmentService/GetJoin": _JOINING,
    _FEDERATION + "EnrollmentService/RenewCertificate": frozenset(
        {Role.ADMIN, Role.PROJECT, Role.BILLING, Role.WITNESS}
    ),
    _FEDERATION + "EnrollmentService/RevokeIdentity": _ADMIN,
    _FEDERATION + "EnrollmentService/ListIdentities": _ADMIN,
    _FEDERATION + "EnrollmentService/WhoAmI": _CERTIFIED,
    _FEDERATION + "EnrollmentService/ListMembers": _PEOPLE,
    _FEDERATION + "EnrollmentService/UpdateMember": _PEOPLE,
    _FEDERATION + "EnrollmentService/RemoveMember": _PEOPLE,
    _FEDERATION + "CredentialService/GetLoginSettings": _JOINING,
    _FEDERATION + "CredentialService/Login": _JOINING,
    _FEDERATION + "CredentialService/Refresh": _JOINING,
    _FEDERATION + "CredentialService/CreateServiceAccount": _PEOPLE,
    _FEDERATION + "CredentialService/ListCredentials": _PEOPLE | {Role.BILLING},
    _FEDERATION + "CredentialService/RevokeCredential": _PEOPLE | {Role.BILLING},
    _FEDERATION + "ConsoleService/CreateConsoleLink": _OPERATOR | _PEOPLE | _ACCOUNTANTS,
    _FEDERATION + "AuditService/ListAuditEntries": _ADMIN,
    _FEDERATION + "AuditService/ExportLogs": _ADMIN,
    _FEDERATION + "AuditService/ExchangeHeads": _SCHEDULER,
    _FEDERATION + "ProjectService/GetProject": _PEOPLE | _ACCOUNTANTS,
    _FEDERATION + "ProjectService/GetProjectTrust": _PEOPLE,
    _FEDERATION + "ProjectService/SetProjectTrust": _PEOPLE,
    _FEDERATION + "ProjectService/SetProjectHome": _PEOPLE,
    _FEDERATION + "ProjectService/ListProjects": _PEOPLE | _ACCOUNTANTS,
    _FEDERATION + "ProjectService/GetActivity": _PEOPLE,
    _FEDERATION + "ProjectService/CreateProject": _ADMIN,
    _FEDERATION + "ProjectService/UpdateProject": _PEOPLE,
    _FEDERATION + "AccountService/GetAccount": _PEOPLE | _ACCOUNTANTS,
    _FEDERATION + "AccountService/ListAccounts": _PEOPLE | _ACCOUNTANTS,
    _FEDERATION + "AccountService/CreateAccount": _ACCOUNTANTS,
    _FEDERATION + "AccountService/UpdateAccount": _ACCOUNTANTS,
    _FEDERATION + "AccountService/AddPackage": _ACCOUNTANTS,
    _FEDERATION + "PolicyService/GetPolicy": _PEOPLE | _OPERATOR | _SCHEDULER,
    _FEDERATION + "PolicyService/SetPolicy": _ADMIN,
    _FEDERATION + "PolicyService/ListPolicyVersions": _PEOPLE | _OPERATOR | _SCHEDULER,
    _FEDERATION + "ChangeService/GetSettings": _ADMIN,
    _FEDERATION + "ChangeService/UpdateSettings": _ADMIN,
    _FEDERATION + "ChangeService/GetRehearsal": _ADMIN | _OPERATOR,
    _FEDERATION + "ChangeService/ListRehearsals": _ADMIN | _OPERATOR,
    _FEDERATION + "FederationSessionService/Attach": _SCHEDULER,
    _REGIONAL + "PoolService/ListNodes": _OPERATOR,
    _REGIONAL + "PoolService/GetNode": _OPERATOR,
    _REGIONAL + "PoolService/RemoveNode": _OPERATOR,
    _REGIONAL + "PoolService/QuarantineNode": _OPERATOR,
    _REGIONAL + "PoolService/ReleaseNode": _OPERATOR,
    _REGIONAL + "PoolService/FenceRun": _OPERATOR,
    _REGIONAL + "PoolService/GetCircuitBreaker": _OPERATOR,
    _REGIONAL + "PoolService/AcknowledgeCircuitBreaker": _OPERATOR,
    _REGIONAL + "PoolService/ListRuns": _OPERATOR,
    _REGIONAL + "PoolService/CreateNativeTask": _OPERATOR,
    _REGIONAL + "PoolService/EvictRun": _OPERATOR,
    _REGIONAL + "PoolService/CreateAdjustment": _OPERATOR,
    _REGIONAL + "PoolService/RotateLogKey": _OPERATOR,
    _REGIONAL + "PoolService/GetQueue": _OPERATOR,
    _REGIONAL + "PoolService/ListForecasts": _OPERATOR,
    _REGIONAL + "PoolService/ListProviders": _OPERATOR,
    _REGIONAL + "PoolService/GetLendingPolicy": _OPERATOR,
    _REGIONAL + "PoolService/SetLendingPolicy": _OPERATOR,
    _REGIONAL + "PoolService/CreateReclaim": _OPERATOR,
    _REGIONAL + "PoolService/GetReclaim": _OPERATOR,
    _REGIONAL + "PoolService/ListReclaims": _OPERATOR,
    _REGIONAL + "PoolService/CancelReclaim": _OPERATOR,
    _REGIONAL + "EnrollmentService/CreateNodeToken": _OPERATOR,
    _REGIONAL + "EnrollmentService/ListNodeTokens": _OPERATOR,
    _REGIONAL + "EnrollmentService/RevokeNodeToken": _OPERATOR,
    _REGIONAL + "EnrollmentService/Enroll": _JOINING,
    _REGIONAL + "EnrollmentService/Refresh": _JOINING,
    _REGIONAL + "EnrollmentService/RevokeIdentity": _OPERATOR,
    _REGIONAL + "EnrollmentService/ListBans": _OPERATOR,
    _REGIONAL + "EnrollmentService/Renew": frozenset({Role.NODE, Role.OPERATOR}),
    _REGIONAL + "PayloadService/StorePayload": _PROJECT,
    _REGIONAL + "PayloadService/GetPayload": _PEOPLE | _SCHEDULER,
    _AGENT + "AgentSessionService/AwaitRanks": frozenset({Role.NODE}),
    _AGENT + "AgentSessionService/Attach": frozenset({Role.NODE}),
    _AGENT + "SiteCacheService/ClaimInput": frozenset({Role.NODE}),
    _AGENT + "SiteCacheService/ReleaseInput": frozenset({Role.NODE}),
    _AGENT + "LogService/AppendLog": frozenset({Role.NODE}),
    _AGENT + "InputService/ListInputFiles": frozenset({Role.NODE}),
    _METERING + "MeteringService/PullEntries": _LOG_READERS,
    _METERING + "MeteringService/GetLogCheckpoint": _LOG_READERS,
    _METERING + "MeteringService/GetReceipt": _LOG_READERS,
    _METERING + "MeteringService/ArchiveLogs": frozenset({Role.BILLING, Role.ADMIN}),
    _METERING + "MeteringService/GetWitnessed": _SCHEDULER,
    _METERING + "MeteringService/AddLogCheckpoint": _SCHEDULER,
    _METERING + "MeteringService/PushEntries": _SCHEDULER,
    _METERING + "MeteringService/GetTrustFile": _LOG_READERS,
    _METERING + "MeteringService/GetGrants": _LOG_READERS,
    _METERING + "MeteringService/PublishTariff": _ADMIN | _OPERATOR,
    _METERING + "MeteringService/GetPriceLists": _LOG_READERS,
    _METERING + "MeteringService/ClosePeriod": frozenset({Role.BILLING, Role.ADMIN}),
    _METERING + "MeteringService/ImportInvoice": _ACCOUNTANTS,
    _METERING + "MeteringService/PullInvoices": frozenset({Role.BILLING, Role.ADMIN, Role.PROJECT}),
    _METERING + "MeteringService/GetStatement": frozenset({Role.BILLING, Role.ADMIN, Role.PROJECT}),
    _METERING + "MeteringService/FollowEntries": _LOG_READERS,
    _METERING + "DisputeService/OpenDispute": _ACCOUNTANTS | _PROJECT,
    _METERING + "DisputeService/PullDisputes": _ACCOUNTANTS | _PROJECT | _OPERATOR,
    _METERING + "DisputeService/RejectDispute": _ACCOUNTANTS | _PROJECT | _OPERATOR,
    _METERING + "DisputeService/IssueCredit": _ACCOUNTANTS | _OPERATOR,
    _METERING + "ReportService/ReadReport": _PEOPLE | {Role.BILLING, Role.OPERATOR},
    "/grpc.health.v1.Health/Check": _CERTIFIED,
    "/grpc.health.v1.Health/List": _CERTIFIED,
    "/grpc.health.v1.Health/Watch": _CERTIFIED,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": _CERTIFIED,
}

RUN_METHODS = frozenset(
    {
        *(
            f"{_FEDERATION}TaskService/{name}"
            for name in (
                *("CreateTask", "SubmitTask", "BatchCreateTasks", "CheckResidency", "PlanTask"),
                *("GetTask", "ListTasks", "WatchTasks", "ExplainTask", "ListTaskEvents"),
                *("GetRun", "ListRuns", "ReadTaskLogs", "ListTaskOutputs", "ReadTaskOutput"),
                *("ReadTaskCheckpoint", "IssueCapability", "LocatePayload", "CancelTask"),
            )
        ),
        _FEDERATION + "BlobService/UploadBlob",
        _FEDERATION + "BlobService/StatBlobs",
        _FEDERATION + "PolicyService/GetPolicy",
        _METERING + "MeteringService/GetStatement",
    }
)
"""All that a run may call for its user (ADR 45). Each must hide what the run has not submitted."""
RUN_GATEWAY_METHODS = RUN_METHODS | {
    _REGIONAL + "PayloadService/StorePayload",
    _REGIONAL + "PayloadService/GetPayload",
}
