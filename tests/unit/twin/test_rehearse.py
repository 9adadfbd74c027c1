"""Rehearsals of small federations: verdicts, intervals, flags and reports."""

import json
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import msgspec
import pytest
from typer.testing import CliRunner, Result

from federation.config import RouterSection
from intertie.base.values import changed
from intertie.cli.app import app
from intertie.formats.snapshot_file import save_snapshot
from intertie.model import spec as model
from intertie.rules.scheduling.rehearsal import (
    Change,
    RehearsalMetric,
    RehearsalReport,
    RehearsalRequest,
)
from intertie.rules.scheduling.settings import RouterWeights, SchedulerSettings
from intertie.rules.scheduling.snapshot import Arrival, RegionSnapshot, TwinSnapshot
from regional.config import PlacementSection, QueueSection
from twin.commands.change import parse_change
from twin.rehearsal.compare import _grouped, rehearse
from twin.traces.convert import task_spec
from twin.traces.nodes import node_groups, parse_nodes

MINUTE = 60_000
GPU = task_spec(model.Resources(accelerators=model.Accelerators(count=1)), 1, 0, is_guest=True)
SPECS = (GPU, changed(GPU, placement=model.Placement(only=("east",))))


def federation(*arrivals: Arrival, nodes: str = "1xA100:2") -> TwinSnapshot:
    regions = tuple(
        RegionSnapshot(name=name, jurisdiction="DE", nodes=node_groups(parse_nodes(nodes)))
        for name in ("east", "west")
    )
    return TwinSnapshot(
        source="test",
        start_ms=0,
        duration_ms=60 * MINUTE,
        regions=regions,
        specs=SPECS,
        arrivals=arrivals,
    )


def task(number: int, spec: int = 0, minutes: int = 20) -> Arrival:
    return Arrival(
        name=f"t{number}",
        project="p",
        spec=spec,
        submit_ms=number * MINUTE,
        work_ms=minutes * MINUTE,
    )


PINNED = federation(*(task(n, spec=1) for n in range(6)), task(6))
"""Only the tasks that are pinned to `east` have to wait."""


def metric(report: RehearsalReport, name: str) -> RehearsalMetric:
    found = report.metric(name)
    assert found is not None
    return found


def run(tmp_path: Path, snapshot: TwinSnapshot, *flags: str) -> Result:
    save_snapshot(snapshot, path := tmp_path / "s.json")
    return CliRunner().invoke(
        app, ["admin", "twin", "rehearse", str(path), "--jobs=1", "--seeds=2", *flags]
    )


def test_more_nodes_shorten_the_wait_with_an_interval_that_is_not_a_point() -> None:
    report = rehearse(PINNED, Change(added_nodes={"east": 2}), seeds=4)
    wait = metric(report, "guest_wait_mean")
    assert not report.harms
    assert wait.after < 5 < wait.margin < wait.before - wait.after
    usage = metric(report, "utilisation")
    assert usage.before == pytest.approx(2 * usage.after, rel=0.05)


def test_both_sides_of_a_pair_see_the_same_workload() -> None:
    report = rehearse(PINNED, Change(router=RouterWeights()), seeds=2)
    assert all(each.before == each.after and not each.margin for each in report.metrics)


def test_stranding_the_tasks_that_waited_does_not_improve_the_wait() -> None:
    report = rehearse(PINNED, Change(drains={"east": 0}), seeds=2)
    assert report.harms == ("It strands 6 of 7 tasks.",)
    assert "east" in report.stranded[0].reason
    for name in ("guest_wait_mean", "guest_wait_p95", "unfinished"):
        assert metric(report, name).after > metric(report, name).before


def test_tasks_that_can_never_run_are_noted_and_are_no_harm() -> None:
    snapshot = changed(PINNED, regions=PINNED.regions[1:])
    report = rehearse(snapshot, Change(surge=2.0), seeds=2)
    assert not report.harms
    assert "6 tasks of p never run" in report.notes[0]
    assert metric(report, "unfinished").after == 0


@pytest.mark.parametrize(("running", "is_storm"), [(11, True), (10, False)])
def test_a_storm_is_many_interruptions_at_once(running: int, is_storm: bool) -> None:
    long = (changed(task(n, minutes=50), submit_ms=0) for n in range(running))
    tasks = (changed(each, region="east", is_running=True) for each in long)
    report = rehearse(federation(*tasks, nodes="2xA100:8"), Change(drains={"east": MINUTE}), 2)
    assert metric(report, "migrations").after == running
    assert ["storm" in harm for harm in report.harms] == [True] * is_storm


def test_a_harmful_change_fails_the_command_and_untrusted_text_is_escaped(tmp_path: Path) -> None:
    snapshot = changed(PINNED, notes=("<script>\x1b[2J " + "word " * 50,))
    page = tmp_path / "report.html"
    done = run(tmp_path, snapshot, "--lose=east", "--price=west=2EUR", f"--html={page}")
    assert done.exit_code == 4, done.output
    assert "earnings west" in done.stdout
    assert "\x1b" not in done.stdout
    assert max(map(len, done.stdout.replace("\\x1b", "-").splitlines())) <= 100
    html = page.read_text()
    assert "&lt;script&gt;" in html
    assert "It strands 6" in html
    assert html.count("src=") == html.count('src="data:image/svg+xml') == 2


