"""The node's copy of the last save is bounded, and does not depend on the files after it."""

import os
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from edge_agent.domain.events import TakeSnapshot
from edge_agent.domain.file_history import ObservedFile
from edge_agent.domain.snapshot import RunEnding, SnapshotMarks, SnapshotPolicy
from edge_agent.run_files.directories import RunDirectories
from edge_agent.run_files.observer import DirectoryScan
from edge_agent.run_files.results import WorkDirectory
from edge_agent.staging.checkpoints import Snapshotter
from edge_agent.staging.last_save import LastSave
from edge_agent.staging.snapshot_cut import SnapshotCut
from edge_agent.staging.snapshot_upload import SnapshotUploader
from intertie.base.clock import SystemClock
from intertie.model.spec import FileRef
from intertie.model.task import SaveState
from intertie.tree.reader import TreeReader
from tests.support.edge_agent import TASK, key_of
from tests.support.fakes.region_server import start_command
from tests.support.waiting import eventually

DISK = 1 << 20
COMMAND = start_command(TASK, ["true"], disk=DISK, checkpoint_settle_ms=20)
REQUEST = TakeSnapshot(key_of(COMMAND), 0, 0, COMMAND, "")


async def after_two_saves(directories: RunDirectories, size: int) -> Snapshotter:
    """Return the snapshotter of a run that has overwritten its file `model`, and stored nothing."""
    for path in (directories.checkpoint, directories.out):
        Path(path).mkdir(parents=True)
    work = WorkDirectory(directories=directories, tree=TreeReader(Path(directories.work)))
    uploader = SnapshotUploader(COMMAND, AsyncMock(), Mock(), Mock())
    frozen = Mock(return_value=nullcontext(lambda: True))
    snapshotter = Snapshotter(REQUEST, work, uploader, SystemClock(), MagicMock(), frozen, Mock())

    def is_idle() -> bool:
        poll, (model,), _ = snapshotter._look()
        return poll.marks.is_settled and poll.saves.at_ms > model.changed_ms + 50

    for _ in range(2):
        Path(directories.checkpoint, "model").write_bytes(os.urandom(size))
        await eventually(is_idle)
    await snapshotter._keep_last_save(snapshotter._look()[0])
    return snapshotter


async def test_the_copy_is_offered_if_the_last_files_cannot_be_stored(tmp_path: Path) -> None:
    directories = RunDirectories(str(tmp_path / "run"))
    with closing(await after_two_saves(directories, DISK // 2)) as snapshotter:
        Path(directories.checkpoint, "model").write_bytes(b"")
        Path(directories.out, "large").write_bytes(bytes(2 * DISK))
        killed = RunEnding(at_ms=SystemClock().now().utc_ms + 1, code=None, signal=9)
        saved, warnings = await snapshotter.upload_final(REQUEST, killed)
    assert "the last changes were not saved" in warnings[0]
    assert saved is not None
    assert (saved.state, saved.size) == (SaveState.COMPLETE, DISK // 2)


async def test_the_copy_is_no_larger_than_the_disk_of_the_run(tmp_path: Path) -> None:
    directories = RunDirectories(str(tmp_path / "run"))
    with closing(await after_two_saves(directories, 2 * DISK)) as snapshotter:
        assert snapshotter._last_save._copy is None


@pytest.mark.parametrize(
    ("next_ms", "unfinished", "is_used"),
    [(5_000, {"2/index"}, True), (5_000, {"1/index", "2/index"}, False), (1_100, set(), False)],
    ids=["before-the-next-save", "within-a-save", "during-the-kill"],
)
def test_a_copy_whose_files_are_all_still_there(
    next_ms: int, unfinished: set[str], is_used: bool
) -> None:
    saved = ObservedFile(entry=FileRef(path="1/index", size=9), changed_ms=1_000, seen_ms=1_200)
    new = ObservedFile(entry=FileRef(path="2/index", size=1), changed_ms=next_ms)
    outputs = DirectoryScan(at_ms=0)
    copy = SnapshotCut(Mock(), DirectoryScan(at_ms=1_050, files=[saved]), outputs, SnapshotMarks())
    marks = SnapshotMarks(state=SaveState.INCOMPLETE, unfinished=frozenset(unfinished))
    final = SnapshotCut(Mock(), DirectoryScan(at_ms=6_000, files=[saved, new]), outputs, marks)
    last_save = LastSave(DISK)
    last_save.replace(copy, Mock())
    killed = RunEnding(at_ms=next_ms + 1, code=None, signal=9)
    chosen = last_save.instead_of(final, killed, SnapshotPolicy(settle_ms=20), stored_ms=0)
    assert (chosen is copy) == is_used
