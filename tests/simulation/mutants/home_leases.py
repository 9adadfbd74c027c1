"""Mutants of the leases of runs at home (ADR 53)."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_EXTENSIONS = "regional.domain.pool.extensions:LeaseExtensions"

MUTANTS = (
    Mutant(
        "reassign_run_at_home",
        "A run leaves an unreachable home only after a fence",
        ("I2a",),
        (
            Cut(
                "federation.domain.task_state.lifecycle:stops_with_region_lease",
                "run.at_home",
                "False",
            ),
        ),
    ),
    Mutant(
        "give_guests_a_home_lease",
        "Only a run that was assigned at home holds a home lease",
        ("I2c",),
        (
            Cut(
                "regional.domain.execution.controller:RunController.send_start",
                "run.node, command",
                "run.node, changed(command, has_home_lease=run.is_move)",
            ),
        ),
    ),
    Mutant(
        "extend_lease_without_commit",
        "An extension is committed before it is sent",
        ("I13",),
        (Cut(f"{_EXTENSIONS}.on_stopping", "self.record(node_id)", "pass"),),
    ),
    Mutant(
        "ignore_extended_lease",
        "A node that has not returned after a planned stop keeps its runs at home",
        ("I2a",),
        (
            Cut(
                "regional.domain.pool.leases:NodeLeases.run_expiry_ns",
                "run.has_home_lease",
                "False",
            ),
        ),
    ),
    Mutant(
        "end_extension_without_ack",
        "An extension counts until its node acknowledges its end",
        ("I2c",),
        (Cut(f"{_EXTENSIONS}.on_renewal", "self.expiry_ns(node_id)", "0"),),
    ),
    Mutant(
        "ack_without_shortening",
        "A node acknowledges the end of an extension only after it has lowered the deadlines",
        ("I2c",),
        (
            Cut(
                "edge_agent.supervisor.domain.table:RunTable._on_shorten",
                "deadline < run.deadline_at",
                "False",
            ),
        ),
    ),
    Mutant(
        "start_fenced_run_at_home",
        "A new scheduler starts a run at home only after a lease, or if it has seen the run alive",
        ("I2a",),
        (
            Cut(
                "regional.domain.session:FederationSession.may_start",
                "self._granted_ms > 0",
                "True",
            ),
        ),
    ),
    Mutant(
        "lose_extension_in_restore",
        "A restored region assumes that every node holds an extension",
        ("I2a",),
        (
            Cut(
                "regional.domain.restore.in_doubt:InDoubtRuns.start",
                "self.leases.extensions.record(node_id)",
                "pass",
            ),
        ),
    ),
)
