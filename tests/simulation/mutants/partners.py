"""Mutants that share between two federations what a region must keep for each (ADR 74)."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "give_partner_the_own_lease",
        "A partner's run continues only under that partner's lease",
        ("I2a", "I2b"),
        (
            Cut(
                "regional.domain.nodes.controller:NodeController._partner_leases",
                "session.node_lease_ms()",
                "self.run_controller.sessions.own.node_lease_ms()",
            ),
        ),
    ),
    Mutant(
        "grant_shortest_lease",
        "A dead partner does not shorten the lease of the own federation's runs",
        ("L1", "L2"),
        (
            Cut(
                "regional.domain.nodes.controller:NodeController.on_heartbeat",
                "own.node_lease_ms()",
                "min(each.node_lease_ms() for each in self.run_controller.sessions)",
            ),
        ),
    ),
    Mutant(
        "share_leader",
        "The leader of one federation is not compared with that of another",
        ("L1", "L2"),
        (
            Cut(
                "regional.domain.federations:FederationSessions.on_connect",
                "self.get(event.federation).on_connect(event)",
                "session = self.get(event.federation); "
                "session._leader = self.own._leader; "
                "session.on_connect(event)",
            ),
        ),
    ),
    Mutant(
        "list_runs_of_all_federations",
        "An inventory has only the runs of the federation that asks for it",
        ("I24",),
        (
            Cut(
                "regional.domain.session:FederationSession._guest_runs",
                "run.federation == self.federation",
                "True",
            ),
        ),
    ),
    Mutant(
        "resync_runs_of_all_federations",
        "A restored federation gets only its own runs and grants",
        ("I24",),
        (
            Cut(
                "regional.adapters.resync:_next_ranks",
                "rank.federation == federation",
                "True",
            ),
        ),
    ),
    Mutant(
        "share_residency_policy",
        "A partner's residency policy does not replace the lab's",
        ("I24",),
        (
            Cut(
                "regional.domain.lending.residency:ResidencyPolicy.update",
                "federation = event.federation",
                "federation = OWN_FEDERATION",
            ),
        ),
    ),
    Mutant(
        "share_restore_marker",
        "A restored region serves each federation as soon as that one has resynced",
        ("L1", "L2"),
        (
            Cut(
                "regional.domain.session:FederationSession.awaits_resync",
                "self.restore.is_restoring(self.federation)",
                "bool(self.restore.markers)",
            ),
        ),
    ),
    Mutant(
        "wait_for_dead_partner",
        "A restored region takes its nodes back from a partner that does not resync",
        ("L1", "L2"),
        (
            Cut(
                "regional.domain.restore.reconciler:RestoreReconciler.tick",
                "self.stop_waiting(federation)",
                "del self._overdue_ns[federation]",
            ),
        ),
    ),
    Mutant(
        "share_metering_log",
        "A run's usage goes into the log of its own federation",
        ("I8",),
        (
            Cut(
                "regional.domain.effects:EffectBuffer.add_usage",
                'pending_key(body["rid"], federation)',
                'body["rid"]',
            ),
        ),
    ),
)
