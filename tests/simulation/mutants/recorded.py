"""Records how each mutant is detected.

`DETECTIONS` is written by hand. `seeds.json` has a seed that detects each mutant. A change to plan
generation or to a core can change which seeds do so. To replace those that no longer do,
run `python -m tests.simulation.mutants --write [NAME ...]`.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

SEEDS_FILE = Path(__file__).with_name("seeds.json")
SEEDS: Mapping[str, int] = json.loads(SEEDS_FILE.read_text(encoding="utf-8"))


@dataclass(frozen=True, slots=True)
class Detection:
    """The invariant that a mutant violates in the tests, and the scenario that shows it.

    If `scenario` is None, the tests use the mutant's seed from `SEEDS`.
    """

    invariant: str
    scenario: str | None = None


DETECTIONS: Mapping[str, Detection] = {
    "wait_for_a_guests_upload": Detection("I29", "owner_needs_the_disk_of_an_upload"),
    "copy_to_excluded_region": Detection("I30"),
    "miss_freed_resources": Detection("L10"),
    "miss_returned_reclaim": Detection("L10"),
    "miss_released_quota": Detection("L10"),
    "miss_raised_quota": Detection("L10"),
    "miss_new_price": Detection("L10"),
    "miss_new_policy": Detection("L10"),
    "miss_lending_hour": Detection("L10"),
    "miss_new_node": Detection("L10"),
    "miss_uncordon": Detection("L10"),
    "miss_spill_after": Detection("L10"),
    "never_sweep": Detection("L10"),
    "ack_without_commit": Detection("I13"),
    "reuse_core_after_failed_commit": Detection("I14", "unknown_commit_outcome"),
    "skip_request_id_lookup": Detection("OWN", "unknown_commit_outcome"),
    "ignore_in_flight_request_ids": Detection("OWN"),
    "skip_request_id_claim": Detection("I1", "unknown_commit_outcome"),
    "ignore_dependencies": Detection("I15"),
    "skip_task_audit_event": Detection("I14"),
    "drop_finished_task": Detection("I1"),
    "reassign_before_lease_expiry": Detection("I2a", "partitioned_region_stops_move_run_first"),
    "wait_half_a_lease": Detection("I2a", "partitioned_region_stops_move_run_first"),
    "ignore_leases_after_restart": Detection("I2a", "restarted_federation_waits_for_leases"),
    "reassign_run_at_home": Detection("I2a", "home_outlives_the_federation"),
    "give_guests_a_home_lease": Detection("I2c", "home_outlives_the_federation"),
    "extend_lease_without_commit": Detection("I13", "planned_stop_keeps_runs_at_home"),
    "ignore_extended_lease": Detection("I2a", "node_misses_the_end_of_a_planned_stop"),
    "end_extension_without_ack": Detection("I2c", "run_ends_after_a_planned_stop"),
    "ack_without_shortening": Detection("I2c", "run_ends_after_a_planned_stop"),
    "start_fenced_run_at_home": Detection("I2a", "fenced_run_at_home_never_restarts"),
    "lose_extension_in_restore": Detection("I2a", "restored_home_assumes_an_extension"),
    "reassign_stay_run": Detection("I2a", "stay_run_survives_region_partition"),
    "grant_lease_before_commit": Detection("I13", "wall_clocks_jump_one_hour"),
    "keep_superseded_run": Detection("I2a", "partitioned_region_stops_move_run_first"),
    "close_run_before_commit": Detection("I13", "duplicated_result_counts_once"),
    "accept_older_checkpoint": Detection("I4", "delayed_and_duplicated_messages"),
    "start_without_checkpoint": Detection("I16", "task_waits_for_its_checkpoint"),
    "accept_stale_leader": Detection("L2", "region_rejects_stale_leader"),
    "choose_excluded_region": Detection("I10", "only_node_is_excluded"),
    "reschedule_before_node_lease_expiry": Detection("I2a", "node_partition"),
    "abandon_stay_run": Detection("I2a", "stay_run_survives_node_partition"),
    "release_unconfirmed_resources": Detection("I6", "unkillable_run_keeps_its_resources"),
    "node_lease_exceeds_region_lease": Detection("I2a", "partitioned_region_stops_move_run_first"),
    "place_partial_gang": Detection("I6", "two_gangs_compete_for_capacity"),
    "place_on_excluded_node": Detection("I10", "only_node_is_excluded"),
    "meter_duplicate_sample": Detection("OWN", "duplicated_result_counts_once"),
    "ack_unrecorded_sample": Detection("I13", "duplicated_result_counts_once"),
    "ignore_allocated_cpu": Detection("I6", "tasks_queue_for_capacity"),
    "skip_run_audit_event": Detection("I14"),
    "skip_run_end_record": Detection("I8"),
    "keep_unschedulable_run": Detection("L2", "only_node_is_excluded"),
    "skip_reclaim_eviction": Detection("I9", "partial_reclaim"),
    "skip_residency_checks": Detection("I7", "residency_blocks_rescheduling"),
    "clock_ignores_suspend": Detection("I2a", "node_suspended_longer_than_lease"),
    "skip_lease_safety_margin": Detection("OWN"),
    "start_without_lease": Detection("OWN", "federation_down_longer_than_lease"),
    "send_sample_before_commit": Detection("I13"),
    "skip_result_resend": Detection("L2", "agent_restart_loses_no_updates"),
    "ignore_stop_command": Detection("L2", "cancel_during_region_partition"),
    "load_before_acquire": Detection("I13", "failover_keeps_acknowledged_commits"),
    "reacquire_after_fencing": Detection("I5", "failover_keeps_acknowledged_commits"),
    "skip_shard_epoch_check": Detection("I5", "paused_leader_is_fenced"),
    "check_epoch_without_lock": Detection("I5", "failover_keeps_acknowledged_commits"),
    "grant_lease_without_shard": Detection("I2a", "stale_leader_grants_no_lease"),
    "skip_assignment_resend": Detection("L2", "lost_assignment_is_resent"),
    "start_before_nodes_report": Detection("I2a", "restored_region_waits_for_its_nodes"),
    "accept_stale_placement_update": Detection("L3", "gang_loses_a_node"),
    "place_on_quarantined_node": Detection("I12", "quarantined_node_gets_no_work"),
    "reuse_task_epoch": Detection("I5", "partitioned_region_stops_move_run_first"),
    "trust_first_refusal": Detection("L6"),
    "step_through_tariff": Detection("L7"),
    "skip_requeue": Detection("L1", "partitioned_region_stops_move_run_first"),
    "never_close_circuit_breaker": Detection("L5", "mass_region_outage_opens_circuit_breaker"),
    "update_finished_task": Detection("I3", "delayed_and_duplicated_messages"),
    "retry_without_backoff": Detection("L4", "only_node_is_excluded"),
    "renew_lease_with_abandoned_run": Detection("I2a", "abandoned_run_never_starts"),
    "ignore_priority": Detection("I11", "higher_priority_runs_first"),
    "assign_before_resync": Detection("I2a", "federation_restore_loses_a_fence"),
    "start_old_generation_run": Detection("I2a", "federation_restore_loses_a_fence"),
    "start_force_fenced_run": Detection("I2a", "force_fenced_run_never_restarts"),
    "never_close_run": Detection("L3", "short_partition_reschedules_nothing"),
    "repeat_unkillable_report": Detection("L4", "unkillable_run_keeps_its_resources"),
    "supervisor_ignores_deadline": Detection("I2a", "node_partition"),
    "supervisor_delays_kill_at_deadline": Detection("I2a", "node_partition"),
    "ignore_reserved_money": Detection("I17"),
    "ignore_monthly_holds": Detection("I17"),
    "run_beyond_grant": Detection("I17"),
    "preempt_before_quantum": Detection("I18"),
    "preempt_below_share": Detection("I18"),
    "resume_as_any_variant": Detection("I19"),
    "move_for_small_saving": Detection("I20"),
    "end_stopped_workspace": Detection("I21"),
    "leave_last_disks_behind": Detection("I22"),
    "keep_stale_index_row": Detection("I23"),
    "place_on_reserved_node": Detection("I26"),
    "give_notice_at_the_start": Detection("I26"),
    "merge_runs": Detection("I27"),
    "drop_result_for_space": Detection("I28"),
    "never_retry_copy": Detection("L8"),
    "leave_queues_without_delay": Detection("L9", "task_stays_longer_in_each_queue"),
    "believe_every_promise": Detection("L9", "region_promises_a_start_and_keeps_the_run"),
    "grant_shortest_lease": Detection("L2"),
    "share_leader": Detection("L2"),
    "list_runs_of_all_federations": Detection("I24"),
    "resync_runs_of_all_federations": Detection("I24"),
    "share_residency_policy": Detection("I24"),
    "share_restore_marker": Detection("L1"),
    "wait_for_dead_partner": Detection("L1"),
    "share_metering_log": Detection("I8"),
    "give_partner_the_own_lease": Detection("I2b"),
}
