"""Guards of the region's core."""

from tests.simulation.mutants.rewriting import Cut, Mutant

_DOWN = "regional.domain.nodes.controller:Downward"

MUTANTS = (
    Mutant(
        "renews_over_what_was_given_up",
        "a node gets no lease until what was given up when its last one ended is dead",
        ("I2a", "I2b"),
        (Cut("regional.domain.nodes.controller:Downward._renew", "if not left:", "if True:"),),
    ),
    Mutant(
        "begins_what_was_vouched_dead",
        "a guest's run begins only under a lease, which follows the word of what was replaced",
        ("I2a",),
        (Cut("regional.domain.session:Upward.may_begin", "self.lease_left_ms() > 0", "True"),),
    ),
    Mutant(
        "listens_to_an_old_owner",
        "a region takes no word of a federation owner that another one followed",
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
        "awaits_no_node_after_a_restore",
        "a restored region begins no run of before until its nodes have said what they hold",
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
        "believes_an_older_placement",
        "what a node says of an earlier placement does not end the present one",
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
        "moves_before_the_lease_is_over",
        "a `move` run is placed elsewhere only when its node's whole lease is over",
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
        "gives_up_what_should_stay",
        "a silent node loses no `stay` run without proof of death",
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
        "releases_what_may_live",
        "a placement that was given up holds its node until its death is known",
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
        "passes_on_more_than_it_has",
        "a node's lease is no longer than what is left of the federation's",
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
        "places_on_a_shunned_node",
        "a node that failed a run is never chosen for it again",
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
        "gives_work_to_what_is_set_aside",
        "a node that was set aside, or declared dead, gets no work",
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
        "places_a_part_of_a_gang",
        "a gang gets all of its nodes in one commit, or none",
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
        "meters_a_sample_twice",
        "a repeated sample changes nothing",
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
        "acks_usage_that_it_did_not_take",
        "a sample is acknowledged only when it is taken",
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
        "counts_nothing_as_taken",
        "what runs on a node is not given a second time",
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
        "records_no_transition",
        "each change of a run's state is a fact in the commit that makes it",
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
        "writes_no_end_record",
        "every run that ends has its record in the commit of its end",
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
        "waits_where_nothing_can_take_it",
        "a run that no node can take goes back to the federation",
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
        "asks_no_guest_to_go",
        "what an owner takes back is free by its deadline: guests are asked to go",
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
        "asks_nobody_where_it_may_run",
        "residency: the router, the region and the node each check where a task may be",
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
                "edge_agent.domain.commands:Orders._accept",
                "if not ruling.allowed:",
                "if ruling is None:",
            ),
        ),
    ),
    Mutant(
        "closes_no_run",
        "a run is forgotten when the federation has its end on disk",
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
        "asks_nobody_for_their_class",
        "the owner's own work goes first, then the higher class",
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
