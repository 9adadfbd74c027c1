"""Guards of the federation's core, and of the drive that all services share."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_REGIONS = "federation.domain.regions.sessions"
_CORE = "federation.domain.core:FederationCore"

MUTANTS = (
    Mutant(
        "acks_without_a_commit",
        "nothing is acknowledged before it is durable: no batch is committed",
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
        "keeps_a_core_after_a_failed_commit",
        "after a failed or unknown commit the core is made again from the store",
        ("OWN", "I1", "I13", "I14", "L1"),
        (
            Cut(
                "intertie.runtime.runtime:Drive.load",
                "core = self._make_core(loaded, now)",
                "core = getattr(self, '_kept', None) or self._make_core(loaded, now); "
                "self._kept = core",
            ),
        ),
    ),
    Mutant(
        "looks_up_no_request_id",
        "a request_id is looked up before its event is handled",
        ("OWN", "I1"),
        (
            Cut(
                "intertie.runtime.runtime:Drive.decide",
                "claim = found.get(name) or batch.claimed.get(name)",
                "claim = None",
            ),
        ),
    ),
    Mutant(
        "forgets_names_that_are_being_written",
        "a batch that is decided ahead knows the request_ids of the one that is being written",
        ("OWN", "I1"),
        (
            Cut(
                "intertie.runtime.runtime:Drive.take",
                "self._earlier = [turn.batch for turn in self._decided]",
                "self._earlier = []",
            ),
        ),
    ),
    Mutant(
        "reserves_no_request_id",
        "a created task is committed with its request_id: a retry creates a second one",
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
        "forgets_to_record_a_change",
        "each change of a task is an event in the commit that makes it",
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
        "loses_what_is_final",
        "a final task leaves the live rows only with the row of its end",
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
        "does_not_wait_for_the_lease",
        "a run is given elsewhere only when every lease of its region is over",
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
        "waits_half_a_lease",
        "the grantor waits for the whole lease, its drift and the margin",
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
        "forgets_leases_at_a_restart",
        "a grantor that began again counts the longest lease as granted at its start",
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
        "moves_what_should_stay",
        "silence alone never moves a `stay` run",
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
        "starts_a_third_run",
        "a `duplicate` task has two runs at most",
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
        "grants_before_it_is_durable",
        "how long a lease may last is durable before it is granted",
        ("I13",),
        (
            Cut(
                f"{_REGIONS}:Regions._renew",
                "core.write_region(changed(core.records[region], lease_ms=lease_ms))",
                "pass",
            ),
        ),
    ),
    Mutant(
        "leaves_what_was_replaced",
        "a run that was replaced is stopped, however late its region comes back",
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
        "closes_before_the_end_is_known",
        "a region keeps an end until the federation has it on disk",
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
        "repairs_no_lost_assignment",
        "a digest that lacks an assigned run has it sent again",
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
        "takes_an_older_checkpoint",
        "a checkpoint replaces only an older one, whatever order words come in",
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
        "chooses_an_excluded_region",
        "an excluded region is never chosen again",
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
        "repeats_an_epoch",
        "each assignment of a task has an epoch of its own",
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
        "seeks_nothing_for_what_came_back",
        "a task that was sent back is given to a region again",
        ("L1",),
        (Cut(f"{_CORE}.seek", "self.queue.add_delayed(", "str.format('', "),),
    ),
    Mutant(
        "hears_on_after_a_result",
        "a task that has a result takes no further word: the first one is the last (I3)",
        ("I3", "I14"),
        (Cut(f"{_CORE}.change", "del self.tasks[after.id]", "pass"),),
    ),
    Mutant(
        "tries_the_same_over_and_over",
        "a region that has nothing for a task is out for it; who comes back waits ever longer",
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
        "gives_out_what_may_have_run",
        "a task of a restored copy is given out only when the regions have told what they had",
        ("I2a",),
        (Cut(f"{_CORE}.seek", "self.recovery.recall.holds(task)", "False"),),
    ),
    Mutant(
        "begins_what_may_have_a_successor",
        "after a restore no run of before begins until all regions have told what they had",
        ("I2a",),
        (Cut(f"{_REGIONS}:Regions.send_lease", "recovery.recall.min_generation", "0"),),
    ),
    Mutant(
        "freezes_for_good",
        "the guard against mass expiry lets go when half of the silent are back",
        ("L5", "L2"),
        (Cut("intertie.failure.guard:Guard._end", "self.frozen = None", "pass"),),
    ),
)
