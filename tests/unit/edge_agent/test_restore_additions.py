"""A run that succeeds without having loaded its progress must not have added to old results."""

import hashlib
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.domain.snapshot import ChangedFile
from edge_agent.run_files.checkpoints.file_times import has_access_times
from edge_agent.run_files.checkpoints.restore_use import RestoreObserver, newest_files
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from intertie.model.manifest import WORK_PREFIX
from intertie.model.spec import FileRef

STARTED_NS = 10**18
OLD = b"1\n2\n"
AGAIN = "seq 4 >> rows"
MORE = "seq 3 4 >> rows"
OLD_PART = "ds/0561ea7eedf4422d963d74c4319d7b8c-0.parquet"
NEW_PART = "ds/09de2195-ce42-41f8-b2f0-40cdf34c8364.parquet"
OLD_DIGEST = "ds/c4ca4238a0b923820dcc509a6f75849b.json"
NEW_DIGEST = "ds/c81e728d9d4c2f636f067f89cc14862c.json"


def scan(root: Path) -> dict[str, ChangedFile]:
    files = {}
    for path in filter(Path.is_file, root.rglob("*")):
        status = path.stat()
        name = WORK_PREFIX + str(path.relative_to(root))
        entry = FileRef(path=name, size=status.st_size, mtime_ns=status.st_mtime_ns)
        files[name] = ChangedFile(entry=entry, inode=status.st_ino, ctime_ns=status.st_ctime_ns)
    return files


def verdict(root: Path, restored: str, program: str) -> str:
    """Run a shell program on some restored files. The agent scans after each of its lines."""
    if not has_access_times(root):
        pytest.skip("the file system has no access times")
    entries = []
    for name in restored.split():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_bytes(OLD)
        os.utime(root / name, ns=(1, 1))
        digest = hashlib.sha256(OLD).hexdigest()
        entries.append(FileRef(path=WORK_PREFIX + name, size=len(OLD), sha256=digest))
    disk = SnapshotReader(root, places={WORK_PREFIX: ("", "")})
    with closing(RestoreObserver(disk, (), STARTED_NS, 1000, newest_files(entries))) as observer:
        for line in program.splitlines():
            subprocess.run(["sh", "-ec", line], cwd=root, check=True, capture_output=True)
            observer.check(scan(root), has_saved=False)
        additions = observer.additions(scan(root))
    if additions.is_repeated:
        return "restart"
    return "hold" if additions.reason else "succeed"


@pytest.mark.parametrize(
    ("restored", "program", "expected"),
    [
        ("rows", AGAIN, "restart"),
        ("rows", f"{AGAIN}; sleep 0.02; gzip -k rows", "restart"),
        ("data.npy model.pt rows", f"cat data.npy; echo > model.pt; {AGAIN}", "restart"),
        ("a.png rows", f"echo > a.png; echo > b.png; {AGAIN}", "restart"),
        ("tb/tfevents.1 rows", f"echo > tb/tfevents.2; {AGAIN}", "restart"),
        ("download.done rows", AGAIN, "restart"),
        ("ckpt-1767225600.pt rows", f"echo > ckpt-1767229200.pt; {AGAIN}", "restart"),
        ("data.npy last.pt rows", "cat data.npy; echo > last.pt; date >> rows", "restart"),
        ("us-state-codes.csv rows", f"cat us-state-codes.csv; {AGAIN}", "restart"),
        ("last_names.txt rows", f"cat last_names.txt; {AGAIN}", "restart"),
        (OLD_PART, f"seq 2 > {NEW_PART}", "restart"),
        (OLD_PART, f"seq 2 > {NEW_PART}; sleep 0.02; cat ds/*", "restart"),
        (OLD_DIGEST, f"seq 2 > {NEW_DIGEST}", "restart"),
        (OLD_PART, f"date > {NEW_PART}", "hold"),
        ("rows", "date >> rows", "hold"),
        ("rows.db last.pt", "cat rows.db; echo >> rows.db; echo > last.pt", "hold"),
        ("data.npy xq.csv last.pt", "cat data.npy; echo > zk.csv; echo > last.pt", "hold"),
    ],
)
def test_a_program_that_starts_again(
    tmp_path: Path, restored: str, program: str, expected: str
) -> None:
    assert verdict(tmp_path, restored, program) == expected


@pytest.mark.parametrize(
    ("restored", "program"),
    [
        ("rows", f"wc -l rows; {MORE}"),
        ("rows", f"wc -l rows\n{MORE}; sleep 0.02; cat rows"),
        ("model.pt rows", f"cat model.pt; echo > new; mv new model.pt; {MORE}"),
        ("model-1.pt rows", f"cat model-1.pt; echo > model-2.pt; rm model-1.pt; {MORE}"),
        ("last.pt best.pt rows", f"cat last.pt; echo > best.pt; {MORE}"),
        ("queue.db rows", f"cat queue.db; echo >> queue.db; {MORE}"),
        ("study.db best.pt", "cat study.db; echo >> study.db; echo > best.pt"),
        ("stage-1.done rows", MORE),
        ("train_state.json rows", f"cat train_state.json; {MORE}"),
        ("resnet_latest.pt rows", f"cat resnet_latest.pt; {MORE}"),
        ("crawl_state.json rows", f"cat crawl_state.json; {MORE}; rm crawl_state.json"),
        (OLD_PART, f"cat {OLD_PART}; seq 3 4 > {NEW_PART}"),
        (f"{OLD_PART} next", f"cat next; seq 3 4 > {NEW_PART}; echo 4 > next"),
        (f"{OLD_PART} queue.db", f"cat queue.db; echo >> queue.db; seq 3 4 > {NEW_PART}"),
        (OLD_DIGEST, f"seq 3 4 > {NEW_DIGEST}"),
        ("a.png rows", f"echo > b.png; {MORE}"),
        ("cat/score.json rows", f"mkdir dog; echo > dog/score.json; {MORE}"),
    ],
)
def test_a_program_that_resumes_succeeds(tmp_path: Path, restored: str, program: str) -> None:
    assert verdict(tmp_path, restored, program) == "succeed"


@pytest.mark.parametrize(
    ("restored", "program"),
    [
        ("rows", ": > rows\nseq 4 >> rows"),
        ("rows", "seq 5 9 > rows"),
        ("rows", "seq 4 > new; mv new rows"),
        ("train.log", "seq 4 >> train.log"),
        ("features.npy model.pt", "cat features.npy; echo > model.pt"),
    ],
)
def test_a_program_that_adds_nothing_succeeds(tmp_path: Path, restored: str, program: str) -> None:
    assert verdict(tmp_path, restored, program) == "succeed"
