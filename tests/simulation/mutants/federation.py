"""Mutants of the federation core and of the runtime that all services share."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_REGIONS = "federation.domain.regions.sessions"
_CORE = "federation.domain.core:FederationCore"

MUTANTS = (
    Mutant(
        "ack_without_commit",
        "Changes are committed before they are acknowledged",
        ("I1", "I13", "I14"),
        (
            Cut(
                "intertie.runtime.batch:Batch.commits",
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
                "intertie.runtime.runtime:Runtime.load",
                "core = self._make_core(loaded, now)",
                "core = getattr(self, '_kept', None) or self._make_core(loaded, now); "
                "self._kept = core",
            ),
        ),
    ),
    Mutant(
        "skip_request_id_lookup",
        "A request ID is looked up before its event is handled",
        ("OWN", "I1"),
        (
            Cut(
                "intertie.runtime.runtime:Runtime.decide",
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
                "intertie.runtime.runtime:Runtime.begin_batch",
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
                f"{_CORE}._create",
                "self.reserve(event, made[0])",
                "pass",
            ),
        ),
    ),
    Mutant(
        "skip_task_audit_event",
        "Each task change has an audit event in the same commit",
        ("I14",),
        (
            Cut(
                f"{_CORE}.change",
                "self._record(before, after, reason, actor, message)",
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
                f"{_CORE}._write",
                "self.emit(Write(shard, DONE, task.id, stored, task.project, ord_))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "reassign_before_lease_expiry",
        "A run is reassigned only after all leases of its region have expired",
        ("I2a",),
        (
            Cut(
                f"{_REGIONS}:Regions.move_due",
                "return max(wanted, core.fleet.lease_expiry_ns(task.region))",
                "return wanted",
            ),
        ),
    ),
    Mutant(
        "wait_half_a_lease",
        "The federation waits for the full lease, plus clock drift and a margin",
        ("I2a",),
        (
            Cut(
                "federation.domain.regions.fleet:Timing.lease_over_ms",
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
                "federation.domain.regions.fleet:Fleet.assume_lease_at_start",
                "self._granted(region, self.started_ns, max(lease_ms, self._timing.lease_ms))",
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
                f"{_REGIONS}:is_move",
                "return task.spec.tolerance.on_disconnect is OnDisconnect.MOVE",
                "return True",
            ),
        ),
    ),
    Mutant(
        "start_third_duplicate",
        "A `duplicate` task has at most two runs",
        ("OWN", "I2a"),
        (
            Cut(
                "federation.domain.tasks.lifecycle:needs_duplicate",
                "is_doubted and task.other is None",
                "is_doubted",
            ),
        ),
    ),
    Mutant(
        "grant_lease_before_commit",
        "The lease duration is committed before the lease is granted",
        ("I13",),
        (
            Cut(
                f"{_REGIONS}:Regions._renew",
                "core.registry.write(changed(core.registry.records[region], lease_ms=lease_ms))",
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
                f"{_REGIONS}:Regions.not_ours",
                "self._send(region, stop)",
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
                f"{_REGIONS}:Regions._ended",
                "core.change(task, after, reason, region, message)",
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
                f"{_REGIONS}:Regions._unknown_to_region",
                "core.offers.send_again(task, run)",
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
                "federation.domain.tasks.lifecycle:_newest_checkpoint",
                "if new is None or (old is not None and",
                "if new is None or (old is None and old is not None and",
            ),
            Cut(
                "federation.domain.regions.sessions:Regions._is_late",
                "is_late = told < newest.get(update.task, told)",
                "is_late = False",
            ),
        ),
    ),
    Mutant(
        "choose_excluded_region",
        "An excluded region is never chosen again",
        ("OWN", "I10"),
        (
            Cut(
                "federation.domain.routing.scheduling_class:Demand.__post_init__",
                "frozenset((*self.never, *self.excluded))",
                "frozenset(self.never)",
            ),
            Cut(
                "federation.domain.routing.offers:Offers._assign",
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
                "federation.domain.tasks.lifecycle:assigned",
                "assert epoch > task.epoch",
                "assert [epoch := task.epoch if task.epoch.n else epoch]",
            ),
        ),
    ),
    Mutant(
        "skip_requeue",
        "A task that a region returns is queued for assignment again",
        ("L1",),
        (Cut(f"{_CORE}.seek", "self.queue.add_delayed(", "str.format('', "),),
    ),
    Mutant(
        "update_finished_task",
        "A task with a final result accepts no further updates",
        ("I3", "I14"),
        (Cut(f"{_CORE}.change", "del self.tasks[after.id]", "pass"),),
    ),
    Mutant(
        "retry_without_backoff",
        "A region that cannot run a task is excluded, and returned tasks back off exponentially",
        ("L4",),
        (
            Cut(
                f"{_REGIONS}:Regions._ended",
                "after = lifecycle.excluding(after, region)",
                "pass",
            ),
            Cut(
                f"{_CORE}._sent_back",
                "min(_BACK_MS << min(task.backoff, _BACK_DOUBLINGS), _BACK_MOST_MS)",
                "_BACK_MS",
            ),
        ),
    ),
    Mutant(
        "assign_before_resync",
        "After a restore, a task is assigned only after the regions have resynced",
        ("I2a",),
        (Cut(f"{_CORE}.seek", "self.recovery.recall.holds(task)", "False"),),
    ),
    Mutant(
        "start_old_generation_run",
        "After a restore, no older run starts until all regions have resynced",
        ("I2a",),
        (Cut(f"{_REGIONS}:Regions.send_lease", "recovery.recall.min_generation", "0"),),
    ),
    Mutant(
        "never_close_circuit_breaker",
        "The circuit breaker closes when half of the unreachable members have returned",
        ("L5", "L2"),
        (
            Cut(
                "intertie.failure.circuit_breaker:CircuitBreaker._close", "self.trip = None", "pass"
            ),
        ),
    ),
)
