"""Download and compare the results of `undisturbed.py`."""

import shutil
from fnmatch import fnmatch
from pathlib import Path

import pyarrow.parquet

from bench.undisturbed_programs import Workload
from tests.differential.same_result.results import FileRows, read_files
from tests.support.cluster import RealCluster

_MAX_LISTED = 3


def download(cluster: RealCluster, workload: Workload, task: str, target: Path) -> FileRows:
    """Return what a user can get of a task's result. A failed download gives no files."""
    cluster.cli("task", "outputs", task, "--download", target)
    checkpoint = target / "_checkpoint"
    if "outputs" not in workload.fields and not checkpoint.exists():
        # Release 0.7.0 has the checkpoint directory only here, beside the other directories.
        cluster.cli("task", "checkpoint", task, "--download", checkpoint)
        for other in ("outputs", "work"):
            shutil.rmtree(checkpoint / other, ignore_errors=True)
    files = _with_datasets(read_files(target), target)
    return {
        name: rows
        for name, rows in files.items()
        if not any(fnmatch(name, pattern) for pattern in workload.ignored)
    }


def _with_datasets(files: FileRows, root: Path) -> FileRows:
    """Replace the Parquet files of each directory, whose names are random, with their rows."""
    merged: FileRows = {}
    for name, rows in files.items():
        if name.endswith(".parquet"):
            dataset = merged.setdefault(str(Path(name).with_name("*.parquet")), [])
            dataset += map(str, pyarrow.parquet.ParquetFile(root / name).read().to_pylist())
            dataset.sort()
        else:
            merged[name] = rows
    return merged


def result_error(workload: Workload, result: FileRows, reference: FileRows) -> str:
    """Return how a result differs from the known one and from `reference`, or "" if it does not."""
    rows = result.get(workload.main_file)
    if rows is None:
        return f"{workload.main_file} is missing"
    if workload.content and rows != list(workload.content):
        return _difference(workload.main_file, rows, list(workload.content))
    differences = [
        _difference(name, result.get(name), reference.get(name))
        for name in sorted(result.keys() | reference.keys())
        if result.get(name) != reference.get(name)
    ]
    omitted = len(differences) - _MAX_LISTED
    return "; ".join(differences[:_MAX_LISTED]) + (f"; and {omitted} more" if omitted > 0 else "")


def _difference(name: str, rows: list[str] | None, expected: list[str] | None) -> str:
    if rows is None:
        return f"{name} is missing"
    if expected is None:
        return f"{name} is extra"
    if len(rows) != len(expected):
        return f"{name} has {len(rows)} rows of {len(expected)}"
    got, wanted = next(pair for pair in zip(rows, expected, strict=True) if pair[0] != pair[1])
    return f"{name} has {got[:60]!r} for {wanted[:60]!r}"
