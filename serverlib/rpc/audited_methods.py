"""The methods that are audited, and the request fields that are recorded for each.

An audited action changes permissions or other people's resources: regions, nodes, policies,
identities, or another project's tasks. Changes to a project's own tasks are in the change log.
Fields are listed explicitly, so a secret is never recorded by accident. A test checks that every
mutating method is either listed here or explicitly exempt.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.identity.spiffe import Role

_FEDERATION = "/intertie.api.federation.v1."
_DISPUTES = "/intertie.api.metering.v1.DisputeService/"
_REGIONAL = "/intertie.api.regional.v1."


@dataclass(frozen=True, slots=True)
class AuditRule:
    """What to record for one method.

    Attributes:
        subject: The request field that names the target. If it is empty, the response's field is
            used.
        reason: The request field with the caller's reason.
        details: Additional request fields.
        exempt_role: Calls with this role are not audited.
        on_success_only: Record only successful calls. Used where anyone could flood the log.
        results: With `on_success_only`, response fields to record instead of `details`.
    """

    subject: str = "name"
    reason: str = "reason"
    details: tuple[str, ...] = ()
    exempt_role: Role | None = None
    on_success_only: bool = False
    results: tuple[str, ...] = ()


_DEFAULT = AuditRule()
_ISSUED = AuditRule("subject", on_success_only=True, results=("credential", "user", "roles"))

AUDIT_RULES: Mapping[str, AuditRule] = {
    _FEDERATION + "TaskService/CancelTask": AuditRule(exempt_role=Role.PROJECT),
    _FEDERATION + "TaskService/BatchCancelTasks": AuditRule("parent", exempt_role=Role.PROJECT),
    _FEDERATION + "TaskService/RetryTask": AuditRule(exempt_role=Role.PROJECT),
    _FEDERATION + "TaskService/DeleteTasks": AuditRule("parent", details=("tasks",)),
    _FEDERATION + "TaskService/UpdateTask": _DEFAULT,
    _FEDERATION + "TaskService/ShareTask": AuditRule(details=("users",)),
    _FEDERATION + "TaskService/FenceRun": AuditRule(reason="attestation"),
    _FEDERATION + "SecretService/SetSecret": AuditRule(
        "parent", details=("secret", "scope", "shared", "within", "regions")
    ),
    _FEDERATION + "SecretService/DeleteSecret": AuditRule("parent", details=("secret", "shared")),
    _FEDERATION + "ServingService/UpdateService": AuditRule(details=("add_key", "revoke_key")),
    _FEDERATION + "ServingService/DeleteService": _DEFAULT,
    _FEDERATION + "NotificationService/SetNotificationTarget": AuditRule("address"),
    _FEDERATION + "RegionService/ApproveJoinRequest": _DEFAULT,
    _FEDERATION + "RegionService/RejectJoinRequest": _DEFAULT,
    _FEDERATION + "RegionService/CordonRegion": AuditRule(details=("until",)),
    _FEDERATION + "RegionService/UncordonRegion": _DEFAULT,
    _FEDERATION + "RegionService/CreateDrain": AuditRule(
        "parent", details=("gate", "deadline", "leave", "discard_data")
    ),
    _FEDERATION + "RegionService/CancelDrain": _DEFAULT,
    _FEDERATION + "RegionService/RemoveRegion": _DEFAULT,
    _FEDERATION + "RegionService/ConfirmRestore": _DEFAULT,
    _FEDERATION + "RegionService/AcknowledgeCircuitBreaker": _DEFAULT,
    _FEDERATION + "EnrollmentService/CreateJoinToken": AuditRule(
        details=(
            "purpose",
            "region",
            "project",
            "member",
            "manager",
            "read_only",
            "ttl",
            "pre_approved",
            "location",
        )
    ),
    _FEDERATION + "EnrollmentService/RequestJoin": AuditRule(
        details=("jurisdiction", "hosts"), on_success_only=True
    ),
    _FEDERATION + "EnrollmentService/RenewCertificate": AuditRule("serial", on_success_only=True),
    _FEDERATION + "CredentialService/Login": _ISSUED,
    _FEDERATION + "CredentialService/Refresh": _ISSUED,
    _FEDERATION + "CredentialService/CreateServiceAccount": AuditRule(
        details=("member", "role", "ttl", "location")
    ),
    _FEDERATION + "CredentialService/RevokeCredential": _DEFAULT,
    _FEDERATION + "ConsoleService/CreateConsoleLink": AuditRule("subject", on_success_only=True),
    _FEDERATION + "EnrollmentService/RevokeIdentity": AuditRule("subject", details=("serial",)),
    _FEDERATION + "EnrollmentService/UpdateMember": AuditRule(
        "parent", details=("member", "manager")
    ),
    _FEDERATION + "EnrollmentService/RemoveMember": AuditRule(
        "parent", details=("member", "end_work")
    ),
    _FEDERATION + "ProjectService/SetProjectTrust": AuditRule(details=("trust", "stop_runs")),
    _FEDERATION + "ProjectService/SetProjectHome": AuditRule(details=("home", "on_disconnect")),
    _FEDERATION + "ProjectService/CreateProject": AuditRule(details=("settings",)),
    _FEDERATION + "ProjectService/UpdateProject": AuditRule(details=("settings",)),
    _FEDERATION + "AccountService/CreateAccount": AuditRule(details=("settings",)),
    _FEDERATION + "AccountService/UpdateAccount": AuditRule(details=("settings",)),
    _FEDERATION + "AccountService/AddPackage": AuditRule(details=("package",)),
    _FEDERATION + "PolicyService/SetPolicy": AuditRule(details=("gate",)),
    _FEDERATION + "ChangeService/UpdateSettings": AuditRule(details=("gate", "values", "reset")),
    "/intertie.api.metering.v1.MeteringService/PublishTariff": AuditRule(details=("region",)),
    _REGIONAL + "PoolService/RemoveNode": AuditRule(details=("dead",)),
    _REGIONAL + "PoolService/QuarantineNode": _DEFAULT,
    _REGIONAL + "PoolService/ReleaseNode": _DEFAULT,
    _REGIONAL + "PoolService/FenceRun": AuditRule("task", reason="attestation"),
    _REGIONAL + "PoolService/ConfirmRestore": _DEFAULT,
    _REGIONAL + "PoolService/AcknowledgeCircuitBreaker": _DEFAULT,
    _REGIONAL + "PoolService/CreateNativeTask": AuditRule("task"),
    _REGIONAL + "PoolService/EvictRun": AuditRule("task"),
    "/intertie.api.metering.v1.MeteringService/ClosePeriod": AuditRule(
        "period", details=("early",)
    ),
    "/intertie.api.metering.v1.MeteringService/ImportInvoice": AuditRule("number"),
    "/intertie.api.metering.v1.KeyService/RotateSigningKeys": AuditRule("candidate"),
    _DISPUTES + "OpenDispute": AuditRule("task", details=("region",)),
    _DISPUTES + "RejectDispute": AuditRule("task", details=("region",)),
    _DISPUTES + "IssueCredit": AuditRule(
        "task", details=("payer", "region", "amount", "start_ms", "end_ms", "borne_by")
    ),
    _REGIONAL + "PoolService/CreateAdjustment": AuditRule("rid", details=("seq", "quantity")),
    _REGIONAL + "PoolService/AddPartner": _DEFAULT,
    _REGIONAL + "PoolService/RemovePartner": AuditRule(details=("discard",)),
    _REGIONAL + "PoolService/RotateLogKey": AuditRule("vkey"),
    "/intertie.api.metering.v1.MeteringService/ArchiveLogs": _DEFAULT,
    _REGIONAL + "PoolService/SetLendingPolicy": AuditRule(details=("gate", "policy")),
    _REGIONAL + "PoolService/CreateReclaim": AuditRule(
        details=("quantity", "deadline", "duration")
    ),
    _REGIONAL + "PoolService/CancelReclaim": _DEFAULT,
    _REGIONAL + "PoolService/CreateReservation": AuditRule(
        details=("reservation", "may_interrupt")
    ),
    _REGIONAL + "PoolService/DeleteReservation": _DEFAULT,
    _REGIONAL + "EnrollmentService/CreateNodeToken": AuditRule(
        details=("max_uses", "networks", "ttl", "node")
    ),
    _REGIONAL + "EnrollmentService/RevokeNodeToken": _DEFAULT,
    _REGIONAL + "EnrollmentService/RevokeIdentity": AuditRule("subject", details=("serial",)),
    _REGIONAL + "EnrollmentService/Enroll": AuditRule("node", on_success_only=True),
    _REGIONAL + "EnrollmentService/Refresh": _ISSUED,
    _REGIONAL + "EnrollmentService/Renew": AuditRule(
        "serial", exempt_role=Role.NODE, on_success_only=True
    ),
}
"""Audited methods, by full gRPC method name."""
