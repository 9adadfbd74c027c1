"""Outputs and exit codes of the examples, run as plain programs."""

import csv
import json
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support.examples import CopyExample

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"
NAMES = sorted(path.parent.name for path in EXAMPLES.glob("*/task.yaml"))
MAX_FILE_BYTES = 50_000


@pytest.mark.parametrize("name", NAMES)
def test_example_is_named_after_directory_and_documented(name: str) -> None:
    spec = yaml.safe_load((EXAMPLES / name / "task.yaml").read_text())
    assert spec["name"] == name
    assert f"examples/{name}/task.yaml" in (EXAMPLES / name / "README.md").read_text()
    assert f"[{name}]({name})" in (EXAMPLES / "README.md").read_text()


@pytest.mark.parametrize("name", NAMES)
def test_example_has_no_large_files(name: str) -> None:
    listing = subprocess.run(
        ["git", "ls-files", name], cwd=EXAMPLES, capture_output=True, text=True, check=True
    )
    files = [EXAMPLES / line for line in listing.stdout.splitlines()]
    assert files
    assert all(path.stat().st_size < MAX_FILE_BYTES for path in files)


@pytest.mark.parametrize("name", NAMES)
def test_numpy_example_uses_one_thread(name: str) -> None:
    sources = (EXAMPLES / name).rglob("*.py")
    if any("import numpy" in path.read_text() for path in sources):
        env = yaml.safe_load((EXAMPLES / name / "task.yaml").read_text())["run"]["env"]
        assert env["OMP_NUM_THREADS"] == env["OPENBLAS_NUM_THREADS"] == "1"


@pytest.mark.heavy
def test_inference_shards_cover_every_image_once(copy_example: CopyExample) -> None:
    images: list[int] = []
    for index in range(4):
        task = copy_example("digits-inference", f"shard{index}")
        result = task.run("classify.py", "--limit", "202", index=index)
        assert result.returncode == 0, result.stderr
        with (task.outputs / "predictions.csv").open(newline="") as file:
            rows = list(csv.DictReader(file))
        images += [int(row["image"]) for row in rows]
        metrics = json.loads((task.outputs / "metrics.json").read_text())
        correct = sum(row["predicted"] == row["label"] for row in rows)
        assert metrics == {"shard": index, "images": len(rows), "accuracy": correct / len(rows)}
        assert metrics["accuracy"] > 0.9
    assert sorted(images) == list(range(202))


def test_inference_rejects_out_of_range_shard(copy_example: CopyExample) -> None:
    result = copy_example("digits-inference", "beyond").run(index=4)
    assert result.returncode == 2
    assert "array index 4 is not below --shards 4" in result.stderr


def test_solver_converges_with_second_order(copy_example: CopyExample) -> None:
    pytest.importorskip("numpy", reason="the extra `examples` is not installed")
    task = copy_example("numerical", "coarse")
    done = task.run("poisson.py", "--grids", "16", "32", "48")
    assert done.returncode == 0, done.stderr
    result = json.loads((task.outputs / "result.json").read_text())
    assert result["converged"]
    assert all(1.9 < order < 2.1 for order in result["observed_orders"])
    assert all(grid["residual"] <= 1e-7 for grid in result["grids"])


def test_solver_fails_on_wrong_order(copy_example: CopyExample) -> None:
    pytest.importorskip("numpy", reason="the extra `examples` is not installed")
    task = copy_example("numerical", "too-coarse")
    result = task.run("poisson.py", "--grids", "2", "3")
    assert result.returncode == 1
    assert not json.loads((task.outputs / "result.json").read_text())["converged"]


def test_build_produces_artefact_and_report(copy_example: CopyExample) -> None:
    task = copy_example("ci-build", "build")
    result = task.run(extra={"LONGEST": "4"})
    assert result.returncode == 0, result.stderr
    report = json.loads((task.outputs / "report.json").read_text())
    assert report == {"left": "kitten", "right": "sitting", "distance": 3}
    built = subprocess.run(
        [sys.executable, str(task.outputs / "edits.pyz"), "flaw", "lawn"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert json.loads(built.stdout)["distance"] == 2


def test_build_fails_when_its_tests_fail(copy_example: CopyExample) -> None:
    task = copy_example("ci-build", "broken")
    source = task.work / "project" / "edits" / "distance.py"
    source.write_text(source.read_text().replace("+ (a != b)", "+ 1", 1))
    result = task.run(extra={"LONGEST": "3"})
    assert result.returncode == 2
    assert "FAILED (failures=" in result.stderr
    assert not (task.outputs / "report.json").exists()


def test_user_error_exits_1_with_traceback(copy_example: CopyExample) -> None:
    task = copy_example("user-error", "misspelt")
    result = task.run("report.py", "--seconds", "0.1", "--column", "temprature")
    assert result.returncode == 1
    assert result.stderr.rstrip().endswith("KeyError: 'temprature'")
    assert not list(task.outputs.iterdir())


def test_user_error_succeeds_with_correct_column(copy_example: CopyExample) -> None:
    task = copy_example("user-error", "corrected")
    result = task.run("report.py", "--seconds", "0.1", "--column", "temperature")
    assert result.returncode == 0, result.stderr
    low, high = json.loads((task.outputs / "report.json").read_text())["mean_90_percent"]
    assert 10 < low < high < 12


def test_memory_hog_fails_at_limit(tmp_path: Path) -> None:
    hog = [sys.executable, str(EXAMPLES / "memory-hog" / "hog.py"), "--step", "32", "--pause", "0"]
    # A `preexec_fn` would run the fork handlers of gRPC, which can abort the child.
    result = subprocess.run(
        ["prlimit", f"--as={256 << 20}", *hog],
        capture_output=True,
        text=True,
        cwd=tmp_path,
        timeout=60,
        check=False,
    )
    assert result.returncode == 1
    assert "MemoryError" in result.stderr
    held = [int(line.split()[1]) for line in result.stdout.splitlines()]
    assert held == list(range(32, held[-1] + 1, 32))
    assert held[-1] < 256


def test_memory_hog_stops_at_ceiling_without_limit(copy_example: CopyExample) -> None:
    result = copy_example("memory-hog", "unlimited").run(
        "hog.py", "--ceiling", "24", "--pause", "0"
    )
    assert result.returncode == 3
    assert "no memory limit stopped this task" in result.stderr


def test_no_op_succeeds_without_output(copy_example: CopyExample) -> None:
    result = copy_example("no-op", "nothing").run()
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
