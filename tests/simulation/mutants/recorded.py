"""For each mutant a play that notices it, in every run of the tests, and what is violated then.

A play is a seed, or a scenario of `tests/simulation/scenarios`. A seed stands for a plan only as
long as nothing that draws or decides changes: when a play notices nothing any more, look for
another one with `python -m tests.simulation.mutants NAME`.
"""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Recorded:
    """`play` is `seed N` or the name of a scenario."""

    play: str
    invariant: str

    @property
    def seed(self) -> int | None:
        """The seed, None if it is a scenario."""
        head, _, number = self.play.partition(" ")
        return int(number) if head == "seed" else None


_UNKNOWN = "a_commit_of_unknown_outcome"
_CUT_REGION = "a_cut_region_stops_its_move_run_first"
_TWICE = "an_end_is_told_twice"
_NEXT_OWNER = "the_next_owner_finds_what_the_last_one_acknowledged"
_FORGOTTEN = "a_restored_federation_has_forgotten_a_fence"
_SHUNNED = "the_only_node_is_shunned"

RECORDED: Mapping[str, Recorded] = {
    "acks_without_a_commit": Recorded("seed 0", "I13"),
    "keeps_a_core_after_a_failed_commit": Recorded(_UNKNOWN, "I14"),
    "looks_up_no_request_id": Recorded(_UNKNOWN, "OWN"),
    "forgets_names_that_are_being_written": Recorded("seed 80", "OWN"),
    "reserves_no_request_id": Recorded(_UNKNOWN, "I1"),
    "forgets_to_record_a_change": Recorded("seed 0", "I14"),
    "loses_what_is_final": Recorded("seed 0", "I1"),
    "does_not_wait_for_the_lease": Recorded(_CUT_REGION, "I2a"),
    "waits_half_a_lease": Recorded(_CUT_REGION, "I2a"),
    "forgets_leases_at_a_restart": Recorded("a_grantor_that_restarts_waits_for_every_lease", "I2a"),
    "moves_what_should_stay": Recorded("what_should_stay_is_never_moved_by_silence", "I2a"),
    "starts_a_third_run": Recorded("a_duplicate_runs_twice_and_counts_once", "OWN"),
    "grants_before_it_is_durable": Recorded("clocks_an_hour_apart", "I13"),
    "leaves_what_was_replaced": Recorded(_CUT_REGION, "I2a"),
    "closes_before_the_end_is_known": Recorded(_TWICE, "I13"),
    "takes_an_older_checkpoint": Recorded("words_come_late_and_twice", "I4"),
    "listens_to_an_old_owner": Recorded("an_old_owner_of_the_federation_wakes", "L2"),
    "chooses_an_excluded_region": Recorded(_SHUNNED, "I10"),
    "moves_before_the_lease_is_over": Recorded("a_node_is_cut_off", "I2a"),
    "gives_up_what_should_stay": Recorded("a_stay_run_outlives_the_cut_of_its_node", "I2a"),
    "releases_what_may_live": Recorded("what_cannot_be_killed_keeps_its_node", "I6"),
    "passes_on_more_than_it_has": Recorded(_CUT_REGION, "I2a"),
    "places_a_part_of_a_gang": Recorded("two_gangs_and_room_for_one", "I6"),
    "places_on_a_shunned_node": Recorded(_SHUNNED, "I10"),
    "meters_a_sample_twice": Recorded(_TWICE, "OWN"),
    "acks_usage_that_it_did_not_take": Recorded(_TWICE, "I13"),
    "counts_nothing_as_taken": Recorded("more_than_there_is_room_for", "I6"),
    "records_no_transition": Recorded("seed 0", "I14"),
    "writes_no_end_record": Recorded("seed 0", "I8"),
    "waits_where_nothing_can_take_it": Recorded(_SHUNNED, "L2"),
    "asks_no_guest_to_go": Recorded("an_owner_takes_a_part_back", "I9"),
    "asks_nobody_where_it_may_run": Recorded("bound_to_a_place", "I7"),
    "counts_no_suspend": Recorded("a_host_is_suspended_longer_than_the_lease", "I2a"),
    "keeps_nothing_back_of_a_lease": Recorded("seed 0", "OWN"),
    "starts_without_a_lease": Recorded(
        "every_federation_server_is_down_longer_than_the_lease", "OWN"
    ),
    "sends_samples_before_they_are_kept": Recorded("seed 0", "I13"),
    "tells_no_end_again": Recorded("a_node_that_restarts_its_agent_loses_nothing", "L2"),
    "ignores_an_order_to_stop": Recorded("cancel_while_a_region_is_cut_off", "L2"),
    "reads_before_it_takes": Recorded(_NEXT_OWNER, "I13"),
    "takes_back_what_was_taken": Recorded(_NEXT_OWNER, "I5"),
    "compares_no_shard_epoch": Recorded("an_owner_that_was_frozen_wakes_and_changes_nothing", "I5"),
    "compares_without_a_lock": Recorded(_NEXT_OWNER, "I5"),
    "grants_a_lease_without_its_shard": Recorded(
        "a_replica_that_lost_its_shards_grants_no_lease", "I2a"
    ),
    "repairs_no_lost_assignment": Recorded(_UNKNOWN, "L2"),
    "awaits_no_node_after_a_restore": Recorded("seed 1", "I6"),
    "believes_an_older_placement": Recorded("a_gang_loses_a_node", "L3"),
    "gives_work_to_what_is_set_aside": Recorded("a_node_that_is_set_aside_gets_no_work", "I12"),
    "repeats_an_epoch": Recorded(_CUT_REGION, "I5"),
    "seeks_nothing_for_what_came_back": Recorded(_CUT_REGION, "L1"),
    "freezes_for_good": Recorded("a_mass_of_silent_regions_moves_nothing", "L5"),
    "hears_on_after_a_result": Recorded("words_come_late_and_twice", "I3"),
    "tries_the_same_over_and_over": Recorded(_SHUNNED, "L4"),
    "renews_over_what_was_given_up": Recorded("what_was_given_up_never_begins", "I2a"),
    "asks_nobody_for_their_class": Recorded("the_higher_class_goes_first", "I11"),
    "gives_out_what_may_have_run": Recorded(_FORGOTTEN, "I2a"),
    "begins_what_may_have_a_successor": Recorded(_FORGOTTEN, "I2a"),
    "begins_what_was_vouched_dead": Recorded("what_was_vouched_dead_does_not_begin_again", "I2a"),
    "closes_no_run": Recorded("a_short_cut_starts_nothing", "L3"),
    "answers_every_order_in_vain": Recorded("what_cannot_be_killed_keeps_its_node", "L4"),
}

