"""Guards of the agent's core, and the assumption about clocks that it rests on."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "counts_no_suspend",
        "leases count on a clock that goes on while the host is suspended (C2)",
        ("I2a", "I2b"),
        (
            Cut(
                "intertie.twin.engine.clock:HostClock.slept",
                '"""The host was suspended for so long: the boot clock has counted it."""',
                "self.slept_ns += ns",
            ),
        ),
    ),
    Mutant(
        "keeps_nothing_back_of_a_lease",
        "the holder stops before the lease is over: by T_kill and the margin",
        ("OWN", "I2a"),
        (
            Cut(
                "edge_agent.domain.lease:Lease._reach",
                "(lease_ms - self._reserve.ms)",
                "lease_ms",
            ),
        ),
    ),
    Mutant(
        "starts_without_a_lease",
        "a `move` run starts only under a lease",
        ("OWN", "I2a"),
        (
            Cut(
                "edge_agent.domain.processes:Processes.launch",
                "if not ready or (run.is_move and not core.lease.holds(core.now.boot_ns)):",
                "if not ready:",
            ),
        ),
    ),
    Mutant(
        "sends_samples_before_they_are_kept",
        "a sample is durable before it is sent",
        ("I13",),
        (
            Cut(
                "edge_agent.domain.core:AgentCore.keep_samples",
                "self.emit(Write(SHARD, SAMPLE, sample_key(sample), sample))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "tells_no_end_again",
        "an end is told again until it is acknowledged",
        ("L2", "L3"),
        (
            Cut(
                "edge_agent.domain.outbox:Telling.attached",
                "self.flush(run)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "ignores_an_order_to_stop",
        "what the region stops is stopped",
        ("L2", "L3"),
        (
            Cut(
                "edge_agent.domain.commands:Orders.stop_ordered",
                "self.stop(run, stop)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "answers_every_order_in_vain",
        "that a run cannot be killed is told once: the region answers it by ordering the kill",
        ("L4",),
        (
            Cut(
                "edge_agent.domain.outbox:Telling.unkillable",
                "if not told.unkillable:",
                "if True:",
            ),
        ),
    ),
)
