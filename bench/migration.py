"""Migrate an SQLite store of 0.6 with 10,000 and 100,000 tasks to this version.

It is the worst case: every task has the locations of 0.5 and is missing from the catalog, so the
migration rewrites each row and adds one. The baseline copies the same store with SQLite's backup.
Each runs in a new process.
"""

import json
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from bench.datasets import ROOT
from bench.harness import Figure, report
from intertie.model.names import SHARDS
from serverlib.store.sql.migrations import MIGRATIONS
from serverlib.store.sql.sqlite import SqliteDatabase

TASKS = (10_000, 100_000)
RELEASED_ROWS = ROOT / "tests/data/stores-0.6.1/rows.json"
MEASURE = """
import sqlite3, sys, time
from pathlib import Path
from serverlib.store.sql.sqlite import SqliteDatabase

path = Path(sys.argv[1])
started_s = time.perf_counter()
{work}
elapsed_s = time.perf_counter() - started_s
status = Path("/proc/self/status").read_text()
print(elapsed_s, status.partition("VmHWM:")[2].split()[0])
"""
MIGRATE = "SqliteDatabase(path).migrate()"
COPY = "sqlite3.connect(path).backup(sqlite3.connect(path.with_name('copy')))"


def old_task() -> bytes:
    """Return a row of about the size of a real task, with one run."""
    full = json.loads(RELEASED_ROWS.read_text())["rows"]["intertie.model.Task"]
    run = {name: value for name, value in full["runs"][0].items() if isinstance(value, int | str)}
    task = {name: value for name, value in full.items() if isinstance(value, int | str)}
    spec = {"run": {"command": ["python", "train.py", *["--option=value"] * 20]}}
    return json.dumps({**task, "spec": spec, "runs": [{**run, "holders": ["west"]}]}).encode()


def create_store(path: Path, tasks: int) -> None:
    """Write a store of version 5."""
    database = SqliteDatabase(path)
    database.create()
    database.migrate(MIGRATIONS.up_to(MIGRATIONS.oldest))
    body = old_task()
    with closing(sqlite3.connect(path)) as store, store:
        store.executemany("INSERT INTO shards VALUES (?, 1, 0)", ((n,) for n in range(SHARDS)))
        put = "INSERT INTO rows VALUES (?, ?, ?, '', '', ?)"
        store.execute(put, (0, "region", "west", b'{"id":"west"}'))
        store.executemany(put, ((n % SHARDS, "done", f"{n:020}", body) for n in range(tasks)))


def measure(work: str, path: Path) -> tuple[float, float]:
    """Return the seconds of the work, and the peak memory of its process in MiB."""
    command = [sys.executable, "-c", MEASURE.format(work=work), str(path)]
    elapsed_s, peak_kib = subprocess.check_output(command, text=True).split()[-2:]
    return float(elapsed_s), int(peak_kib) / 1024


def main() -> None:
    """Print the figures."""
    out = report("migration", __doc__ or "")
    for tasks in TASKS:
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "store.sqlite")
            create_store(path, tasks)
            size = f"a store of {path.stat().st_size >> 20} MiB"
            copy_s, _ = measure(COPY, path)
            elapsed_s, peak_mib = measure(MIGRATE, path)
        out.add(Figure(f"time_{tasks}", elapsed_s, "s", size))
        out.add(Figure(f"time_vs_copy_{tasks}", elapsed_s / copy_s, "x", f"{copy_s:.2f} s"))
        out.add(Figure(f"peak_memory_{tasks}", peak_mib, "MiB"))


if __name__ == "__main__":
    main()
