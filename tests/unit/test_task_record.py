"""The bounded usage series, recorded software and commits, and untrusted metrics."""

import json
import math
import os
from pathlib import Path

import pytest

from edge_agent.devices.recent_use import RecentDeviceUse
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.contents.installed import installed_software
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.tasks.sweep_view import print_csv
from intertie.errors import IntertieError, Reason
from intertie.formats.sweep import MAX_METRICS, SweepMember, SweepTable, parse_metrics
from intertie.model.devices import DeviceSample
from intertie.model.run_record import MAX_POINTS, UsagePoint, combined, git_commit, usage_series
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.task import Task
from intertie.model.token import Epoch, Token
from intertie.rules.residency.payload import without_payload
from intertie.sdk.calls.packing import pack
from serverlib.model.agent_session import StartRun, UsageSample
from tests.support.sweeps import commit_all

COMMAND = StartRun(
    task="projects/lab/tasks/a",
    run=1,
    token=Token(Epoch(1, 1), 1),
    index=0,
    rank=0,
    nodes=1,
    execution=RunSpec(setup="pip install x"),
    outputs=(),
    cpu=1000,
    memory=1,
    disk=1,
    devices=(0, 1),
    is_move=False,
    lease_ms=0,
    checkpoint_interval_ms=0,
    checkpoint=None,
)


def test_a_month_keeps_its_totals_and_its_peak_in_a_bounded_series() -> None:
    minutes = [
        UsagePoint(start_ms=n * 60_000, end_ms=(n + 1) * 60_000, run_ms=60_000, cpu_ms=n, memory=1)
        for n in range(7, 43_207)
    ]
    minutes[1_000] = changed(minutes[1_000], memory=99)
    series: tuple[UsagePoint, ...] = ()
    for at in range(0, len(minutes), 100):
        series = usage_series([*series, *minutes[at : at + 100]])
        assert MAX_POINTS // 2 <= len(series) <= MAX_POINTS
    assert combined(series) == combined(minutes)
    assert [point.memory for point in series].count(99) == 1
    assert len({point.run_ms for point in series[1:-1]}) == 1, "all steps are equally long"


def test_a_run_gets_no_device_readings_of_other_tenants() -> None:
    use = RecentDeviceUse(SystemClock())
    for index, at_ms, value in ((0, 1, 99), (0, 10, 80), (1, 10, 40), (2, 10, 99)):
        use.add(
            index,
            DeviceSample(uuid="", at_ms=at_ms, utilization_percent=value, memory_used_bytes=value),
        )
    use.add_share(0, COMMAND.task, 7)
    use.add_share(0, "another", 73)
    sample = UsageSample(
        task=COMMAND.task,
        token=COMMAND.token,
        interval=1,
        start_ms=5,
        end_ms=1 << 50,
        boot_ms=1,
        cpu_used_ms=0,
        memory_peak=0,
    )
    whole = use.fill(COMMAND, sample)
    assert (whole.device_utilization, whole.device_memory) == (0.6, 80)
    share = use.fill(changed(COMMAND, devices=(0,), device_share=250), sample)
    assert (share.device_utilization, share.device_memory) == (None, 7)


def test_packages_have_no_credentials_and_no_files_of_the_host(tmp_path: Path) -> None:
    site = tmp_path / "scratch/.venv/lib/python3.12/site-packages"
    for name in ("a", "b", "c", "d", "My_Tool"):
        (site / f"{name}-1.0.dist-info").mkdir(parents=True)
    git = {"url": "https://ann:p@ss@host/a.git", "vcs_info": {"vcs": "git", "commit_id": "12ab"}}
    (site / "a-1.0.dist-info/direct_url.json").write_text(json.dumps(git))
    link = {"url": "https://host/top%2Bsecret-1/b.whl?signature=x#token"}
    (site / "b-1.0.dist-info/direct_url.json").write_text(json.dumps(link))
    (tmp_path / "private").write_text(json.dumps(git))
    (site / "c-1.0.dist-info/direct_url.json").symlink_to(tmp_path / "private")
    os.mkfifo(site / "d-1.0.dist-info/direct_url.json")
    software = installed_software(COMMAND, RunDirectories(str(tmp_path)), ["top+secret-1"])
    assert software is not None
    assert software.python == "3.12"
    assert sorted(each.requirement for each in software.packages) == [
        "a @ git+https://host/a.git@12ab",
        "b @ https://host/***/b.whl",
        "c==1.0",
        "d==1.0",
        "my-tool==1.0",
    ]
    flood = changed(software, packages=software.packages * 1_000).bounded()
    assert len(flood.packages) == 5_000 - flood.omitted < 1_500


def test_an_upload_records_only_the_id_of_its_commit(tmp_path: Path) -> None:
    def packed(workdir: str) -> TaskSpec:
        return pack(TaskSpec(run=RunSpec(command=("true",), workdir=workdir)), tmp_path).spec

    (tmp_path / "code").mkdir()
    (tmp_path / "code/a.py").touch()
    commit = commit_all(tmp_path)
    (tmp_path / "untracked.py").touch()
    assert git_commit(packed("code")) == git_commit(packed(".")) == commit
    assert git_commit(packed("")) == git_commit(without_payload(packed("code"))) == ""


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff\x00\xfe",
        b"[1]",
        b'{"a":' * 100_000,
        b'{"\\ud800": 1}',
        b'{"a\\u202e": 1}',
        b'{"a": true, "b": "1"}',
        b'{"%s": 1}' % (b"n" * 81),
    ],
    ids=lambda data: repr(data[:12]),
)
def test_unusable_metrics_give_a_problem(data: bytes) -> None:
    metrics, problem = parse_metrics(data)
    assert not metrics
    assert "metrics.json" in problem


def test_metrics_are_flattened_and_huge_numbers_stay_short() -> None:
    data = b'{"eval": {"loss": 1e-9}, "tokens": 9007199254740993, "x": %s}' % (b"9" * 9_000)
    assert parse_metrics(data) == ({"eval.loss": 1e-9, "tokens": 2**53 + 1, "x": math.inf}, "")


def test_a_flood_of_names_does_not_displace_common_metrics() -> None:
    flood, problem = parse_metrics(json.dumps(dict.fromkeys(range(5_000), 1)).encode())
    task = Task(project="lab", id="a", spec=None)
    members = [SweepMember(task=task, parameters={"N": "9"}, metrics=flood, problem=problem)]
    members += [SweepMember(task=task, parameters={"N": n}, metrics={"N": 1}) for n in ("x", "10")]
    table = SweepTable(members)
    assert (len(table.metrics), len(table.problems)) == (MAX_METRICS, 2)
    assert "metrics.N" in table.metrics
    assert [each.parameters["N"] for each in table.sorted_by("N")] == ["9", "10", "x"]


def test_no_order_by_a_metric_leaves_out_an_unread_member() -> None:
    task = Task(project="lab", id="a", spec=None)
    read = SweepMember(task=task, metrics={"loss": 1})
    unread = SweepMember(task=task, read_error=Reason.REGION_UNREACHABLE)
    table = SweepTable([read, unread])
    assert table.sorted_by("state") == [read, unread]
    with pytest.raises(IntertieError, match="1 of 2 members could not be read"):
        table.sorted_by("-loss")


def test_csv_has_no_formulas_or_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    print_csv([["-1e-05", "-1+A1", "a;=A1", "\r=A1", "\x1b[2J"]])
    assert capsys.readouterr().out == "-1e-05,'-1+A1,a;'=A1,\\r=A1,\\x1b[2J\n"
