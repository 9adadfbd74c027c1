"""Verify assignments from the federation before they reach the core.

The grant must be signed by the federation. It must match this region and the assignment's task,
epoch, payer and spec digest. This version must support every field of the spec. The core checks
residency and available resources afterwards. A preparation is free, so it has no grant.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant import Grant, SignedGrant, verify_grant
from intertie.billing.metering.record_ids import ID
from intertie.billing.metering.schema import MAX_TEXT
from intertie.errors import IntertieError, PeerError, Reason, error
from intertie.model.names import TaskName
from intertie.model.partners import OWN_FEDERATION, federation_of_task, unqualified_project
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.model.validate import limits, resource_requests, validate, validation_steps
from intertie.wire.canonical import decode_spec
from intertie.wire.payloads import open_payload
from regional.adapters.edge.translator import Translator
from regional.adapters.payloads import PayloadStore
from regional.domain.events import Assigned, AssignRefused
from regional.storage.peers import Peers
from serverlib.model.federation_session import Assign, Assignment
from serverlib.model.run_variables import are_run_variables
from serverlib.rpc.slices import Slices

MAX_RETRIES = 1_000
_MAX_EPOCH = 2**31 - 1

LARGE_SPEC_BYTES = 16 << 10

_log = logger(__name__)


class AssignmentVerifier:
    """Verifies the assignments of one federation.

    Args:
        region: The ID that this region has there.
        keys: Returns the keys that sign its grants.
        federation: Its name. An assignment has the region's names, and its grant the federation's.
    """

    def __init__(
        self,
        region: str,
        keys: Callable[[], Sequence[StatementKey]],
        federation: str = OWN_FEDERATION,
    ) -> None:
        self._region = region
        self._translator = Translator(federation)
        self._keys = keys
        self._prepared: tuple[bytes, TaskSpec] | None = None

    async def prepare(self, assign: Assign) -> None:
        """Validate a large spec in slices, so that `read` need not. An array repeats it."""
        data = assign.assignment.spec
        if len(data) > LARGE_SPEC_BYTES and (self._prepared is None or self._prepared[0] != data):
            with suppress(IntertieError):  # `read` reports it.
                slices, spec = Slices(), decode_spec(data)
                await slices.run(validation_steps(spec))
                self._prepared = data, spec

    def read(self, session: int, assign: Assign, utc_ms: int) -> Assigned | AssignRefused:
        """Return the event for the core: the verified assignment, or why it is rejected."""
        assignment = assign.assignment
        try:
            name = TaskName.parse(assignment.task, "assign.task")
            if assignment.preparation and name.project == self._region:
                raise _invalid("assign.task: its project would share the caches of native work")
            grant = None if assignment.preparation else self._grant(assign, name, utc_ms)
            spec = self._spec(assignment.spec)
            _check_assignment(assignment, spec)
            self._translator.check_spec(spec)
        except IntertieError as exc:
            return AssignRefused(
                session_id=session,
                assignment=assignment,
                reason=exc.reason.value,
                message=str(exc),
            )
        if grant is None:
            return Assigned(session_id=session, assignment=assignment, spec=spec)
        return Assigned(
            session_id=session,
            assignment=assignment,
            spec=spec,
            budget_ms=grant.budget_ms,
            compute_units=grant.compute_units,
            caps=grant.caps,
            price_minutes=grant.price_minutes,
            grant_sha256=sha256(assign.grant).hexdigest(),
            signed=_signed(assign),
        )

    def _spec(self, data: bytes) -> TaskSpec:
        if self._prepared is not None and self._prepared[0] == data:
            return self._prepared[1]
        spec = decode_spec(data)
        validate(spec)
        return spec

    def _grant(self, assign: Assign, name: TaskName, utc_ms: int) -> Grant:
        grant = verify_grant(_signed(assign), self._keys())
        assignment = assign.assignment
        pairs = {
            "task": (grant.task, name.id),
            "project": (grant.project, unqualified_project(name.project)),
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
        if grant.budget_ms < 0:
            raise _invalid("grant.budget_ms: is negative")
        if len(grant.price_minutes) > 60 or not all(0 <= m < 60 for m in grant.price_minutes):
            raise _invalid("grant.price_minutes: are not minutes of an hour")
        was_accepted = assignment.last_seen is not None and assignment.last_seen.accepted
        if utc_ms >= grant.not_after_ms and not was_accepted:
            raise _invalid(f"grant.not_after_ms: expired {utc_ms - grant.not_after_ms} ms ago")
        return grant


class PayloadLoader:
    """Completes the spec of an assignment whose payload regions store.

    The grant binds the payload's digest, so the payload may come from any region.
    """

    def __init__(self, region: str, payloads: PayloadStore, peers: Peers) -> None:
        self._region = region
        self._payloads = payloads
        self._peers = peers

    async def load(self, event: Assigned, *, may_fetch: bool) -> Assigned | AssignRefused | None:
        """Return the event for the core, or None if the payload would have to be fetched.

        A rejection goes to the federation, so its message never quotes the payload.
        """
        ref, task = event.spec.payload, event.assignment.task
        if ref is None:
            return event
        project = TaskName.parse(task).project
        try:
            data = await self._payloads.read(project, ref.sha256)
            if data is None and not may_fetch:
                return None
            data = data or await self._fetch(task, ref)
            spec = await _complete(event.spec, data, task)
            await self._payloads.claim(project, ref.sha256, data)
        except OSError, StoreUnavailableError:
            reason, message = Reason.STORE_UNAVAILABLE, "the region cannot store the payload"
        except IntertieError as exc:
            reason, message = exc.reason, str(exc)
        else:
            return changed(event, spec=spec)
        return AssignRefused(
            session_id=event.session_id, assignment=event.assignment, reason=reason, message=message
        )

    async def _fetch(self, task: str, ref: PayloadRef) -> bytes:
        errors = []
        regions = await self._peers.payload_regions(task)
        for region in (region for region in regions if region != self._region):
            try:
                data = await self._peers.payload(region, task)
            except IntertieError as exc:
                errors += [exc] if exc.reason is not Reason.NOT_FOUND else []
                continue
            if sha256(data).hexdigest() == ref.sha256:
                return data
        if errors:  # Another attempt, or another region, may succeed.
            raise error(errors[0].reason, f"cannot fetch the payload: {errors[0].message}")
        raise error(
            Reason.PAYLOAD_INVALID,
            f"its payload is no longer stored at {' or '.join(regions)}; submit it again",
        )


async def _complete(metadata: TaskSpec, data: bytes, task: str) -> TaskSpec:
    try:
        spec = open_payload(metadata, data)
        await Slices().run(validation_steps(spec))
        Translator(federation_of_task(task)).check_spec(spec)
    except IntertieError as exc:
        if exc.reason is Reason.UNKNOWN_FIELD:  # It quotes nothing, and a newer region may accept.
            raise
        _log.warning("invalid payload", task=task, error=exc.message)
        message = "its payload is invalid or does not match its metadata"
        raise error(Reason.PAYLOAD_INVALID, message) from None
    return spec


def _signed(assign: Assign) -> SignedGrant:
    return SignedGrant(assign.grant, assign.grant_index, assign.proof, assign.envelope)


def _check_assignment(assignment: Assignment, spec: TaskSpec) -> None:
    if not -1 <= assignment.variant < len(resource_requests(spec)):
        raise _invalid(f"assign.variant: the spec has no variant {assignment.variant}")
    if not 0 <= assignment.local_retries <= MAX_RETRIES:
        raise _invalid(f"assign.local_retries: is not between 0 and {MAX_RETRIES}")
    if not 0 <= assignment.deadline_ms <= limits.MAX_DURATION_MS:
        raise _invalid(f"assign.deadline_ms: {assignment.deadline_ms} is out of range")
    if ID.fullmatch(assignment.principal) is None:
        raise _invalid("assign.principal: is not an opaque ID")
    commit = assignment.git_commit
    if len(commit) > limits.MAX_ANNOTATION_BYTES or "\0" in commit:
        raise _invalid("assign.git_commit: is not the value of an annotation")
    if not are_run_variables(assignment.variables):
        raise _invalid("assign.variables: has an unknown name or an invalid value")
    _check_recorded_fields(assignment)
    if assignment.queue.weight < 1:
        raise _invalid("assign.queue.weight: must be at least 1")
    last_seen = assignment.last_seen
    if last_seen is not None and last_seen.token.epoch != assignment.epoch:
        raise _invalid(f"assign.last_seen: {last_seen.token} belongs to another run")


def _check_recorded_fields(assignment: Assignment) -> None:
    """The core writes these into usage records, where an invalid value is an internal error."""
    epoch = assignment.epoch
    if not (0 <= epoch.generation <= _MAX_EPOCH and 0 <= epoch.n <= _MAX_EPOCH):
        raise _invalid(f"assign.epoch: {epoch} is out of range")
    if ID.fullmatch(assignment.payer) is None:
        raise _invalid("assign.payer: is not the ID of an account")
    texts = {
        "relays": assignment.relays,
        "places": (*assignment.places, *assignment.places.values()),
        "checkpoint.manifest": (assignment.checkpoint.manifest,) if assignment.checkpoint else (),
    }
    for field, values in texts.items():
        if not all(each.isprintable() and len(each) <= MAX_TEXT for each in values):
            raise _invalid(f"assign.{field}: is too long, or has a control character")
    if len(assignment.relays) > limits.MAX_LIST:
        raise _invalid(f"assign.relays: has more than {limits.MAX_LIST} entries")


def _invalid(what: str) -> IntertieError:
    return PeerError(Reason.GRANT_INVALID, f"{what}.")
