"""A planned stop of a whole day, with the extension that production uses (ADR 53)."""

import pytest

from intertie.base.values import changed
from regional.domain.settings import Timing
from tests.simulator.scenarios.runner import ScenarioRunner
from tests.simulator.swarm import cluster


@pytest.mark.heavy
def test_a_gang_at_home_runs_through_the_day_and_is_billed_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    timing = changed(cluster.REGION_TIMING, planned_stop_lease_ms=Timing().planned_stop_lease_ms)
    monkeypatch.setattr(cluster, "REGION_TIMING", timing)
    runner = ScenarioRunner()
    for command in (
        "federation regions=1 nodes=2",
        "home suzhou",
        "submit a mode=default checkpoint=600s duration=86500s gang=2 cpu=1000",
        "run 3s",
        "fault planned_stop suzhou",
        "fault crash federation",
        "run 86400s",
        "settle",
    ):
        runner.execute(command)
    assert runner.violations == []
    assert [run.placements for run in runner.task("a").runs] == [1]
    assert set(runner.execute("bill a")) == {"suzhou: run 1-1 SUCCEEDED, 173000 core s"}
