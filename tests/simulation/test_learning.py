"""Learned policies: their files and limits, episodes, training and rehearsal."""

import json
from itertools import product
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from typer.testing import CliRunner

from intertie.base.values import changed
from intertie.cli.app import app
from intertie.errors import IntertieError
from intertie.formats.snapshot_file import save_snapshot
from intertie.model.pool import ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority, Tolerance
from intertie.model.units import DAY_MS, HOUR_MS
from intertie.rules.scheduling import learned
from intertie.rules.scheduling.learned import QueueScore
from intertie.rules.scheduling.order import MAX_DELAY_MS
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.scheduler.cursor import QueueCursor
from regional.domain.scheduler.jobs import Job
from serverlib.scheduling.promotion import Outcomes, baseline_of, review_promotion
from tests.support.learning import MINUTE_MS, policy_with, report_with, short_behind_long
from twin.learning.episodes import Episode, EpisodeSimulation, cut_episode
from twin.learning.training import MISS_MS, Trainer, episode_cost
from twin.rehearsal.compare import rehearse
from twin.rehearsal.sampling import with_jitter
from twin.workload.cluster import SimulatedCluster
from twin.workload.federation import FederationSimulation

POLICY = policy_with(deadline=4)
GOOD = msgspec.json.encode(POLICY)