SEARCHED: Mapping[str, int] = {
    "acks_without_a_commit": 0,
    "keeps_a_core_after_a_failed_commit": 7,
    "looks_up_no_request_id": 4,
    "forgets_names_that_are_being_written": 80,
    "reserves_no_request_id": 4,
    "forgets_to_record_a_change": 0,
    "loses_what_is_final": 0,
    "does_not_wait_for_the_lease": 59,
    "waits_half_a_lease": 95,
    "forgets_leases_at_a_restart": 64,
    "moves_what_should_stay": 110,
    "starts_a_third_run": 42,
    "grants_before_it_is_durable": 0,
    "leaves_what_was_replaced": 13,
    "closes_before_the_end_is_known": 0,
    "repairs_no_lost_assignment": 2,
    "takes_an_older_checkpoint": 40,
    "chooses_an_excluded_region": 1,
    "repeats_an_epoch": 1,
    "seeks_nothing_for_what_came_back": 0,
    "hears_on_after_a_result": 1,
    "tries_the_same_over_and_over": 86,
    "freezes_for_good": 8,
    "renews_over_what_was_given_up": 8,
    "listens_to_an_old_owner": 201,
    "awaits_no_node_after_a_restore": 1,
    "believes_an_older_placement": 8,
    "moves_before_the_lease_is_over": 23,
    "gives_up_what_should_stay": 3,
    "releases_what_may_live": 14,
    "passes_on_more_than_it_has": 11,
    "places_on_a_shunned_node": 1,
    "gives_work_to_what_is_set_aside": 6,
    "places_a_part_of_a_gang": 1,
    "meters_a_sample_twice": 6,
    "acks_usage_that_it_did_not_take": 0,
    "counts_nothing_as_taken": 0,
    "records_no_transition": 0,
    "writes_no_end_record": 0,
    "waits_where_nothing_can_take_it": 86,
    "asks_no_guest_to_go": 1,
    "asks_nobody_where_it_may_run": 1,
    "asks_nobody_for_their_class": 108,
    "closes_no_run": 0,
    "counts_no_suspend": 116,
    "keeps_nothing_back_of_a_lease": 0,
    "starts_without_a_lease": 4,
    "sends_samples_before_they_are_kept": 0,
    "tells_no_end_again": 7,
    "ignores_an_order_to_stop": 3,
    "answers_every_order_in_vain": 8,
    "reads_before_it_takes": 77,
    "takes_back_what_was_taken": 7,
    "compares_no_shard_epoch": 2,
    "compares_without_a_lock": 36,
    "grants_a_lease_without_its_shard": 0,
    "gives_out_what_may_have_run": 134,
    "begins_what_may_have_a_successor": 409,
    "begins_what_was_vouched_dead": 367,
}
"""A seed of the first 500 under which a search noticed each, when it was last looked for.

A record, not a test: a seed stands for another plan when something that draws or decides changes.
"""
