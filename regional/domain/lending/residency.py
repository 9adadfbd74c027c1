"""The region's copies of the residency policies, and their enforcement on runs.

A run obeys the newest policy that the region has received from the run's federation, also after a
restart and while that federation is unreachable. The region checks it at admission and again at
placement. Data that leaves the region is checked in `regional.adapters`.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.base.values import Value, changed
from intertie.model.partners import OWN_FEDERATION
from intertie.model.spec import Residency, TaskSpec
from intertie.model.states import Outcome, Party, RunState
from intertie.rules.residency import (
    EMPTY_POLICY,
    OnDeny,
    Policy,
    ResidencyDecision,
    build_constraints,
    constraints_of,
    day_of,
    decide,
)
from intertie.rules.residency.evaluator import compile_policy
from intertie.rules.residency.parser import decode_policy
from regional.domain.effects import EffectBuffer
from regional.domain.events import PolicyReceived
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.rows import POLICY, SHARD, federation_key
from regional.domain.runs.run import RegionRank, RunStopper, StopIntent
from regional.domain.settings import Site
from serverlib.model.federation_session import OfferRequest
from serverlib.runtime.effects import Erase, Record, Write


class KnownPolicy(Value, frozen=True, kw_only=True):
    """The stored policy: its revision, digest and canonical bytes."""

    revision: int
    sha256: str
    body: bytes


@dataclass(eq=False)
class ResidencyPolicy:
    """Stores the newest policy of each federation, and evaluates it."""

    site: Site
    effects: EffectBuffer

    def __post_init__(self) -> None:
        self._policies: dict[str, Policy] = {}
        self._revisions: dict[str, int] = {}

    @property
    def policy(self) -> Policy:
        """The policy of the region's own federation."""
        return self.policy_of(OWN_FEDERATION)

    @policy.setter
    def policy(self, policy: Policy) -> None:
        self._policies[OWN_FEDERATION] = policy

    def policy_of(self, federation: str) -> Policy:
        """Return the policy of a federation, which is empty until the federation has sent one."""
        return self._policies.get(federation, EMPTY_POLICY)

    def load(self, federation: str, row: KnownPolicy) -> None:
        """Load a stored policy."""
        self._policies[federation] = decode_policy(row.body)
        self._revisions[federation] = row.revision

    def update(self, event: PolicyReceived) -> bool:
        """Store a policy if it is newer than its federation's last one. Return whether it was."""
        federation = event.federation
        if event.revision <= self._revisions.get(federation, 0):
            return False
        self._policies[federation] = event.policy
        self._revisions[federation] = event.revision
        body = event.policy.canonical if event.policy.is_set else b""
        row = KnownPolicy(revision=event.revision, sha256=event.policy.sha256, body=body)
        self.effects.emit(Write(SHARD, POLICY, federation_key(federation), row))
        cause = f"partner {federation}" if federation else "federation"
        fact = {"policy": row.sha256, "revision": row.revision, "cause": cause}
        self.effects.emit(Record(SHARD, POLICY, self.site.region, fact))
        return True

    def remove(self, federation: str) -> None:
        """Delete the policy of a former partner."""
        self._policies.pop(federation, None)
        self._revisions.pop(federation, None)
        self.effects.emit(Erase(SHARD, POLICY, federation_key(federation)))

    def check(
        self,
        spec: TaskSpec,
        site: str,
        places: Mapping[str, str],
        federation: str = OWN_FEDERATION,
    ) -> ResidencyDecision:
        """Decide whether a task may run at a site. `places` has all regions that hold its data."""
        return decide(self.policy_of(federation), constraints_of(spec, places), site, self._today())

    def check_run(self, run: RegionRank, site: str) -> ResidencyDecision:
        """Decide whether a run may be placed at a site."""
        places = {**run.request.places, run.region_id(self.site.region): self.site.jurisdiction}
        return self.check(run.spec, site, places, run.federation)

    def check_offer(self, request: OfferRequest, federation: str) -> ResidencyDecision:
        """Decide whether the residency bounds of an offer request allow this region."""
        bounds = Residency(within=request.within, not_within=request.not_within)
        policy = self.policy_of(federation)
        return decide(policy, build_constraints(bounds), self.site.jurisdiction, self._today())

    def zone_paths(self, areas: tuple[str, ...], federation: str) -> tuple[str, ...]:
        """Expand zone names to jurisdiction paths, because agents do not have the policy."""
        return compile_policy(self.policy_of(federation)).paths(areas)

    def _today(self) -> str:
        return day_of(self.effects.now.utc_ms)


def enforce_policy(
    residency: ResidencyPolicy,
    federation: str,
    runs: RunStore,
    pool: NodePool,
    stop_run: RunStopper,
) -> None:
    """Apply the new policy of a federation to its runs. It routes stopped tasks again.

    A queued run that is no longer allowed is rejected. A placed run continues under the policy in
    its placement record, unless the new policy has `on_deny: move` or `on_deny: stop`.
    """
    jurisdiction = residency.site.jurisdiction
    on_deny = residency.policy_of(federation).on_deny

    def assigned() -> list[RegionRank]:
        return [run for run in runs.values() if run.federation == federation and not run.native]

    for run in [r for r in assigned() if r.state is RunState.QUEUED]:
        decision = residency.check_run(run, jurisdiction)
        if not decision.allowed and runs.has_live_rank(run):
            stop_run(run, rejection(decision))
    if on_deny is OnDeny.KEEP:
        return
    notice_ms = -1 if on_deny is OnDeny.MOVE else 0
    for run in [r for r in assigned() if r.node and r.is_live]:
        node = pool.nodes.get(run.node)
        site = (node.hello.site if node is not None else "") or jurisdiction
        decision = residency.check_run(run, site)
        if not decision.allowed:
            stop_run(
                run, changed(rejection(decision), outcome=Outcome.EVICTED, notice_ms=notice_ms)
            )


def rejection(decision: ResidencyDecision) -> StopIntent:
    """Return the stop request for a queued run that violates the policy."""
    reason = f"RESIDENCY_VIOLATION by {decision.rule}: {decision.reason}"
    return StopIntent(outcome=Outcome.REJECTED, reason=reason, cause=Party.FEDERATION)