def edited(**fields: Any) -> bytes:
    return json.dumps(json.loads(GOOD) | fields).encode()


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (GOOD[:-20], "truncated"),
        (b"\x80\x04pickle", "malformed"),
        (GOOD + b" " * learned.MAX_POLICY_BYTES, "256 KiB"),
        (edited(score={"size": float("nan")}), "malformed"),
        (edited(score={"size": 1e308}), "score.size"),
        (edited(score={"price": 1}), "no input 'price'"),
        (edited(version=3), "version"),
        (b'{"version": 1}', "version"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_corrupt_policy_file_is_refused(data: bytes, problem: str) -> None:
    assert learned.parse_policy(GOOD, "p.json") == POLICY
    with pytest.raises(IntertieError, match=f"p.json: is not a valid policy: .*{problem}"):
        learned.parse_policy(data, "p.json")


NOW_MS = 100 * DAY_MS
EXTREMES = [QueueScore(*weights) for weights in product((-100.0, 100.0), repeat=7)]


def random_queue(count: int, days: int) -> SimulatedCluster:
    """Return jobs of up to `days` of age. The project `greedy` has used far more than `modest`."""
    cluster, rng = SimulatedCluster(SchedulerSettings()), Random(0)
    cluster.running.shares.restore("greedy", 1e12, NOW_MS)
    for number in range(count):
        job = Job(
            key=str(number),
            project=rng.choice(["greedy", "modest"]),
            priority=rng.choice([1, 2]),
            resources=ResourceRequest(cpu=1, memory=1, disk=1, devices=rng.choice([1, 8, 256])),
            queued_ms=NOW_MS - rng.randrange(days * DAY_MS),
            info=QueueInfo(slack_ms=rng.choice([None, DAY_MS])),
        )
        cluster.enqueue(job)
    return cluster


def order_of(cluster: SimulatedCluster, score: QueueScore | None) -> list[Job]:
    cluster.score = score
    return [job for _, job in QueueCursor(cluster.state(NOW_MS))]


def test_no_score_overrides_priority_fair_share_or_the_bound_on_starvation() -> None:
    cluster = random_queue(120, days=15)
    configured = order_of(cluster, None)
    assert order_of(cluster, QueueScore()) == configured
    for score in EXTREMES:
        jobs = order_of(cluster, score)
        assert jobs != configured
        groups = [(job.priority, job.project == "greedy") for job in jobs]
        assert groups == sorted(groups)
        newest_ms = dict.fromkeys(groups, 0)
        for group, job in zip(groups, jobs, strict=True):
            assert newest_ms[group] <= job.queued_ms + MAX_DELAY_MS
            newest_ms[group] = max(newest_ms[group], job.queued_ms)


def test_a_pass_scores_only_the_head_of_a_blocked_class(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, of = random_queue(1_000, days=1), Mock(return_value=1.0)
    monkeypatch.setattr(QueueScore, "of", of)
    cluster.score = QueueScore()
    cursor = QueueCursor(cluster.state(NOW_MS))
    for group, _ in cursor:
        cursor.skip(group)
    assert of.call_count == len(cluster.queue.classes) == 12


@pytest.mark.parametrize("kind", ["default", "native", "preempted"])
def test_an_episode_has_the_waits_of_the_whole_twin(kind: str) -> None:
    snapshot = short_behind_long()
    tasks, (short, long) = snapshot.arrivals, snapshot.specs
    if kind == "native":
        tasks = tuple(changed(task, is_native=True, region="r0") for task in tasks)
    elif kind == "preempted":
        long = changed(long, priority=Priority.OPPORTUNISTIC)
        tasks = (*tasks, changed(tasks[0], name="late", submit_ms=35 * MINUTE_MS))
    snapshot = changed(snapshot, arrivals=tasks, specs=(short, long))
    whole = FederationSimulation(with_jitter(snapshot, Random(1)), Change(learned=POLICY), seed=1)
    whole.run_until()
    assert any(len(task.runs) > 1 for task in whole.results()) == (kind == "preempted")
    waits = [task.waited_ms for task in EpisodeSimulation(Episode(snapshot), POLICY.score, 1).run()]
    assert waits == pytest.approx([task.waited_ms for task in whole.results()], abs=5_000)


def test_an_episode_starts_with_the_running_tasks_and_knows_only_the_ended_ones() -> None:
    episode = cut_episode(short_behind_long(), 30 * MINUTE_MS, HOUR_MS)
    running, *arriving = episode.snapshot.arrivals
    assert (running.is_running, running.work_ms) == (True, 10 * MINUTE_MS + 1_000)
    assert [task.name for task in arriving] == [f"t1-{n}" for n in range(6)]
    assert [task.work_ms for task in episode.history] == [2 * MINUTE_MS] * 5


def test_a_missed_deadline_adds_to_the_cost() -> None:
    snapshot = short_behind_long()
    urgent = changed(snapshot.specs[0], tolerance=Tolerance(deadline=MINUTE_MS))
    alone = changed(snapshot, specs=(urgent,), arrivals=snapshot.arrivals[:1])
    assert episode_cost(Episode(alone), None, 0) == MISS_MS


@pytest.mark.heavy
def test_only_a_trained_policy_wins_a_rehearsal() -> None:
    trainer = Trainer([Episode(short_behind_long(hours=2))], seed=0)
    for pairs, verdict in ((0, "not clearly lower"), (32, "wins")):
        while trainer.pairs < pairs:
            trainer.run_pair()
        change = Change(learned=changed(POLICY, score=trainer.score))
        report = rehearse(short_behind_long(hours=6), change, 4)
        assert verdict in review_promotion(changed(report, tasks=100)).summary


def test_promotion_needs_tasks_a_clear_gain_and_no_more_misses() -> None:
    assert not review_promotion(report_with(90)).harms
    for report in (
        report_with(90, margin=10),
        report_with(50, misses=0.2),
        report_with(1, tasks=99),
    ):
        assert review_promotion(report).harms


def test_only_clearly_worse_outcomes_are_a_regression() -> None:
    baseline, outcomes = baseline_of(report_with(90)), Outcomes()
    outcomes.add_start(3_600_000)
    outcomes.misses = 2
    assert not outcomes.regression(baseline)
    for _ in range(1_000):
        outcomes.add_start(200_000)
    assert not outcomes.regression(baseline)
    assert "miss a deadline" in Outcomes(misses=3).regression(baseline)
    assert "mean wait is 300 s" in Outcomes(100, 30_000).regression(baseline)


def test_offline_rehearsal_warns_about_the_training_period(tmp_path: Path) -> None:
    save_snapshot(snapshot := short_behind_long(), tmp_path / "s.json")
    for period, is_seen in (((0, snapshot.start_ms), False), (learned.period_of(snapshot), True)):
        (tmp_path / "p.json").write_bytes(edited(trained_ms=period))
        flags = ["--learned", f"{tmp_path}/p.json", "--seeds", "2", "--jobs", "1", "-o", "json"]
        result = CliRunner().invoke(
            app, ["admin", "twin", "rehearse", f"{tmp_path}/s.json", *flags]
        )
        assert json.loads(result.stdout)["changes"] == ["a learned policy"]
        assert ("trained on this period" in result.stdout) == is_seen


def test_train_command_writes_a_policy_or_says_why_not(tmp_path: Path) -> None:
    snapshot = short_behind_long()
    command = [
        "admin",
        "twin",
        "train",
        f"{tmp_path}/s.json",
        f"{tmp_path}/p.json",
        "--time",
        "1ms",
    ]
    regions = (*snapshot.regions, changed(snapshot.regions[0], name="r1"))
    for unusable, problem in (
        (changed(snapshot, arrivals=snapshot.arrivals[:1]), "no task waits"),
        (changed(snapshot, regions=regions), "exactly one region"),
    ):
        save_snapshot(unusable, tmp_path / "s.json")
        assert problem in " ".join(CliRunner().invoke(app, command).stderr.split())
    save_snapshot(snapshot, tmp_path / "s.json")
    summary = json.loads(CliRunner().invoke(app, [*command, "-o", "json"]).stdout)
    policy = learned.parse_policy((tmp_path / "p.json").read_bytes(), "p.json")
    assert policy.fingerprint == summary["data"]
    assert policy.trained_ms == learned.period_of(snapshot)
