"""A task with a checkpoint section recovers from outages without any setting or administrator."""

import pytest

from federation import config as federation_config
from intertie.base.values import changed
from intertie.model.states import TaskState
from regional import config as region_config
from tests.simulator.scenarios.runner import ScenarioRunner
from tests.simulator.swarm import cluster

SUBMIT = "submit a mode=default checkpoint=1s duration=3600s"


def _play(runner: ScenarioRunner, *commands: str) -> list[str]:
    output = [line for command in commands for line in runner.execute(command)]
    assert not runner.violations
    return output


def _started(federation: str, submit: str = SUBMIT) -> ScenarioRunner:
    runner = ScenarioRunner()
    _play(runner, f"federation {federation}", submit, "run 10s")
    assert runner.task("a").state is TaskState.RUNNING
    return runner


@pytest.mark.heavy
@pytest.mark.parametrize("service", ["suzhou", "federation"])
def test_default_leases_outlast_five_minutes(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    defaults = region_config.TimingSection().for_nodes(1)
    region = changed(
        cluster.REGION_TIMING,
        agent_lease_ms=defaults.agent_lease,
        long_lease_ms=defaults.long_lease,
        kill_ms=defaults.kill,
    )
    federation = changed(
        cluster.FEDERATION_TIMING, lease_ms=federation_config.TimingSection().lease
    )
    monkeypatch.setattr(cluster, "REGION_TIMING", region)
    monkeypatch.setattr(cluster, "FEDERATION_TIMING", federation)
    runner = _started("regions=1 nodes=1", f"{SUBMIT} write_time=600s")
    _play(
        runner, "run 85s", f"fault crash {service}", "run 330s", f"heal crash {service}", "run 60s"
    )
    assert _play(runner, "show") == ["a: RUNNING at suzhou; processes: suzhou-1@1-1.1"]


@pytest.mark.parametrize("attempts", [1, 3])
@pytest.mark.parametrize(
    ("fault", "nodes"),
    [
        ("crash suzhou", 1),
        ("crash suzhou", 2),
        ("crash federation", 1),
        ("crash federation", 2),
        ("partition suzhou suzhou-1", 1),
    ],
)
def test_unreplaced_run_continues_from_its_last_save(fault: str, nodes: int, attempts: int) -> None:
    gang = f"gang={nodes}" if nodes > 1 else ""
    runner = _started(f"regions=1 nodes={nodes}", f"{SUBMIT} attempts={attempts} {gang}")
    assert _play(runner, f"fault {fault}", "run 50s", "show")[-1].endswith("processes: none")
    _play(runner, f"heal {fault}", "run 25s")
    task = runner.task("a")
    assert task.state is TaskState.RUNNING
    assert task.runs[-1].resumed_step >= 17, "it saved step 10 before the outage"
    _play(runner, "cancel a", "run 5s")
    assert (runner.task("a").attempts, runner.task("a").free_attempts) == (1, 1)


def test_free_restarts_are_limited() -> None:
    runner = _started("regions=1 nodes=1", f"{SUBMIT} attempts=1")
    for _ in range(11):
        _play(runner, "fault crash suzhou", "run 13s", "heal crash suzhou", "run 12s")
    assert (runner.task("a").state, runner.task("a").free_attempts) == (TaskState.HELD, 10)


@pytest.mark.parametrize("attempts", [1, 3])
@pytest.mark.parametrize("fault", ["crash suzhou", "partition suzhou suzhou-1"])
def test_task_with_nowhere_to_go_can_be_cancelled(fault: str, attempts: int) -> None:
    runner = _started("regions=1 nodes=1", f"{SUBMIT} attempts={attempts}")
    _play(runner, f"fault {fault}", "run 30s", "cancel a", "run 3s")
    assert runner.task("a").state is TaskState.CANCELLED


@pytest.mark.parametrize("fault", ["crash {0}", "partition {0} {0}-1"])
def test_task_moves_to_another_region(fault: str) -> None:
    runner = _started("regions=2 nodes=1 copies=yes")
    first = runner.task("a").region
    _play(runner, f"fault {fault.format(first)}", "run 60s")
    moved = runner.task("a")
    assert (moved.state, moved.attempts) == (TaskState.RUNNING, 2)
    assert moved.region != first
    assert moved.runs[-1].resumed_step > 0
    _play(runner, f"heal {fault.format(first)}", "run 15s")
    checkpoint = runner.task("a").checkpoint
    assert checkpoint is not None
    assert checkpoint.token == moved.runs[-1].token


def test_only_resumable_tasks_wait_for_the_long_lease() -> None:
    runner = _started("regions=1 nodes=2")
    _play(runner, "submit b mode=move move_after=600s", "submit c mode=default", "run 2s")
    _play(runner, "fault partition suzhou suzhou-1", "run 9s")
    assert [runner.task(name).runs[-1].node[-1] for name in "abc"] == ["1", "2", "1"]
    _play(runner, "run 9s")
    assert [runner.task(name).runs[-1].node[-1] for name in "abc"] == ["2", "2", "1"]
