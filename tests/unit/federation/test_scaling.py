"""The learned scaler of one service, with its history and its trainer."""

from collections import Counter
from copy import deepcopy
from functools import cache

import numpy as np
import pytest

from federation.domain.events import ScalerTrained
from federation.domain.scaling_policy import DAY_STEPS, HOUR_STEPS, MAX_IDLE_STEPS, STEP_MS
from federation.domain.services.scaling.history import KEPT_DAYS, RegionDemand, decode_loads
from federation.domain.services.scaling.training import train
from intertie.base.values import changed
from intertie.model.services import ScalingReason, ScalingRule
from intertie.model.units import DAY_MS, HOUR_MS
from tests.support.federation import present
from tests.support.scaling import GOAL, PATH, REGION, ScaledService


@cache
def _trained() -> ScaledService:
    service = ScaledService()
    service.run_sparse()
    service.train()
    return service


@pytest.fixture
def service() -> ScaledService:
    return deepcopy(_trained())


def loads_of(service: ScaledService) -> np.ndarray:
    service.scaler.history.flush()
    return decode_loads(service.scaler.training_request().days)


def test_without_history_the_reactive_rule_acts() -> None:
    service = ScaledService()
    assert service.run(4 * HOUR_STEPS) == 0
    assert service.run(1, RegionDemand(5)) == 3
    assert service.run(60) == 0
    assert service.scaler.describe().reason is ScalingReason.NOT_TRAINED
    assert service.store.next_to_train() is None


def test_a_replica_stays_between_requests_but_not_for_ever(service: ScaledService) -> None:
    assert service.run(28) == 1
    status = service.scaler.describe()
    assert status.rule is ScalingRule.LEARNED
    assert status.saving > 0.5
    assert status.replica_time_change > 0.3, "less waiting has a price"
    policy = present(service.scaler.policy)
    service.scaler.policy = changed(policy, weights=(20.0,) * len(policy.weights))
    assert service.run(MAX_IDLE_STEPS) == 0
    assert service.run(1, RegionDemand(1, 1)) >= 1


def test_no_replica_stays_if_waiting_is_cheap() -> None:
    service = ScaledService(changed(GOAL, wait_cost=1), start_ms=20_000)
    service.run_sparse()
    service.train()
    assert service.run(20) == 0


def test_a_policy_stops_when_it_saves_nothing_on_new_history(service: ScaledService) -> None:
    service.run(2 * HOUR_STEPS, RegionDemand(2, 0, 6))
    service.train()
    assert service.scaler.describe().reason is ScalingReason.NO_SAVING
    assert service.run(5) == 0


def test_the_newest_history_does_not_affect_the_weights(service: ScaledService) -> None:
    other = deepcopy(service)
    service.run(HOUR_STEPS, RegionDemand(1))
    other.run(HOUR_STEPS, RegionDemand(9))
    first, second = (
        train(changed(each.scaler.training_request(), duration_steps=2))
        for each in (service, other)
    )
    assert first.weights == second.weights
    assert first.saving != second.saving


def test_a_tenfold_load_is_followed_at_once(service: ScaledService) -> None:
    assert service.run(1, RegionDemand(20, 18)) == 10
    assert service.scaler.describe().reason is ScalingReason.UNUSUAL_LOAD


def test_a_queue_that_never_empties_ends_the_learned_rule(service: ScaledService) -> None:
    assert service.run(40, RegionDemand(4, 4)) == 2
    assert service.scaler.describe().reason is ScalingReason.UNUSUAL_LOAD


def test_waiting_is_not_recorded_as_load(service: ScaledService) -> None:
    service.run(10)
    service.run(12, RegionDemand(1, 1))
    service.run(2, RegionDemand(1, 0, 3))
    service.run(2)
    assert loads_of(service)[-20:].sum() == pytest.approx(2, abs=0.6)


def test_a_request_between_two_samples_is_recorded(service: ScaledService) -> None:
    service.run(10)
    service.scaler.update(RegionDemand(1), GOAL, service.boot_ms + 1_000)
    service.scaler.update(RegionDemand(0), GOAL, service.boot_ms + 2_000)
    service.run(2)
    assert loads_of(service)[-5:].sum() == 1


