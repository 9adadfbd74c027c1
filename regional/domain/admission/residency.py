"""The region's copy of the residency policy, and its enforcement on runs.

The newest policy that the region has received applies, also after a restart and while the
federation is unreachable. The region checks it at admission and again at placement. Data that
leaves the region is checked in `regional.adapters`.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from intertie.base.values import Value, changed
from intertie.model.federation_session import OfferRequest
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
from regional.domain.nodes.pool import NodePool
from regional.domain.rows import POLICY, SHARD, SINGLETON_KEY
from regional.domain.runs.run import RunStopper, StopIntent
from regional.domain.runs.store import RunStore
from regional.domain.settings import Site
from serverlib.runtime.effects import Record, Write


class KnownPolicy(Value, frozen=True, kw_only=True):
    """The stored policy: its revision, digest and canonical bytes."""

    revision: int
    sha256: str
    body: bytes


@dataclass(eq=False)
class ResidencyPolicy:
    """Stores the newest policy and evaluates it."""

    site: Site
    effects: EffectBuffer

    def __post_init__(self) -> None:
        self.policy: Policy = EMPTY_POLICY
        self.revision = 0

    def load(self, row: KnownPolicy) -> None:
        """Load the stored policy."""
        self.policy, self.revision = decode_policy(row.body), row.revision

    def update(self, event: PolicyReceived) -> bool:
        """Store a policy if it is newer than the current one, and return whether it was."""
        if event.revision <= self.revision:
            return False
        self.policy, self.revision = event.policy, event.revision
        body = event.policy.canonical if event.policy.is_set else b""
        row = KnownPolicy(revision=event.revision, sha256=event.policy.sha256, body=body)
        self.effects.emit(Write(SHARD, POLICY, SINGLETON_KEY, row))
        fact = {"policy": row.sha256, "revision": row.revision, "cause": "federation"}
        self.effects.emit(Record(SHARD, POLICY, self.site.region, fact))
        return True

    def check(self, spec: TaskSpec, site: str, places: Mapping[str, str]) -> ResidencyDecision:
        """Decide whether a task may run at a site. `places` is as in `RunRequest`."""
        constraints = constraints_of(spec, {**places, self.site.region: self.site.jurisdiction})
        return decide(self.policy, constraints, site, self._today())

    def check_offer(self, request: OfferRequest) -> ResidencyDecision:
        """Decide whether the residency bounds of an offer request allow this region."""
        bounds = Residency(within=request.within, not_within=request.not_within)
        return decide(self.policy, build_constraints(bounds), self.site.jurisdiction, self._today())

    def zone_paths(self, areas: tuple[str, ...]) -> tuple[str, ...]:
        """Expand zone names to jurisdiction paths, because agents do not have the policy."""
        return compile_policy(self.policy).paths(areas)

    def _today(self) -> str:
        return day_of(self.effects.now.utc_ms)


def enforce_policy(
    residency: ResidencyPolicy, runs: RunStore, pool: NodePool, stop_run: RunStopper
) -> None:
    """Apply a new policy to the guest runs. The federation routes stopped tasks again.

    A queued run that is no longer allowed is rejected. A placed run continues under the policy in
    its placement record, unless the new policy has `on_deny: move` or `on_deny: stop`.
    """
    jurisdiction, on_deny = residency.site.jurisdiction, residency.policy.on_deny
    for run in [r for r in runs.values() if r.state is RunState.QUEUED and not r.native]:
        decision = residency.check(run.spec, jurisdiction, run.request.places)
        if not decision.allowed and runs.has_live_rank(run):
            stop_run(run, rejection(decision))
    if on_deny is OnDeny.KEEP:
        return
    notice_ms = -1 if on_deny is OnDeny.MOVE else 0
    for run in [r for r in runs.values() if r.node and r.is_live and not r.native]:
        node = pool.nodes.get(run.node)
        site = (node.hello.site if node is not None else "") or jurisdiction
        decision = residency.check(run.spec, site, run.request.places)
        if not decision.allowed:
            stop_run(
                run, changed(rejection(decision), outcome=Outcome.EVICTED, notice_ms=notice_ms)
            )


def rejection(decision: ResidencyDecision) -> StopIntent:
    """Return the stop request for a queued run that violates the policy."""
    reason = f"RESIDENCY_VIOLATION by {decision.rule}: {decision.reason}"
    return StopIntent(outcome=Outcome.REJECTED, reason=reason, cause=Party.FEDERATION)
