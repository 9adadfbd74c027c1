"""Mutants of the federation core and of the runtime that all services share."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_MEMBERSHIP = "federation.domain.membership"
_REGIONS = "federation.domain.regions"
_TASKS = "federation.domain.tasks"
_TASK_STATE = "federation.domain.task_state"

MUTANTS = (
    Mutant(
        "ack_without_commit",
        "Changes are committed before they are acknowledged",
        ("I1", "I13", "I14"),
        (
            Cut(
                "serverlib.runtime.batch:Batch.commits",
                "return [self._commit(shard) for _, shard in sorted(self._shards.items())]",
                "return []",
            ),
        ),
    ),
    Mutant(
        "reuse_core_after_failed_commit",
        "The core is reloaded from the store after a failed or unknown commit",
        ("OWN", "I1", "I13", "I14", "L1"),
        (
            Cut(
                "serverlib.runtime.runtime:Runtime.load",
                "core = self._make_core(loaded, now)",
                "core = getattr(self, '_stored_candidates', None) or self._make_core(loaded, now); "
                "self._stored_candidates = core",
            ),
        ),
    ),
    Mutant(
        "skip_request_id_lookup",
        "A request ID is looked up before its event is handled",
        ("OWN", "I1"),
        (
            Cut(
                "serverlib.runtime.runtime:Runtime.decide",
                "claim = claims.get(name) or batch.claimed.get(name)",
                "claim = None",
            ),
        ),
    ),
    Mutant(
        "ignore_in_flight_request_ids",
        "A pipelined batch sees the request IDs of the batch that is being committed",
        ("OWN", "I1"),
        (
            Cut(
                "serverlib.runtime.runtime:Runtime.begin_batch",
                "self._uncommitted = [decided.batch for decided in self._decided]",
                "self._uncommitted = []",
            ),
        ),
    ),
    Mutant(
        "skip_request_id_claim",
        "A new task is committed with its request ID, so a retry creates no second task",
        ("I1",),
        (
            Cut(
                f"{_TASKS}.requests:TaskRequests.create",
                "self._reserve_request_id(event, task)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "ignore_dependencies",
        "A task is not queued while it waits for an upstream task",
        ("I15",),
        (Cut(f"{_TASKS}.enqueuer:Enqueuer.release", " and not task.waits_for", ""),),
    ),
    Mutant(
        "skip_task_audit_event",
        "Each task change has an audit event in the same commit",
        ("I14",),
        (
            Cut(
                f"{_TASK_STATE}.store:TaskStore.update",
                "self.record_event(before, after, reason, message, actor=actor)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "drop_finished_task",
        "The commit that deletes a finished task's active row also writes its final row",
        ("I1",),
        (
            Cut(
                f"{_TASK_STATE}.store:TaskStore._write",
                "self.write_row(task)",
                "task.is_final or self.write_row(task)",
            ),
        ),
    ),
    Mutant(
        "reassign_before_lease_expiry",
        "A run is reassigned only after all leases of its region have expired",
        ("I2a",),
        (
            Cut(
                f"{_TASKS}.unreachable:reschedule_at_ns",
                "return max(requested_ns, fleet.lease_expiry_ns(task.region))",
                "return requested_ns",
            ),
        ),
    ),
    Mutant(
        "wait_half_a_lease",
        "The federation waits for the full lease, plus clock drift and a margin",
        ("I2a",),
        (
            Cut(
                "federation.domain.timing:Timing.lease_wait_ms",
                "return int(lease_ms * (1 + 2 * self.drift)) + self.delta_ms",
                "return lease_ms // 2",
            ),
        ),
    ),
    Mutant(
        "ignore_leases_after_restart",
        "A restarted federation assumes that it granted the longest lease at startup",
        ("I2a",),
        (
            Cut(
                f"{_MEMBERSHIP}.fleet:Fleet.assume_lease_at_start",
                "self._record_lease(region, self.started_ns, max(lease_ms, self._timing.lease_ms))",
                "self._lease_expiry[region] = self.started_ns",
            ),
        ),
    ),
    Mutant(
        "reassign_stay_run",
        "A `stay` run is never reassigned only because its region is unreachable",
        ("I2a",),
        (
            Cut(
                f"{_TASKS}.unreachable:UnreachableRegions._is_move_due",
                "is_movable(task)",
                "True",
            ),
            Cut(f"{_TASKS}.unreachable:UnreachableRegions._check_region", "is_movable(t)", "True"),
        ),
    ),
    Mutant(
        "grant_lease_before_commit",
        "The lease duration is committed before the lease is granted",
        ("I13",),
        (
            Cut(
                f"{_REGIONS}.leases:Leases.renew",
                "self._registry.write(changed(record, lease_ms=lease_ms))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "keep_superseded_run",
        "A superseded run is stopped, however late its region reconnects",
        ("L3", "I2a"),
        (
            Cut(
                f"{_REGIONS}.runs:RunTracker.stop_stale_run",
                "self._effects.send(region, cancel)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "close_run_before_commit",
        "A region keeps a result until the federation has committed it",
        ("L2", "L3", "I13"),
        (
            Cut(
                f"{_REGIONS}.runs:RunTracker._on_end",
                "self._tasks.update(task, after, reason, detail, actor=region)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "skip_assignment_resend",
        "An assignment that is missing from a run inventory is sent again",
        ("L2",),
        (
            Cut(
                f"{_REGIONS}.inventory:InventoryReconciler._on_unlisted",
                "self._resend(task, run)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "accept_older_checkpoint",
        "A checkpoint only replaces an older one, in any message order",
        ("I4",),
        (
            Cut(
                f"{_TASK_STATE}.lifecycle:_newest_checkpoint",
                "(old.token, old.step) >= (new.token, new.step)",
                "False",
            ),
            Cut(
                f"{_REGIONS}.runs:RunTracker._is_out_of_order",
                "is_stale = position < newest.get(task_id, position)",
                "is_stale = False",
            ),
        ),
    ),
    Mutant(
        "start_without_checkpoint",
        "A task whose checkpoint is unavailable waits for it",
        ("I16",),
        (
            Cut(
                f"{_TASKS}.checkpoint_waits:CheckpointWaits.wait_of",
                "if since_ns is not None:",
                "if False:",
            ),
            Cut(
                f"{_TASKS}.assignment:Assigner._send",
                "task if checkpoint == task.checkpoint else",
                "task if not task.checkpoint_origin"
                " or self._fleet.session_of(task.checkpoint_origin.region) else",
            ),
        ),
    ),
    Mutant(
        "choose_excluded_region",
        "An excluded region is never chosen again",
        ("OWN", "I10"),
        (
            Cut(
                "federation.domain.routing.scheduling_class:SchedulingClass.__post_init__",
                "frozenset((*self.placement.never, *self.excluded))",
                "frozenset(self.placement.never)",
            ),
            Cut(
                f"{_TASKS}.assignment:Assigner.assign",
                "assert region not in task.excluded",
                "assert True",
            ),
        ),
    ),
    Mutant(
        "reuse_task_epoch",
        "Each assignment of a task has a new epoch",
        ("I5", "OWN"),
        (
            Cut(
                f"{_TASK_STATE}.lifecycle:assign",
                "assert epoch > task.epoch",
                "assert [epoch := task.epoch if task.epoch.n else epoch]",
            ),
        ),
    ),
    Mutant(
        "skip_requeue",
        "A task that a region returns is queued for assignment again",
        ("L1",),
        (
            Cut(
                f"{_TASKS}.enqueuer:Enqueuer._enqueue",
                "self._queue.add_delayed(task.id, self._backoff(",
                "str.format('', task.id, self._backoff(",
            ),
        ),
    ),
    Mutant(
        "update_finished_task",
        "A task with a final result accepts no further updates",
        ("I3", "I14"),
        (Cut(f"{_TASK_STATE}.store:TaskStore.update", "del self.live[after.id]", "pass"),),
    ),
    Mutant(
        "retry_without_backoff",
        "A region that cannot run a task is excluded, and returned tasks back off exponentially",
        ("L4",),
        (
            Cut(
                f"{_REGIONS}.runs:RunTracker._on_end",
                "after = lifecycle.exclude_region(after, region)",
                "pass",
            ),
            Cut(
                f"{_TASKS}.enqueuer:Enqueuer._backoff",
                "min(_BACKOFF_MS << min(task.backoff, _MAX_DOUBLINGS), _MAX_BACKOFF_MS)",
                "_BACKOFF_MS",
            ),
        ),
    ),
    Mutant(
        "assign_before_resync",
        "After a restore, a task is assigned only after the regions have resynced",
        ("I2a",),
        (
            Cut(
                "federation.domain.restore.resync_tracker:ResyncTracker.blocks",
                "not self._pending_regions()",
                "True",
            ),
        ),
    ),
    Mutant(
        "start_old_generation_run",
        "After a restore, no older run starts until all regions have resynced",
        ("I2a",),
        (Cut(f"{_REGIONS}.leases:Leases._send", "self._resync.min_generation", "0"),),
    ),
    Mutant(
        "never_close_circuit_breaker",
        "The circuit breaker closes when half of the unreachable members have returned",
        ("L5", "L2"),
        (
            Cut(
                "serverlib.scheduling.circuit_breaker:CircuitBreaker._close",
                "self.trip = None",
                "pass",
            ),
        ),
    ),
)