def test_earnings_are_the_price_of_the_added_utilisation(tmp_path: Path) -> None:
    owned = (changed(task(n * 60), is_native=True, region="east") for n in range(30))
    pool = changed(federation(*owned), regions=PINNED.regions[:1], duration_ms=1800 * MINUTE)
    done = run(tmp_path, pool, "--join", "--price=3EUR", "--demand=0.2", "-o", "json")
    report = json.loads(done.stdout)
    gain = {each["name"]: each["after"] - each["before"] for each in report["metrics"]}
    gpu_hours = gain["utilisation"] / 100 * 2 * 30
    assert 6 < gpu_hours < 18
    assert gain["earnings"] == pytest.approx(3 * gpu_hours, rel=0.05)
    assert f"east earns {24 * gain['earnings']:,.0f} ±" in report["summary"]
    assert report["notes"][1].startswith("ASSUMED")


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("longest_run: 15m", ["east earns"]),
        ("projects: [vision]", ["tasks of guests never run", "the pool earns nothing"]),
    ],
)
def test_guests_accept_a_time_limit_and_other_refusals_are_explained(
    tmp_path: Path, policy: str, expected: list[str]
) -> None:
    (path := tmp_path / "lending.yaml").write_text(policy)
    pool = changed(federation(task(0)), regions=PINNED.regions[:1], duration_ms=1800 * MINUTE)
    owned = (changed(task(n * 60), is_native=True, region="east") for n in range(30))
    pool = changed(pool, arrivals=tuple(owned))
    done = run(tmp_path, pool, "--join", "--price=3EUR", f"--lending={path}", "-o", "json")
    assert [text for text in expected if text not in done.stdout] == []


def test_a_long_rehearsal_is_announced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert not run(tmp_path, PINNED, "--surge=2").stderr
    monkeypatch.setattr("twin.commands.rehearse._SECONDS_PER_TASK", 60)
    assert "Simulating 7 tasks takes roughly" in run(tmp_path, PINNED, "--surge=2").stderr


def test_progress_advances_within_a_seed() -> None:
    steps: list[float] = []
    rehearse(PINNED, Change(surge=2), seeds=2, advance=steps.append)
    assert max(steps) < 0.1
    assert sum(steps) == pytest.approx(2)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("", "change: is empty"),
        ("--drain north", "'north' is unknown"),
        ("--add-nodes north=1", "'north' is unknown"),
        ("--add-nodes -1", "--add-nodes"),
        ("--share 2", "--share"),
        ("--price 2", "--price"),
        ("--surge nan", "surge"),
        ("--set queue.quantum=0", "queue.quantum"),
        ("--set queue.quantum.x=1", "queue.quantum"),
        ("--set queue.quantun=1m", "queue.quantun"),
        ("--set timing.lease=1m", "--set"),
        ("--join", "needs --price"),
        ("--demand 1 --surge 2", "without --join"),
    ],
)
def test_bad_flags(tmp_path: Path, flags: str, message: str) -> None:
    done = run(tmp_path, PINNED, *flags.split())
    assert (done.exit_code, message in done.stderr) == (2, True), done.output


def test_a_corrupt_tariff_is_an_error_before_any_process_starts(tmp_path: Path) -> None:
    snapshot = changed(PINNED, regions=(changed(PINNED.regions[0], tariff="{"),))
    done = run(tmp_path, snapshot, "--surge=2", "--jobs=2")
    assert (done.exit_code, "tariff: is not JSON" in done.stderr) == (2, True), done.output


def test_every_setting_of_the_services_can_be_rehearsed_and_keeps_the_others() -> None:
    sections = {"placement": PlacementSection(), "queue": QueueSection(), "router": RouterSection()}
    defaults = [
        f"{section}.{key}={json.dumps(value)}"
        for section, values in sections.items()
        for key, value in values.model_dump(mode="json").items()
    ]

    def parse(*settings: str) -> Change:
        flags = defaultdict[str, object](tuple, surge=1, setting=settings)
        return parse_change(PINNED, flags)

    assert parse(*defaults).scheduler["west"] == SchedulerSettings()
    assert parse(*defaults).router == RouterWeights()
    [(region, new)] = parse(
        "east=queue.usage_half_life=1m", "east=queue.quantum=2m"
    ).scheduler.items()
    assert (region, new.queue.order.usage_half_life_ms) == ("east", MINUTE)
    assert new.queue.quantum_ms == 2 * MINUTE


@pytest.mark.heavy
def test_other_processes_give_the_same_report() -> None:
    change = Change(lost=("east",))
    request = msgspec.json.encode(RehearsalRequest(snapshot=PINNED, change=change, jobs=2))
    command = [sys.executable, "-m", "twin", "rehearse"]
    done = subprocess.run(command, input=request, capture_output=True, check=True)
    assert msgspec.json.decode(done.stdout, type=RehearsalReport) == rehearse(PINNED, change)
    done = subprocess.run(command, input=request[:-9], capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (2, b"")


def test_tenants_cannot_make_a_report_large() -> None:
    groups = _grouped({f"t{n}": ("p", f"{n} " + "x" * 5_000) for n in range(2_000)})
    assert sum(group.count for group in groups) == 2_000
    assert len(msgspec.json.encode(groups)) < 200_000
