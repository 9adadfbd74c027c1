"""Mutants of the region core."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_DOWN = "regional.domain.nodes.controller:Downward"

MUTANTS = (
    Mutant(
        "renew_lease_with_abandoned_run",
        "A node gets no new lease until the runs abandoned at its last expiry are dead",
        ("I2a", "I2b"),
        (Cut("regional.domain.nodes.controller:Downward._renew", "if not left:", "if True:"),),
    ),
    Mutant(
        "start_force_fenced_run",
        "A guest run starts only with a lease, which arrives after any cancellation of "
        "superseded runs",
        ("I2a",),
        (Cut("regional.domain.session:Upward.may_begin", "self.lease_left_ms() > 0", "True"),),
    ),
    Mutant(
        "accept_stale_leader",
        "A region rejects messages from a superseded federation leader",
        ("L2",),
        (
            Cut(
                "regional.domain.failures.owner:KnownOwner.admits",
                "newest is not None and newest.is_after(said)",
                "False",
            ),
        ),
    ),
    Mutant(
        "start_before_nodes_report",
        "A restored region starts no older run until its nodes have reported their runs",
        ("I2a", "I6"),
        (
            Cut(
                "regional.domain.restore.reconciler:Restored.judged",
                "self._core.doubts.begin()",
                "pass",
            ),
        ),
    ),
    Mutant(
        "accept_stale_placement_update",
        "An update about an earlier placement does not end the current one",
        ("I2a", "I3", "I8", "OWN", "L3"),
        (
            Cut(
                f"{_DOWN}.run_of",
                "run.node == node.id and run.token == token",
                "run.token.epoch == token.epoch",
            ),
        ),
    ),
    Mutant(
        "reschedule_before_node_lease_expiry",
        "A `move` run is rescheduled only after its node's lease has fully expired",
        ("I2a", "I6"),
        (
            Cut(
                f"{_DOWN}.lease_over_ns",
                "self._core.leases.over_ns(self._granted_ns(node_id))",
                "self._granted_ns(node_id) + self._core.timing.agent_lease_over_ms * MS // 2",
            ),
        ),
    ),
    Mutant(
        "abandon_stay_run",
        "A `stay` run on an unreachable node is not abandoned without proof that it is dead",
        ("I2a", "I6", "OWN"),
        (
            Cut(
                f"{_DOWN}.tick",
                "[r for r in held.runs.values() if r.is_move]",
                "list(held.runs.values())",
            ),
        ),
    ),
    Mutant(
        "release_unconfirmed_resources",
        "An abandoned placement keeps its resources until its process is confirmed dead",
        ("I6",),
        (
            Cut(
                "regional.domain.nodes.fencing:Fencing.keep",
                "held.keep(run)\n    self._core.emit(Write(SHARD, UNFENCED, _row(run), run))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "node_lease_exceeds_region_lease",
        "A node's lease is no longer than the rest of the region's lease",
        ("I2a", "I2b"),
        (
            Cut(
                f"{_DOWN}._lease_ms",
                "return min(self._core.timing.agent_lease_ms, self._core.upward.lease_left_ms())",
                "return self._core.timing.agent_lease_ms",
            ),
        ),
    ),
    Mutant(
        "place_on_excluded_node",
        "A node on which a run failed is never chosen for it again",
        ("OWN", "I10"),
        (
            Cut(
                "regional.domain.scheduler.loop:Scheduling.place",
                "best(left, shape, demand.excluded)",
                "best(left, shape, ())",
            ),
            Cut(
                "regional.domain.runs.run:placed",
                "assert node not in run.excluded",
                "assert True",
            ),
        ),
    ),
    Mutant(
        "place_on_quarantined_node",
        "A quarantined or removed node gets no work",
        ("I12", "OWN"),
        (
            Cut(
                "regional.domain.nodes.pool:Node.is_schedulable",
                "self.owes or self.quarantined or ",
                "",
            ),
            Cut(
                "regional.domain.nodes.quarantine:Quarantine._mark",
                "not (node.quarantined and node.is_schedulable)",
                "node",
            ),
        ),
    ),
    Mutant(
        "place_partial_gang",
        "All ranks of a gang are placed in one commit",
        ("I6", "OWN"),
        (
            Cut(
                f"{_DOWN}.start",
                "in zip(ranks, places, rulings, strict=True):",
                "in tuple(zip(ranks, places, rulings, strict=True))[:2]:",
            ),
            Cut(f"{_DOWN}._send_start", "self.send(run.node", "run.node and self.send(run.node"),
        ),
    ),
    Mutant(
        "meter_duplicate_sample",
        "A repeated usage sample has no effect",
        ("OWN", "I8"),
        (
            Cut(
                "regional.domain.runs.progress:Progress.sampled",
                "if sample.interval == run.intervals + 1 and run.is_live:",
                "if run.is_live:",
            ),
        ),
    ),
    Mutant(
        "ack_unrecorded_sample",
        "A usage sample is acknowledged only after it is recorded",
        ("I13", "L2"),
        (
            Cut(
                "regional.domain.runs.progress:Progress.sampled",
                "self._take(run, sample, node)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "ignore_allocated_cpu",
        "Allocated resources are not allocated again",
        ("I6", "OWN"),
        (
            Cut(
                "regional.domain.nodes.pool:Held._count",
                "self.cpu += sign * run.shape.cpu",
                "pass",
            ),
        ),
    ),
    Mutant(
        "skip_run_audit_event",
        "Each run state change has an audit event in the same commit",
        ("I14",),
        (
            Cut(
                "regional.domain.core:RegionCore.change",
                "self.emit(Record(SHARD, key, after.project, fact))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "skip_run_end_record",
        "The commit that ends a run also writes its end record",
        ("I8",),
        (
            Cut(
                "regional.domain.runs.completion:Ends._finish",
                "core.change(before, after, [usage.run_end_body(after, core.site.region)])",
                "core.change(before, after)",
            ),
        ),
    ),
    Mutant(
        "keep_unschedulable_run",
        "A run that no node can accept is returned to the federation",
        ("L2",),
        (
            Cut(
                "regional.domain.scheduler.unschedulable:Stranded.tick",
                "for line, keys in waiting.items():",
                "for line, keys in ():",
            ),
        ),
    ),
    Mutant(
        "skip_reclaim_eviction",
        "A reclaim stops guest runs in time for its deadline",
        ("I9",),
        (
            Cut(
                "regional.domain.admission.lending:Lender._ask_to_go",
                "placed = {run.key: run for run in self._guests()}",
                "return 0",
            ),
        ),
    ),
    Mutant(
        "skip_residency_checks",
        "The router, the region and the node each check a task's residency constraints",
        ("I7",),
        (
            Cut(
                "federation.domain.routing.vectorized.candidates:Candidates._allowed",
                "decide(policy, want, path, day).allowed",
                "True",
            ),
            Cut(
                "regional.domain.admission.residency:Residence.ruling",
                "return decide(self.policy, asked, place, self._today())",
                "return decide(NONE, want(Residency()), place, self._today())",
            ),
            Cut(
                "regional.domain.admission.residency:Residence.offers",
                "return decide(self.policy, want(bounds), ",
                "return decide(NONE, want(Residency()), ",
            ),
            Cut(
                "edge_agent.domain.commands:CommandHandler._accept",
                "if not decision.allowed:",
                "if decision is None:",
            ),
        ),
    ),
    Mutant(
        "never_close_run",
        "A region closes a run after the federation has committed its result",
        ("L3",),
        (
            Cut(
                "regional.domain.admission.assignments:Assignments.closed",
                "self._core.close(run)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "ignore_priority",
        "Native tasks are scheduled first, then guest tasks by priority",
        ("I11",),
        (
            Cut(
                "regional.domain.scheduler.queue:Pass.__init__",
                "(d.precedence, *line[0], i, d)",
                "(0, *line[0], i, d)",
            ),
        ),
    ),
)