def test_a_gap_is_not_idleness(service: ScaledService) -> None:
    service.run(10)
    assert service.run(1, None) == 1, "a reconnection does not stop the warm replica"
    assert service.run(HOUR_STEPS, None) == 0
    assert service.scaler.describe().reason is ScalingReason.LOAD_UNKNOWN
    service.run_sparse(1)
    assert np.isnan(loads_of(service)).sum() == HOUR_STEPS + 2
    service.train()
    assert service.scaler.describe().rule is ScalingRule.LEARNED


@pytest.mark.parametrize("jump_ms", [0, -400 * DAY_MS, 400 * DAY_MS + 23 * HOUR_MS])
def test_history_and_policy_survive_a_restart(service: ScaledService, jump_ms: int) -> None:
    before = loads_of(service)
    service.utc_ms += jump_ms
    service.restart()
    assert service.run(10) == 1
    assert np.array_equal(loads_of(service)[: len(before)], before)


def test_a_clock_jump_changes_nothing(service: ScaledService) -> None:
    other = deepcopy(service)
    other.utc_ms += 1_000 * HOUR_MS
    assert service.run(70) == other.run(70)
    assert np.array_equal(loads_of(service), loads_of(other))


def test_other_settings_or_start_times_need_a_new_training(service: ScaledService) -> None:
    faster = deepcopy(service)
    faster.store.record_start(PATH, REGION, 5_000)
    service.goal = changed(GOAL, concurrency=4)
    for each in (service, faster):
        assert each.run(10) == 0
        each.run(60)
        assert each.store.next_to_train() == (PATH, REGION)


@pytest.mark.parametrize(
    ("changes", "start_ms", "reason"),
    [
        ({}, None, ScalingReason.NOT_TRAINED),  # No replica has ever been ready.
        ({"wait_cost": 0}, 1_000, ScalingReason.DISABLED),
        ({"min_replicas": 20}, 1_000, ScalingReason.FIXED),
    ],
)
def test_nothing_is_trained_in_vain(
    changes: dict[str, int], start_ms: int | None, reason: ScalingReason
) -> None:
    service = ScaledService(changed(GOAL, **changes), start_ms)
    service.run_sparse()
    assert service.store.next_to_train() is None
    assert service.scaler.describe().reason is reason


def test_a_new_leader_repeats_an_interrupted_training() -> None:
    service = ScaledService()
    service.run_sparse()
    late = ScalerTrained(PATH, REGION, service.scaler.training_request().untrained)
    service.restart()
    service.store.on_trained(late)
    service.run(61)
    assert service.store.next_to_train() == (PATH, REGION)


@pytest.mark.parametrize("start_ms", [0, 2**50])
def test_absurd_reports_give_a_finite_policy(start_ms: int) -> None:
    service = ScaledService(start_ms=start_ms)
    service.run(4 * HOUR_STEPS, RegionDemand(2**33, 2**31, 2**31))
    service.train()
    policy = present(service.scaler.policy)
    assert np.isfinite([*policy.weights, policy.saving, policy.replica_time_change]).all()


def test_old_days_and_deleted_services_leave_no_rows(service: ScaledService) -> None:
    for _ in range(KEPT_DAYS + 5):
        service.boot_ms += (DAY_STEPS - 100) * STEP_MS
        service.run(3, RegionDemand(1))
    assert Counter(kind for kind, _ in service.rows) == {"scaler": 1, "load_day": KEPT_DAYS + 1}
    late = ScalerTrained(PATH, REGION, present(service.scaler.policy))
    service.store.delete(PATH)
    service.store.on_trained(late)
    assert not service.rows
    assert service.store.next_to_train() is None


def test_a_thousand_services_save_and_train_in_turn() -> None:
    store = ScaledService().store
    paths = [f"demo/s{number}" for number in range(1_000)]
    for path in paths:
        store.get(path, REGION).record_start(1_000)
        store.get(path, REGION).history.skip(4 * HOUR_STEPS)
    trained: list[tuple[int, str]] = []
    for step in range(61):
        for path in paths:
            store.get(path, REGION).update(RegionDemand(1), GOAL, step * STEP_MS)
            store.save_if_due(path, REGION)
        while waiting := store.next_to_train():
            policy = store.get(*waiting).training_request().untrained
            store.on_trained(ScalerTrained(*waiting, policy))
            trained.append((step, waiting[0]))
    assert sorted(path for _, path in trained) == sorted(paths)
    assert max(Counter(step for step, _ in trained).values()) < 50
