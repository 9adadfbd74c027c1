"""Mutants of the agent core, the supervisor and the clock assumptions."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "clock_ignores_suspend",
        "Leases use a clock that advances while the host is suspended (assumption C2)",
        ("I2a", "I2b"),
        (
            Cut(
                "tests.simulator.engine.clock:HostClock.on_resume",
                '"""Do nothing: the boot clock includes suspended time."""',
                "self.uncounted_ns += ns",
            ),
        ),
    ),
    Mutant(
        "skip_lease_safety_margin",
        "A node stops its runs before the lease expires, by T_kill plus a margin",
        ("OWN", "I2a"),
        (
            Cut(
                "edge_agent.domain.lease:Lease._stop_after",
                "(lease_ms - self._margin.ms)",
                "lease_ms",
            ),
        ),
    ),
    Mutant(
        "start_without_lease",
        "A `move` run starts only with a valid lease",
        ("OWN", "I2a"),
        (
            Cut(
                "edge_agent.domain.processes:ProcessReconciler.try_start",
                "if not ready or (run.is_move and not has_lease):",
                "if not ready:",
            ),
        ),
    ),
    Mutant(
        "send_sample_before_commit",
        "A usage sample is committed before it is sent",
        ("I13",),
        (
            Cut(
                "edge_agent.domain.outbox:AgentOutbox.add_samples",
                "self._step.emit(Write(SHARD, SAMPLE, _row_key(sample), sample))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "skip_result_resend",
        "The end of a run is resent until it is acknowledged",
        ("L2", "L3"),
        (
            Cut(
                "edge_agent.domain.outbox:AgentOutbox.on_session_opened",
                "self.flush(run)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "ignore_stop_command",
        "The agent executes stop commands",
        ("L2", "L3"),
        (
            Cut(
                "edge_agent.domain.commands:CommandHandler.on_stop",
                "self._stop(run, stop)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "repeat_unkillable_report",
        "An unkillable run is reported once, because each report triggers another stop command",
        ("L4",),
        (
            Cut(
                "edge_agent.domain.outbox:AgentOutbox.send_unkillable",
                "if not sent.unkillable:",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "supervisor_ignores_deadline",
        "The supervisor stops a `move` run at its lease deadline",
        ("I2a", "I2b"),
        (
            Cut(
                "edge_agent.supervisor.domain.record:SupervisedRun.next_deadline",
                "return self.deadline_at - self.admission.save_ms * MS",
                "return None",
            ),
        ),
    ),
    Mutant(
        "supervisor_delays_kill_at_deadline",
        "At a lease deadline, the grace period is limited to half of T_kill",
        ("I2a", "I2b"),
        (
            Cut(
                "edge_agent.supervisor.domain.record:SupervisedRun.lease_kill_at",
                "t_kill_ns // 2",
                "10 * t_kill_ns",
            ),
        ),
    ),
)
