"""Check residency before a run's data leaves the region (docs/internals/guarantees.md, I7).

The federation declares the jurisdictions of the reader and the relay. If either is undeclared, the
data of a restricted run is not sent.
"""

from collections.abc import Sequence
from hashlib import sha256

from intertie.base.interfaces import Clock
from intertie.errors import Reason, error, invalid
from intertie.model.gateway import DIRECT
from intertie.model.inputs import digest_of, items_of
from intertie.model.partners import OWN_FEDERATION, federation_of_task
from intertie.model.spec import Residency, RunSpec, TaskSpec
from intertie.rules.residency import (
    EMPTY_POLICY,
    NO_POLICY,
    Constraints,
    Hop,
    Policy,
    build_constraints,
    check_egress,
    constraints_of,
    day_of,
)
from intertie.rules.residency.parser import decode_policy
from intertie.rules.residency.payload import payload_violation
from regional.domain.events import PolicyReceived
from regional.domain.lending.residency import KnownPolicy
from regional.domain.rows import POLICY, federation_key
from regional.domain.runs.run import RegionRank
from serverlib.model.federation_session import PolicyUpdate, ReadBytes
from serverlib.runtime.commit_loop import CommitLoop


class RegionEgress:
    """Checks reads against the residency policy of the data's federation.

    Args:
        commit_loop: Provides the latest policy that the region has received.
        jurisdiction: Location of this region.
        clock: For transfer rules that expire.
    """

    def __init__(self, commit_loop: CommitLoop, jurisdiction: str, clock: Clock) -> None:
        self._commit_loop = commit_loop
        self._jurisdiction = jurisdiction
        self._clock = clock

    def check(self, run: RegionRank, request: ReadBytes) -> None:
        """Raise RESIDENCY_VIOLATION, naming the rule, unless the requested data may leave."""
        self.check_reader(run, request.reader, None if request.relay == DIRECT else request.relay)

    def check_reader(self, run: RegionRank, reader: str, relay: str | None) -> None:
        """Like `check`, given the jurisdictions. `relay` is None for a reader at the gateway."""
        stops = [*([] if relay is None else [Hop("relay", relay)]), Hop("reader", reader)]
        self._check(
            run.federation, f"Logs and outputs of {run.task}", constraints_of(run.spec), stops
        )

    def check_link(self, run: RegionRank, peer: str, relay: str | None) -> None:
        """Like `check_reader`, for what a run sends to a task in the jurisdiction `peer`."""
        stops = [*([] if relay is None else [Hop("relay", relay)]), Hop("peer", peer)]
        self._check(run.federation, f"Data of {run.task}", constraints_of(run.spec), stops)

    def check_copy(self, task: str, constraints: Constraints, request: ReadBytes) -> None:
        """Like `check`, for data that this region holds for another one."""
        relays = [] if request.relay == DIRECT else [Hop("relay", request.relay)]
        stops = [*relays, Hop("reader", request.reader)]
        self._check(federation_of_task(task), f"Data of {task}", constraints, stops)

    def check_arrival(self, task: str, constraints: Constraints, source: str) -> None:
        """Raise RESIDENCY_VIOLATION unless this region may copy data from a jurisdiction."""
        day, here = day_of(self._clock.now().utc_ms), Hop("region", self._jurisdiction)
        policy = self._policy(federation_of_task(task))
        ruling = check_egress(policy, constraints, source, (here,), day)
        if not ruling.allowed:
            raise error(Reason.RESIDENCY_VIOLATION, f"{ruling.reason} (rule: {ruling.rule}).")

    def check_upload(self, residency: Residency, submitter: str) -> None:
        """Raise RESIDENCY_VIOLATION unless this region may store a payload from a jurisdiction."""
        spec = TaskSpec(run=RunSpec(), residency=residency)
        if not constraints_of(spec).is_restricted:
            return
        violation = payload_violation(
            self._policy(OWN_FEDERATION),
            spec,
            replica=self._jurisdiction,
            submitter=submitter,
            regions={},
            day=day_of(self._clock.now().utc_ms),
        )
        if violation is not None:
            raise error(
                Reason.RESIDENCY_VIOLATION,
                f"The upload may not be stored in {self._jurisdiction}: {violation.reason}.",
                remedy="Send it to a gateway that CheckResidency returns.",
                metadata={"rule": violation.rule},
            )

    def check_payload(self, spec: TaskSpec, reader: str, sha256: str = "") -> None:
        """Like `check`, for a payload or its blob `sha256`, which a gateway sends to `reader`."""
        inputs = [item for _, item in items_of(spec) if sha256 and sha256 == digest_of(item)]
        constraints = build_constraints(spec.residency, inputs)
        self._check(OWN_FEDERATION, "The task's payload", constraints, (Hop("reader", reader),))

    def _check(
        self, federation: str, what: str, constraints: Constraints, stops: Sequence[Hop]
    ) -> None:
        day = day_of(self._clock.now().utc_ms)
        ruling = check_egress(self._policy(federation), constraints, self._jurisdiction, stops, day)
        if ruling.allowed:
            return
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"{what} may not leave {self._jurisdiction}: {ruling.reason} (rule: {ruling.rule}).",
            remedy="Read from a location that the task's residency allows "
            "(docs/tasks/residency.md).",
            metadata={"rule": ruling.rule},
        )

    def _policy(self, federation: str) -> Policy:
        row = self._commit_loop.runtime.view.get(POLICY, federation_key(federation))
        return decode_policy(row.body) if isinstance(row, KnownPolicy) else EMPTY_POLICY


def decode_policy_update(update: PolicyUpdate) -> PolicyReceived:
    """Verify and decode a policy update, and return the event for the core."""
    digest = sha256(update.body).hexdigest()
    if digest != update.sha256 or update.revision < 0:
        raise invalid(
            "policy_update.sha256", f"is {update.sha256[:64]!r}, but the body hashes to {digest}"
        )
    policy = decode_policy(update.body)
    assert policy.sha256 == digest or digest == NO_POLICY, "policy body is not canonical"
    return PolicyReceived(revision=update.revision, policy=policy)
