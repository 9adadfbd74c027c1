"""Verify assignments from the federation before they reach the core.

The grant must be signed by the federation. It must match this region and the assignment's task,
epoch, payer and spec digest. This version must support every field of the spec. The core checks
residency and available resources afterwards.
"""

from collections.abc import Sequence
from hashlib import sha256

from intertie.errors import IntertieError, PeerError, Reason
from intertie.metering.dsse import StatementKey
from intertie.metering.grant import Grant, SignedGrant, verify_grant
from intertie.metering.rids import ID
from intertie.model.federation_session import Assign, Assignment
from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.validate import limits, resource_requests, validate
from intertie.wire.canonical import decode_spec
from regional.domain.events import Assigned, AssignRefused

MAX_RETRIES = 1_000


class AssignmentVerifier:
    """Verifies the assignments for one region against the federation's public `keys`."""

    def __init__(self, region: str, keys: Sequence[StatementKey]) -> None:
        self._region = region
        self._keys = tuple(keys)

    def read(self, session: int, assign: Assign, utc_ms: int) -> Assigned | AssignRefused:
        """Return the event for the core: the verified assignment, or why it is rejected."""
        assignment = assign.assignment
        try:
            name = TaskName.parse(assignment.task, "assign.task")
            grant = self._grant(assign, name, utc_ms)
            spec = _spec(assignment)
        except IntertieError as exc:
            return AssignRefused(
                session_id=session,
                assignment=assignment,
                reason=exc.reason.value,
                message=exc.message,
            )
        return Assigned(
            session_id=session,
            assignment=assignment,
            spec=spec,
            budget_ms=grant.budget_ms,
            grant_sha256=sha256(assign.grant).hexdigest(),
            signed=_signed(assign),
        )

    def _grant(self, assign: Assign, name: TaskName, utc_ms: int) -> Grant:
        grant = verify_grant(_signed(assign), self._keys)
        assignment = assign.assignment
        pairs = {
            "task": (grant.task, name.id),
            "project": (grant.project, name.project),
            "epoch": (grant.epoch, str(assignment.epoch)),
            "region": (grant.region, self._region),
            "payer": (grant.payer, assignment.payer),
            "spec_sha256": (grant.spec_sha256, sha256(assignment.spec).hexdigest()),
        }
        for field, (granted, expected) in pairs.items():
            if granted != expected:
                raise _invalid(f"grant.{field}: is for {granted!r}, not {expected!r}")
        if self._region in (grant.payer, grant.project):  # The usage would count as native work.
            raise _invalid(f"grant.payer: {self._region} is this region, which cannot be a payer")
        was_accepted = assignment.last_seen is not None and assignment.last_seen.accepted
        if utc_ms >= grant.not_after_ms and not was_accepted:
            raise _invalid(f"grant.not_after_ms: expired {utc_ms - grant.not_after_ms} ms ago")
        if ID.fullmatch(assignment.principal) is None:
            raise _invalid("assign.principal: is not an opaque ID")
        return grant


def _signed(assign: Assign) -> SignedGrant:
    return SignedGrant(assign.grant, assign.grant_index, assign.proof, assign.envelope)


def _spec(assignment: Assignment) -> TaskSpec:
    spec = decode_spec(assignment.spec)
    validate(spec)
    if not -1 <= assignment.variant < len(resource_requests(spec)):
        raise _invalid(f"assign.variant: the spec has no variant {assignment.variant}")
    if not 0 <= assignment.local_retries <= MAX_RETRIES:
        raise _invalid(f"assign.local_retries: is not between 0 and {MAX_RETRIES}")
    if not 0 <= assignment.deadline_ms <= limits.MAX_DURATION_MS:
        raise _invalid(f"assign.deadline_ms: {assignment.deadline_ms} is out of range")
    if assignment.queue.weight < 1:
        raise _invalid("assign.queue.weight: must be at least 1")
    last_seen = assignment.last_seen
    if last_seen is not None and last_seen.token.epoch != assignment.epoch:
        raise _invalid(f"assign.last_seen: {last_seen.token} belongs to another run")
    return spec


def _invalid(what: str) -> IntertieError:
    return PeerError(Reason.GRANT_INVALID, f"{what}.")
