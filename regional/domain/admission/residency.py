"""What the region knows of the federation's residency policy, and what it refuses by it.

The newest version that the region ever heard holds, also after a restart and while the federation
is away. The region re-checks by it on admission and again when it places; a run that waits when a
newer version comes is sent back. One that runs goes on to its end under the version that its
placement record cites, unless the newer one says `on_deny: move` or `stop`. Must not decide about
bytes that leave: `regional.adapters.reading` asks.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from intertie.model.federation_session import OfferRequest
from intertie.model.spec import Residency, TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.residency import (
    EMPTY_POLICY,
    OnDeny,
    Policy,
    ResidencyDecision,
    build_constraints,
    constraints_of,
    day_of,
    decide,
)
from intertie.residency.evaluator import compile_policy
from intertie.residency.parser import decode_policy
from intertie.runtime.effects import Record, Write
from intertie.values import Value
from regional.domain.events import PolicyReceived
from regional.domain.runs.run import RegionRun, StopRequest

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

POLICY, ONLY = "policy", "only"
"""Kind and key of the row."""
_SHARD = 0


class KnownPolicy(Value, frozen=True, kw_only=True):
    """The row: a version's number, digest and canonical bytes."""

    revision: int
    sha256: str
    body: bytes


class Residence:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self.policy: Policy = EMPTY_POLICY
        self.revision = 0

    def load(self, row: KnownPolicy) -> None:
        """Take up the stored version."""
        self.policy, self.revision = decode_policy(row.body), row.revision

    def heard(self, event: PolicyReceived) -> None:
        """The federation says which version holds; an older one changes nothing."""
        if event.revision <= self.revision:
            return
        self.policy, self.revision = event.policy, event.revision
        body = event.policy.canonical if event.policy.is_set else b""
        row = KnownPolicy(revision=event.revision, sha256=event.policy.sha256, body=body)
        self._core.emit(Write(_SHARD, POLICY, ONLY, row))
        fact = {"policy": row.sha256, "revision": row.revision, "cause": "federation"}
        self._core.emit(Record(_SHARD, POLICY, self._core.site.region, fact))
        waiting = [
            run
            for run in self._core.runs.values()
            if run.state is RunState.QUEUED and not run.native
        ]
        for run in waiting:
            ruling = self.ruling(run.spec, self._core.site.jurisdiction, run.places)
            if not ruling.allowed and self._core.lives(run):
                self.send_back(run, ruling)
        if event.policy.on_deny is not OnDeny.KEEP:
            self._clear(event.policy.on_deny)

    def _clear(self, on_deny: OnDeny) -> None:
        """Stop what runs where it may not be any more; the federation routes it again."""
        core = self._core
        assert on_deny is not OnDeny.KEEP, "what is kept goes on"
        for run in [r for r in core.runs.values() if r.node and r.is_live and not r.native]:
            node = core.nodes.get(run.node)
            place = (node.hello.site if node is not None else "") or core.site.jurisdiction
            ruling = self.ruling(run.spec, place, run.places)
            if ruling.allowed:
                continue
            order = StopRequest(
                outcome=Outcome.EVICTED,
                reason=_violation(ruling),
                cause="federation",
                notice_ms=-1 if on_deny is OnDeny.MOVE else 0,
            )
            core.downward.stop(run, order)

    def ruling(self, spec: TaskSpec, place: str, places: Mapping[str, str]) -> ResidencyDecision:
        """May a task be at a place of this region now? `places` are where its data come from."""
        site = self._core.site
        asked = constraints_of(spec, {**places, site.region: site.jurisdiction})
        return decide(self.policy, asked, place, self._today())

    def offers(self, request: OfferRequest) -> ResidencyDecision:
        """May anything with these bounds be here?"""
        bounds = Residency(within=request.within, not_within=request.not_within)
        return decide(
            self.policy, build_constraints(bounds), self._core.site.jurisdiction, self._today()
        )

    def send_back(self, run: RegionRun, ruling: ResidencyDecision) -> None:
        """End a run that waits and may not be here: the federation routes the task elsewhere."""
        assert run.state is RunState.QUEUED, "what runs is not sent back"
        reason = _violation(ruling)
        order = StopRequest(outcome=Outcome.REJECTED, reason=reason, cause="federation")
        self._core.downward.stop(run, order)

    def paths(self, areas: tuple[str, ...]) -> tuple[str, ...]:
        """Zones as their paths: an agent knows no policy."""
        return compile_policy(self.policy).paths(areas)

    def _today(self) -> str:
        return day_of(self._core.now.utc_ms)


def _violation(ruling: ResidencyDecision) -> str:
    return f"RESIDENCY_VIOLATION by {ruling.rule}: {ruling.reason}"
