"""Which calls are acts for the audit log, and which of their fields it keeps. Data only.

An act changes who may do what, or what others have: regions, nodes, policies, identities, other
people's tasks. What people do to tasks of their own project is in the log of changes. Fields are
kept by name, so that a secret can only get there by a row of this table. A test walks all methods:
each that changes something is here or named as no act.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.pki.spiffe import Role

_FEDERATION = "/intertie.api.federation.v1."
_REGIONAL = "/intertie.api.regional.v1."


@dataclass(frozen=True, slots=True)
class Act:
    """What is kept of one method.

    Args:
        subject: the field of the request that names what is acted on; of the answer if empty there.
        reason: the field that says why.
        details: further fields of the request.
        but_of: a role whose calls are no acts.
        after: anybody may ask for it, so it is written only once it was granted: else strangers
            could fill the log.
    """

    subject: str = "name"
    reason: str = "reason"
    details: tuple[str, ...] = ()
    but_of: Role | None = None
    after: bool = False


_NAMED = Act()

ACTS: Mapping[str, Act] = {
    _FEDERATION + "TaskService/CancelTask": Act(but_of=Role.PROJECT),
    _FEDERATION + "TaskService/RetryTask": Act(but_of=Role.PROJECT),
    _FEDERATION + "TaskService/FenceRun": Act(reason="attestation"),
    _FEDERATION + "RegionService/ApproveJoinRequest": _NAMED,
    _FEDERATION + "RegionService/RejectJoinRequest": _NAMED,
    _FEDERATION + "RegionService/CordonRegion": Act(details=("until",)),
    _FEDERATION + "RegionService/UncordonRegion": _NAMED,
    _FEDERATION + "RegionService/CreateDrain": Act("parent", details=("deadline", "leave")),
    _FEDERATION + "RegionService/CancelDrain": _NAMED,
    _FEDERATION + "RegionService/RemoveRegion": _NAMED,
    _FEDERATION + "RegionService/AcknowledgeCircuitBreaker": _NAMED,
    _FEDERATION + "EnrollmentService/CreateJoinToken": Act(
        details=("purpose", "region", "project", "member", "ttl", "pre_approved")
    ),
    _FEDERATION + "EnrollmentService/RequestJoin": Act(
        details=("jurisdiction", "hosts"), after=True
    ),
    _FEDERATION + "EnrollmentService/RenewCertificate": Act("serial", after=True),
    _FEDERATION + "EnrollmentService/RevokeIdentity": Act("subject", details=("serial",)),
    _FEDERATION + "PolicyService/SetPolicy": _NAMED,
    _REGIONAL + "PoolService/RemoveNode": Act(details=("dead",)),
    _REGIONAL + "PoolService/QuarantineNode": _NAMED,
    _REGIONAL + "PoolService/ReleaseNode": _NAMED,
    _REGIONAL + "PoolService/FenceRun": Act("task", reason="attestation"),
    _REGIONAL + "PoolService/AcknowledgeCircuitBreaker": _NAMED,
    _REGIONAL + "PoolService/CreateNativeTask": Act("task"),
    _REGIONAL + "PoolService/EvictRun": Act("task"),
    _REGIONAL + "PoolService/CreateAdjustment": Act("rid", details=("seq", "quantity")),
    _REGIONAL + "PoolService/SetLendingPolicy": Act(details=("policy",)),
    _REGIONAL + "PoolService/CreateReclaim": Act(details=("quantity", "deadline", "duration")),
    _REGIONAL + "PoolService/CancelReclaim": _NAMED,
    _REGIONAL + "EnrollmentService/CreateNodeToken": Act(
        details=("max_uses", "networks", "ttl", "node")
    ),
    _REGIONAL + "EnrollmentService/RevokeNodeToken": _NAMED,
    _REGIONAL + "EnrollmentService/RevokeIdentity": Act("subject", details=("serial",)),
    _REGIONAL + "EnrollmentService/Enroll": Act("node", after=True),
    _REGIONAL + "EnrollmentService/Renew": Act("serial", but_of=Role.NODE, after=True),
}
"""Full method name -> what is kept."""
