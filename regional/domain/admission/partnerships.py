"""Add, leave and remove the partners of a region (ADR 74).

Leaving stops the partner's runs with notice, and keeps the session, so that the partner learns of
their ends and can fetch their data. Removing then ends the session.
"""

from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.partners import Partner
from intertie.model.states import Outcome, Party
from regional.domain.effects import EffectBuffer, ReconnectNodes
from regional.domain.events import AddPartner, LeavePartner, RemovePartner
from regional.domain.federations import FederationSessions
from regional.domain.lending.controller import Lender
from regional.domain.lending.residency import ResidencyPolicy
from regional.domain.pool.run_store import RunStore
from regional.domain.restore.reconciler import RestoreReconciler
from regional.domain.rows import PARTNER, SHARD
from regional.domain.runs.run import RunStopper, StopIntent
from regional.domain.terms.partner_rules import LEAVING
from serverlib.runtime.effects import Erase, Write

_NO_LEASE = StopIntent(
    outcome=Outcome.EVICTED,
    reason="it could not start, because its federation was unreachable",
    cause=Party.REGION,
)


@dataclass(eq=False)
class Partnerships:
    """Stores the partners, and handles the operator's requests about them."""

    effects: EffectBuffer
    runs: RunStore
    sessions: FederationSessions
    residency: ResidencyPolicy
    lender: Lender
    restorer: RestoreReconciler
    stop_run: RunStopper
    discarded: set[str]
    """See `LingeringRuns`."""

    def load(self, partner: Partner) -> None:
        """Load a stored partner."""
        self.sessions.partners[partner.name] = partner

    def add(self, request: AddPartner) -> None:
        """Begin to lend to a federation."""
        partner = request.partner
        if partner.name in self.sessions.partners:
            message = f"The region already has a partner {partner.name}."
            remedy = "Choose another name. To list the partners, run: intertie pool partner list"
            self.effects.fail(request, error(Reason.ALREADY_EXISTS, message, remedy=remedy))
            return
        self._save(partner)
        self.effects.reply(request, partner, result=partner.name)

    def leave(self, request: LeavePartner) -> None:
        """Admit no more runs of a partner, and stop those that the region has."""
        if (partner := self._find(request)) is None:
            return
        if not partner.is_leaving and self.restorer.status.is_overdue(partner.name):
            # The nodes send the samples that have waited for its log only in a new session.
            self.effects.emit(ReconnectNodes(reason=f"The region leaves {partner.name}."))
        partner = changed(partner, is_leaving=True)
        self._save(partner)
        if request.discard:
            self.discarded.add(partner.name)
        self.lender.stop_runs(lambda run: run.federation == partner.name, LEAVING)
        self.restorer.stop_waiting(partner.name)
        self.sessions.send_summary_soon()
        self.effects.reply(request, partner, result=partner.name)

    def remove(self, request: RemovePartner) -> None:
        """End a membership whose runs have ended, even if the partner has not acknowledged that."""
        if (partner := self._find(request)) is None:
            return
        runs = [run for run in self.runs.values() if run.federation == partner.name]
        if live := [run for run in runs if run.is_live]:
            message = f"{live[0].task} of the partner {partner.name} has not ended."
            remedy = "Wait for it. If its node is gone for good, use `intertie pool node remove`."
            self.effects.fail(request, error(Reason.WRONG_STATE, message, remedy=remedy))
            return
        for run in runs:
            if not run.rank:
                self.runs.close(run)
        self.discarded.discard(partner.name)
        self.restorer.finish(partner.name)
        self.sessions.remove(partner.name)
        self.residency.remove(partner.name)
        del self.sessions.partners[partner.name]
        self.effects.emit(Erase(SHARD, PARTNER, partner.name))
        self.effects.reply(request, partner, result=partner.name)

    def on_heartbeat(self, node_id: str) -> None:
        """Free a node of placements that have long waited for the lease of a silent partner."""
        if not self.sessions.partners:
            return
        pool = self.lender.pool
        since_ns = self.effects.now.boot_ns - self.sessions.timing.partner_wait_ms * NS_PER_MS
        if since_ns < pool.started_ns:
            return
        for key in [run.key for run in pool.runs_on(node_id) if run.federation]:
            run = self.runs.by_key[key]
            is_waiting = not (run.has_started or run.stop or run.holds_only_disk)
            if is_waiting and self.sessions.of(run).has_lacked_lease_since(since_ns):
                self.stop_run(run, _NO_LEASE)

    def _find(self, request: LeavePartner | RemovePartner) -> Partner | None:
        """Return the partner that a request names, or fail the request."""
        partner = self.sessions.partners.get(request.name)
        if partner is None:
            message = f"The region has no partner {request.name[:80]}."
            remedy = "To list the partners, run: intertie pool partner list"
            self.effects.fail(request, error(Reason.NOT_FOUND, message, remedy=remedy))
        return partner

    def _save(self, partner: Partner) -> None:
        self.sessions.partners[partner.name] = partner
        self.effects.emit(Write(SHARD, PARTNER, partner.name, partner))
