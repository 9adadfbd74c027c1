"""The twin compares itself with the record, and estimates only what its input supports."""

from pathlib import Path

import msgspec
import pytest

from intertie.rules.scheduling.rehearsal import Change, RehearsalReport
from tests.unit.twin.test_import import imported
from tests.unit.twin.test_rehearse import metric, run
from twin.rehearsal.compare import rehearse
from twin.workload.tasks import tasks_of

T0 = 1_770_000_000
HEADER = "JobID|JobName|Account|Submit|Start|End|AllocTRES\n"
NODES = "1xA100:1:cpu=16:mem=64G,4xcpu:16:mem=64G"
PRICES = ("--price=2EUR", "--price=0.05EUR/core")


def log(wait_s: int = 0, hours: int = 48) -> str:
    """Return a log with one job that holds a GPU throughout, and one of 8 cores in each hour."""
    rows = [f"999|train|ml|{T0}|{T0}|{T0 + hours * 3600}|cpu=1,gres/gpu=1,mem=1G,node=1\n"]
    for n in range(hours):
        submit = T0 + n * 3600
        start = submit + wait_s
        rows.append(f"{n}|solve|cfd|{submit}|{start}|{start + 3600}|cpu=8,mem=31G,node=1\n")
    return HEADER + "".join(rows)


def join(tmp_path: Path, text: str, nodes: str, *flags: str) -> RehearsalReport:
    done = run(tmp_path, imported(tmp_path, text, nodes=nodes), "--join", "-o", "json", *flags)
    assert done.exit_code == 0, done.output
    return msgspec.json.decode(done.stdout, type=RehearsalReport)


def test_idle_cores_earn_beside_a_busy_gpu(tmp_path: Path) -> None:
    report = join(tmp_path, log(), NODES, *PRICES)
    for name, percent in (("device", 100), ("cpu", 11.25), ("memory", 10)):
        usage = metric(report, f"{name}_utilisation")
        assert usage.recorded == pytest.approx(percent)
        assert usage.before == pytest.approx(percent, rel=0.12)
    idle, earnings = metric(report, "idle_cores"), report.metric("earnings", "pool")
    assert earnings is not None
    assert earnings.after == pytest.approx((idle.before - idle.after) * 48 * 0.05, rel=0.05)
    assert report.summary.startswith("Estimate for the cores only: pool earns")
    assert not report.warnings


def test_a_wait_that_the_baseline_does_not_reproduce_is_not_estimated(tmp_path: Path) -> None:
    report = join(tmp_path, log(wait_s=4900), NODES, *PRICES)
    assert metric(report, "owner_wait_mean").recorded == 4800
    assert "recorded 80m" in report.warnings[0]
    assert "wait is not estimated" in report.summary


@pytest.mark.parametrize(
    ("text", "nodes", "prices", "missing"),
    [
        (log(), "", PRICES, "is a guess"),
        (log(), "5xA100:1", PRICES, "cores is unknown"),
        (log(), "1xA100:1,4xcpu:4", PRICES, "fit none"),
        (log(), NODES, PRICES[:1], "--price AMOUNT/core"),
        (log(hours=12), NODES, PRICES, "too few"),
        (log().rstrip(), NODES, PRICES, "truncated"),
        (
            log().replace("1770172800", "1770999999", 1),
            NODES,
            PRICES,
            "seems incomplete",
        ),
        (log().replace("gres/gpu", "gres/shard"), NODES, PRICES, ":shard="),
        (log().replace("gres/gpu=1,", ""), NODES, PRICES, "AccountingStorageTRES"),
    ],
    ids=range(9),
)
def test_no_estimate_without_the_input_for_it(
    tmp_path: Path, text: str, nodes: str, prices: tuple[str, ...], missing: str
) -> None:
    report = join(tmp_path, text, nodes, *prices)
    assert report.summary.startswith("No estimate")
    assert missing in " ".join(report.missing)
    assert report.metric("earnings", "pool") is None


def test_mig_jobs_of_seven_accounts_share_a_gpu_and_keep_their_names(tmp_path: Path) -> None:
    times = f"{T0}|{T0}|{T0 + 3600}"
    rows = (f"{n}|fit|lab{n}|{times}|cpu=1,gres/gpu:1g.10gb=1,node=1\n" for n in range(7))
    snapshot = imported(tmp_path, HEADER + "".join(rows), nodes="1xa100_1g.10gb:7")
    first = tasks_of(snapshot, 1, 0)[0]
    assert (first.project, first.spec.name) == ("lab0", "fit")
    report = rehearse(snapshot, Change(added_nodes={"pool": 1}), seeds=2)
    assert metric(report, "owner_wait_mean").before == 0
    assert metric(report, "device_utilisation").recorded == pytest.approx(100)
