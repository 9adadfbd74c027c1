"""Mutants of the region core."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "renew_lease_with_abandoned_run",
        "A node gets no new lease until the runs abandoned at its last expiry are dead",
        ("I2a", "I2b"),
        (
            Cut(
                "regional.domain.nodes.controller:NodeController.on_heartbeat",
                "if not abandoned:",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "start_force_fenced_run",
        "A guest run starts only with a lease, which arrives after any cancellation of "
        "superseded runs",
        ("I2a",),
        (
            Cut(
                "regional.domain.session:FederationSession.has_lease_for",
                "self.lease_left_ms() > 0",
                "True",
            ),
        ),
    ),
    Mutant(
        "accept_stale_leader",
        "A region rejects messages from a superseded federation leader",
        ("L2",),
        (
            Cut(
                "regional.domain.session:FederationSession._accept_leader",
                "newest is not None and newest.is_after(leader)",
                "False",
            ),
        ),
    ),
    Mutant(
        "start_before_nodes_report",
        "A restored region starts no older run until its nodes have reported their runs",
        ("I2a", "I6", "I13"),
        (
            Cut(
                "regional.domain.restore.reconciler:RestoreReconciler.on_resync_done",
                "self.in_doubt.start(federation)",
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
                "regional.domain.pool.run_store:RunStore.find_on_node",
                "run.node == node_id and run.token == token",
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
                "regional.domain.pool.leases:NodeLeases._expiry_ns",
                "max(granted_ns + over_ns, self._old_expiry_ns(old_ms))",
                "granted_ns + over_ns // 2",
            ),
        ),
    ),
    Mutant(
        "abandon_stay_run",
        "A `stay` run on an unreachable node is not abandoned without proof that it is dead",
        ("I2a", "I6", "OWN"),
        (
            Cut(
                "regional.domain.nodes.monitor:NodeMonitor.tick",
                "[run for run in self.pool.runs_on(node_id) if moves_at_expiry(run)]",
                "self.pool.runs_on(node_id)",
            ),
        ),
    ),
    Mutant(
        "release_unconfirmed_resources",
        "An abandoned placement keeps its resources until its process is confirmed dead",
        ("I6",),
        (
            Cut(
                "regional.domain.pool.fencing:Fencing.add_unfenced",
                "allocation.add_unfenced(run)",
                "return",
            ),
        ),
    ),
    Mutant(
        "node_lease_exceeds_region_lease",
        "A node's lease is no longer than the rest of the region's lease",
        ("I2a", "I2b"),
        (
            Cut(
                "regional.domain.session:FederationSession.node_lease_ms",
                "min(self.timing.agent_lease_ms, self.lease_left_ms())",
                "self.timing.agent_lease_ms",
            ),
        ),
    ),
    Mutant(
        "place_on_excluded_node",
        "A node on which a run failed is never chosen for it again",
        ("OWN", "I10"),
        (
            Cut(
                "regional.domain.scheduler.backfill:_Pass._place",
                "self._reservations.excluded(job).union(closed)",
                "{*closed}",
            ),
            Cut(
                "regional.domain.runs.lifecycle:place",
                "assert node not in run.attempts.excluded",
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
                "regional.domain.pool.nodes:PoolNode.is_schedulable",
                "self.pending_ends or self.quarantined or ",
                "",
            ),
            Cut(
                "regional.domain.health.store:HealthStore.apply",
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
                "regional.domain.scheduler.apply:PlanApplier.place",
                "in enumerate(ranks):",
                "in enumerate(ranks[:2]):",
            ),
            Cut(
                "regional.domain.execution.controller:RunController.send_start",
                "if awaits_rank_0(run):",
                "if awaits_rank_0(run) or not run.node:",
            ),
        ),
    ),
    Mutant(
        "meter_duplicate_sample",
        "A repeated usage sample has no effect",
        ("OWN", "I8"),
        (
            Cut(
                "regional.domain.execution.progress:RunProgress.on_sample",
                "if sample.interval == run.placement.intervals + 1 and run.is_live:",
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
                "regional.domain.execution.progress:RunProgress.on_sample",
                "self._meter(run, sample, node, grid)",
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
                "regional.domain.placement.resources:NodeResources.__init__",
                "self.cpu -= claim.request.cpu",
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
                "regional.domain.pool.run_store:RunStore.save",
                "self.effects.emit(Record(SHARD, key, after.project, _audit_fact(after)))",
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
                "regional.domain.execution.controller:RunController.finish",
                "[usage.run_end_body(after, self.region)]",
                "[] if after.node else [usage.run_end_body(after, self.region)]",
            ),
        ),
    ),
    Mutant(
        "keep_unschedulable_run",
        "A run that no node can accept is returned to the federation",
        ("L2",),
        (
            Cut(
                "regional.domain.scheduler.unschedulable:UnschedulableRuns.tick",
                "[group for group in classes if not group.is_native]",
                "()",
            ),
        ),
    ),
    Mutant(
        "skip_reclaim_eviction",
        "A reclaim stops guest runs in time for its deadline",
        ("I9",),
        (
            Cut(
                "regional.domain.lending.controller:Lender._excess_guests",
                "placed = {run.key: run for run in self._guest_runs()}",
                "return []",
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
                "decide(policy, residency, path, day).allowed",
                "True",
            ),
            Cut(
                "regional.domain.lending.residency:ResidencyPolicy.check",
                "decide(self.policy_of(federation), constraints_of(spec, places),",
                "decide(EMPTY_POLICY, build_constraints(Residency()),",
            ),
            Cut(
                "regional.domain.lending.residency:ResidencyPolicy.check_offer",
                "policy, build_constraints(bounds),",
                "EMPTY_POLICY, build_constraints(Residency()),",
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
                "regional.domain.admission.assignments:Assignments.on_run_closed",
                "self.runs.close(run)",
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
                "regional.domain.scheduler.cursor:QueueCursor.__iter__",
                "(group.priority, group.tenant)",
                "(0, group.tenant)",
            ),
        ),
    ),
)
