"""Importing sacct output and public traces, and reading snapshot files."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.snapshot_file import load_snapshot, save_snapshot, staleness_warning
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.order import OrderMode
from intertie.rules.scheduling.snapshot import TwinSnapshot
from tests.support.datasets import data_file
from twin.traces.convert import ImportOptions, import_trace

T0 = 1_770_000_000
T = "2026-03-02T"
SACCT = f"""\
State|JobName|End|JobID|Start|Submit|Timelimit|AllocTRES|
COMPLETED|a|b|2026-03-03T10:03:04|7|{T}08:00:00|{T}07:30:00|2-00:00:00|\
billing=64,cpu=64,gres/gpu:a100=16,gres/gpu=16,gres/gpumem=0,mem=1.5T,node=2|
COMPLETED|batch|{T}09:00:00|7.batch|{T}08:00:00|{T}08:00:00||cpu=32,mem=768G,node=1|
TIMEOUT|x|{T}08:00:20|8_1|{T}07:00:00|{T}07:00:00|01:00:00|cpu=4,gres/gpu:a100=1,mem=64G,node=1|
PENDING|x|Unknown|8_[2-9%2]|Unknown|{T}07:00:00|01:00:00||
CANCELLED by 123|x|{T}09:01:00|9|None|{T}09:00:00|Partition_Limit||
RUNNING|x|Unknown|10+0|2026-03-03T10:00:00|2026-03-03T09:00:00|UNLIMITED|cpu=2,mem=500M,node=1|
"""
PHILLY = "submit_s,duration_s,num_gpus,vc\n0,100,16,a\n50,100,1,b\n400,100,1,b\n"
OPENB = (
    "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,creation_time,"
    "deletion_time,scheduled_time\n"
    "p0,4000,1024,1,220,V100M16|V100M32,BE,Running,0,100,10\n"
    "p1,4000,1024,1,1000,nan,LS,Pending,5,50,\n"
    "p2,8000,1024,2,1000,,LS,Failed,6,60,6\n"
)


def imported(tmp_path: Path, text: str, **options: Any) -> TwinSnapshot:
    (path := tmp_path / "trace").write_bytes(gzip.compress(text.encode()))
    return import_trace(path, ImportOptions(**options))


def sizes(snapshot: TwinSnapshot) -> dict[str, tuple[int, float, int, int]]:
    """Return the nodes, GPUs per node, MiB per node and seconds of each task."""
    found = ((t, resource_requests(snapshot.specs[t.spec])[0]) for t in snapshot.arrivals)
    return {
        t.name: (r.nodes, r.device_millis / 1000, r.memory >> 20, t.work_ms // 1000)
        for t, r in found
    }


def test_order_overrides_the_arrival_order_of_slurm(tmp_path: Path) -> None:
    for order, expected in ((None, "arrival"), (OrderMode.SHORT_FIRST, "short_first")):
        (region,) = imported(tmp_path, SACCT, order=order).regions
        assert region.scheduler.queue.order.mode == expected


def test_sacct_jobs_become_the_owners_tasks_and_every_other_row_is_counted(tmp_path: Path) -> None:
    snapshot = imported(tmp_path, SACCT)
    assert list(sizes(snapshot).items()) == [
        ("8_1", (1, 1, 65_536, 3620)),
        ("7", (2, 8, 786_432, 93_784)),
        ("10+0", (1, 0, 500, 184)),
    ]
    assert all(task.is_native for task in snapshot.arrivals)
    timeouts = [snapshot.specs[task.spec].run.timeout // 60_000 for task in snapshot.arrivals]
    assert timeouts == [61, 2880, 0]
    notes = " ".join(snapshot.notes)
    for note in ("job step): 1", "never started): 2", "submit time: 1", "with the trace: 1"):
        assert note in notes
    assert "inferred from peak use (see --nodes): 3xa100:8,1xcpu:2" in notes


@pytest.mark.parametrize("delimiter", ["|", ",", ";", "\t", '","'])
def test_sacct_with_any_delimiter_also_inside_a_cell(tmp_path: Path, delimiter: str) -> None:
    tres = "billing=8,cpu=8,gres/gpu=2,mem=1G,node=1"
    rows = (
        "ReqTRES AllocTRES Constraints ExitCode Elapsed JobID JobName NodeList Start Submit",
        f"billing=1,cpu=1 {tres} a100|v100 0:0 00:10:00 7 x n1 {T}08:00:00 {T}08:00:00",
        f"billing=1,cpu=1 {tres} ib 0:0 00:20:00 8 a|b n[1,3] {T}08:00:00 {T}08:00:00",
    )
    quote = '"' * (len(delimiter) > 1)
    text = "".join(f"{quote}{row.replace(' ', delimiter)}{quote}\r\n" for row in rows)
    assert sizes(imported(tmp_path, text)) == {"7": (1, 2, 1024, 600), "8": (1, 2, 1024, 1200)}


def test_overlapping_exports_count_each_run_once(tmp_path: Path) -> None:
    later = SACCT.replace("RUNNING|x|Unknown", "COMPLETED|x|2026-03-03T10:01:00")
    snapshot = imported(tmp_path, later + SACCT)
    assert [size[3] for size in sizes(snapshot).values()] == [3620, 93_784, 60]
    assert "Rows skipped (the same run of a job again): 3." in snapshot.notes


def test_notes_name_a_cut_last_row_and_jobs_that_fit_nowhere(tmp_path: Path) -> None:
    notes = imported(tmp_path, SACCT.rstrip(), nodes="1xA100:8").notes
    assert "Rows that may be truncated, as no line break follows: 1." in notes
    assert "Jobs too large for --nodes, which never run: 1." in notes
    assert not any("too large" in n or "truncated" in n for n in imported(tmp_path, SACCT).notes)


@pytest.mark.parametrize(
    ("columns", "cells", "expected"),
    [
        ("NNodes|NCPUS|ReqMem|ReqGRES", "2|8|100Mc|gpu:v100:4", (2, 4, 400)),
        ("NNodes|NCPUS|ReqMem|ReqGRES", "2|8|1Gn|gpu", (2, 1, 1024)),
        ("NNodes|AllocCPUS|ReqMem|AllocGRES", "2|8|0?|7696487:4", (2, 2, 1)),
        ("ReqTRES|AllocGRES", "cpu=1,mem=2G,node=1|gpu:2080ti:2(IDX:0-1)", (1, 2, 2048)),
        ("ReqTRES|AllocTRES", "cpu=1,gres/gpu:1g.10gb=1,mem=2G,node=1|", (1, 0.142, 2048)),
    ],
)
def test_sacct_resources_of_other_versions(
    tmp_path: Path, columns: str, cells: str, expected: tuple[int, ...]
) -> None:
    text = f"JobID|Submit|Start|Elapsed|{columns}\n1|{T0}|{T0}|1-02:03:04|{cells}\n"
    assert sizes(imported(tmp_path, text)) == {"1": (*expected, 93_784)}


def test_sacct_in_fixed_width(tmp_path: Path) -> None:
    text = (
        "JobID                     Submit               Start    Elapsed      State  AllocTRES \n"
        "------------ ------------------- ------------------- ---------- ---------- ---------- \n"
        f"12           {T}07:00:00 {T}07:00:00   00:10:00 CANCELLED+ gres/gpu=2 \n"
        f"1234567.ext+ {T}07:00:00 {T}07:00:00   00:10:00  COMPLETED billing=8+ \n"
    )
    assert sizes(imported(tmp_path, text)) == {"12": (1, 2, 1, 600)}
    with pytest.raises(IntertieError, match=r"line 3, column AllocTRES.*--parsable2"):
        imported(tmp_path, text.replace("gres/gpu=2", "billing=8+"))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("JobID|JobName|AllocCPUS|State\n1|a|1|COMPLETED\n", r"lacks Submit, Start.*sacct --allu"),
        ("", "line 1"),
        (SACCT.replace(f"{T}07:30:00", ""), "line 2, column Submit: has no value"),
        (SACCT.replace(f"{T}07:30:00", "Mon 07:30"), "line 2, column Submit"),
        (SACCT.replace(f"{T}08:00:20", f"{T}06:00:00"), "line 4, column End: .* is before"),
        (SACCT.replace("cpu=4,", "cpu=-4,"), "line 4, column AllocTRES: .* negative"),
        (SACCT.replace("mem=64G", "mem=-64G"), "line 4, column AllocTRES"),
        (SACCT.replace("|8_1|", "||"), "line 4, column JobID: has no value"),
        (SACCT[:-40], "line 7: does not have as many columns"),
        (PHILLY.replace("50,100", "50,-100"), "line 3, column duration_s: '-100' is negative"),
        (PHILLY.replace("50,100", "50,nan"), "line 3, column duration_s: has no value"),
        (PHILLY.replace("50,100", "50,inf"), "line 3, column duration_s"),
        (PHILLY.replace("400,", "40,"), "line 4, column submit_s: '40' is earlier"),
        (OPENB.replace("6,60,6", "6,60,3"), "line 4, column scheduled_time"),
        (OPENB.replace("220", "2200"), "line 2, column gpu_milli"),
        ('[\n{"jobid": "a",', "line 2"),
    ],
    ids=lambda value: value[-20:],
)
def test_bad_values_are_located(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(IntertieError, match=message):
        imported(tmp_path, text)


def test_a_long_job_from_before_the_export_is_pointed_out(tmp_path: Path) -> None:
    text = f"JobID|Submit|Start|End|NCPUS\n1|{T0}|{T0}|{T0 + 900_000}|1\n"
    text += f"2|{T0 + 880_000}|{T0 + 880_000}|{T0 + 890_000}|1\n"
    assert "No job ends in the first 10d" in " ".join(imported(tmp_path, text).notes)
    assert "No job ends" not in " ".join(imported(tmp_path, text, since="10d").notes)


def test_invalid_rows_can_be_skipped(tmp_path: Path) -> None:
    snapshot = imported(tmp_path, PHILLY + "1,1,1,a\n500,,1,a\n600,1\n", skip_invalid=True)
    assert [task.submit_ms for task in snapshot.arrivals] == [0, 1_000, 50_000, 400_000]
    assert "line 6, column duration_s: has no value): 2." in " ".join(snapshot.notes)


def test_a_period_starts_with_the_jobs_that_were_running(tmp_path: Path) -> None:
    snapshot = imported(tmp_path, PHILLY, nodes="4xA100:4", since="30s", until="5m", as_guests=True)
    assert sizes(snapshot) == {"job-2": (4, 4, 1, 70), "job-3": (1, 1, 1, 100)}
    first, second = snapshot.arrivals
    assert (first.is_running, first.ran_ms, first.region) == (True, 30_000, "pool")
    assert (second.is_native, second.submit_ms, snapshot.duration_ms) == (False, 20_000, 270_000)
    assert "Jobs skipped (outside the period): 1." in snapshot.notes


def test_philly_job_log(tmp_path: Path) -> None:
    def job(name: str, *times: tuple[str, str | None]) -> dict[str, object]:
        hosts = [{"ip": ip, "gpus": ["gpu0", "gpu1"]} for ip in ("m1", "m2")]
        attempts = [
            {"start_time": f"2017-10-07 {a}", "end_time": b and f"2017-10-07 {b}", "detail": hosts}
            for a, b in times
        ]
        return {"jobid": name, "submitted_time": "2017-10-07 01:00:00", "attempts": attempts}

    retried = job("retried", ("01:00:00", "01:01:00"), ("01:09:00", "01:10:00"))
    log = json.dumps([retried, job("never"), job("running", ("01:01:30", None))], indent=1)
    assert sizes(imported(tmp_path, log)) == {"retried": (2, 2, 1, 120), "running": (2, 2, 1, 30)}


def test_openb_keeps_fractions_and_models(tmp_path: Path) -> None:
    (nodes := tmp_path / "nodes.csv").write_text(
        "sn,cpu_milli,memory_mib,gpu,model\na,9000,4096,2,V100M32\nb,9000,4096,0,\n"
    )
    snapshot = imported(tmp_path, OPENB, nodes=str(nodes))
    assert sizes(snapshot) == {"p0": (1, 0.22, 1024, 90), "p2": (1, 2, 1024, 54)}
    assert snapshot.specs[0].resources.accelerators.model == ("V100M16", "V100M32")
    assert [len(group.capability.devices) for group in snapshot.regions[0].nodes] == [2, 0]


@pytest.mark.heavy
def test_the_public_traces() -> None:
    jobs = import_trace(data_file("traces/philly_jobs.csv.gz"), ImportOptions())
    assert len(jobs.arrivals) == 82_247
    options = ImportOptions(nodes=str(data_file("traces/alibaba_gpu2023_openb_nodes.csv")))
    pods = import_trace(data_file("traces/alibaba_gpu2023_openb_pods_default.csv.gz"), options)
    assert f"Rows skipped (never started): {8152 - len(pods.arrivals)}." in pods.notes


@pytest.mark.parametrize("name", ["s.json", "s.json.gz"])
def test_a_snapshot_file_is_read_whole_or_not_at_all(tmp_path: Path, name: str) -> None:
    snapshot, path = imported(tmp_path, SACCT), tmp_path / name
    save_snapshot(snapshot, path)
    assert load_snapshot(path) == snapshot
    data = path.read_bytes()
    for size in range(0, len(data), 97):
        path.write_bytes(data[:size])
        with pytest.raises(IntertieError, match=r"truncated|not a complete snapshot"):
            load_snapshot(path)
    save_snapshot(changed(snapshot, specs=()), path)
    with pytest.raises(IntertieError, match="unknown spec"):
        load_snapshot(path)
    path.write_text('{"snapshot_version": 2, "snapshot": []}')
    with pytest.raises(IntertieError, match="newer format"):
        load_snapshot(path)


def test_only_a_live_snapshot_becomes_stale(tmp_path: Path) -> None:
    trace, hour = imported(tmp_path, PHILLY), 3_600_000
    live = changed(trace, captured_ms=hour)
    assert staleness_warning(trace, 10**13) == staleness_warning(live, 2 * hour) == ""
    assert "3.0 hours old" in staleness_warning(live, 4 * hour)
    with pytest.raises(IntertieError, match=r"10 days old.*--allow-stale"):
        staleness_warning(live, 241 * hour)
    assert "10 days old" in staleness_warning(live, 241 * hour, allow_stale=True)


def test_a_small_file_cannot_exhaust_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot, path = imported(tmp_path, SACCT), tmp_path / "s.json.gz"
    (region,) = snapshot.regions
    huge = changed(region, nodes=(changed(region.nodes[0], count=10**12),))
    save_snapshot(changed(snapshot, regions=(huge,)), path)
    with pytest.raises(IntertieError, match="nodes and devices"):
        load_snapshot(path)
    path.write_bytes(gzip.compress(b'{"x":' + b"[" * 200_000))
    with pytest.raises(IntertieError, match="not a complete snapshot"):
        load_snapshot(path)
    monkeypatch.setattr("intertie.formats.snapshot_file.MAX_UNPACKED", 1_000)
    with pytest.raises(IntertieError, match="when unpacked"):
        load_snapshot(path)


@pytest.mark.parametrize(
    ("tres", "old", "gpus"),
    [
        ("gres/gpu:1g.10gb=1,gres/gpu=1", "", 0.142),
        ("gres/gpu=1,gres/gpu:a100_3g.20gb=1", "", 0.428),
        ("gres/gpu:nvidia_h100_80gb_hbm3_1g.10gb=2", "", 0.285),
        ("gres/gpu:1g.10gb+me=1", "", 0.142),
        ("gres/gpu:1c.2g.20gb=1", "", 0.142),
        ("gres/gpu:2g.12gb=1", "", 0.5),
        ("gres/gpu:7g.80gb=1", "", 1),
        ("gres/gpu:3g.40gb=1,gres/gpu:4g.40gb=1,gres/gpu=2", "", 1),
        ("gres/gpu:3g.40gb=3", "", 2),
        ("gres/gpu:a100_80gb=1,gres/gpumem=10G,gres/gpuutil=40", "", 1),
        ("gres/gpumem=0,gres/gpuutil=0", "", 0),
        ("gres/shard:a100=4,gres/shard=4", "", 0.25),
        ("gres/mps=30", "", 0.3),
        ("gres/gpu=1", "gpu:2g.10gb:1", 0.285),
        ("mem=1G", "gpu:1g.5gb", 0.142),
        ("mem=1G", "shard:8", 0.5),
    ],
)
def test_parts_of_a_gpu(tmp_path: Path, tres: str, old: str, gpus: float) -> None:
    text = f"JobID|Submit|Start|End|AllocTRES|ReqGRES\n1|{T0}|{T0}|{T0 + 60}|"
    text += f"cpu=1,node=1,{tres}|{old}\n"
    assert sizes(imported(tmp_path, text, nodes="1xA100:2:shard=32"))["1"][1] == gpus


def test_a_node_list_of_sinfo_has_physical_gpus_and_each_node_once(tmp_path: Path) -> None:
    mig = "g1|64|512000|gpu:a100_3g.20gb:2(S:0,1),gpu:a100_1g.5gb:8(S:0),shard:2K\n"
    (path := tmp_path / "nodes").write_text(
        f"NODELIST|CPUS|MEMORY|GRES\n{mig}{mig}c1|32|1000|(null)\n"
    )
    snapshot = imported(tmp_path, PHILLY.replace(",16,", ",0.5,"), nodes=str(path))
    groups = snapshot.regions[0].nodes
    assert [(g.count, len(g.capability.devices)) for g in groups] == [(1, 2), (1, 0)]
    assert sizes(snapshot)["job-2"][1] == 0.5
    assert "no start times" in snapshot.missing[0]
    assert not snapshot.recorded_waits
