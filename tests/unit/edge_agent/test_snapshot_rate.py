"""A run's `resources.disk` bounds its snapshots, however short its checkpoint interval is."""

import asyncio
from contextlib import nullcontext
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from edge_agent.domain.events import (
    RunKey,
    SavedCheckpoint,
    SnapshotTaken,
    TakeSnapshot,
)
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.checkpoints import upload
from edge_agent.run_files.checkpoints.disk import TaskDisk
from edge_agent.run_files.checkpoints.restore_observers import RestoreObservers
from edge_agent.run_files.checkpoints.snapshotter import Snapshotter
from edge_agent.run_files.contents.results import WorkDirectory
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.tree import packer
from intertie.tree.reader import TreeReader
from serverlib.model.agent_session import OUT_OF_STEP, CheckpointOffer, CheckpointVerdict
from serverlib.runtime.effects import Tick
from tests.support.edge_agent import TASK, CoreHarness, key_of
from tests.support.fakes.region_server import start_command
from tests.support.waiting import eventually

SNAPSHOTTER = "edge_agent.run_files.checkpoints.snapshotter"
DISK = 1 << 30


@pytest.mark.parametrize(("size", "expected"), [(DISK, 7), (DISK // 100, 20)])
def test_only_large_snapshots_are_delayed(agent: CoreHarness, size: int, expected: int) -> None:
    command = agent.start(checkpoint_interval_ms=100, disk=DISK)
    agent.connect_supervisor(agent.process(command, running=True))
    task, token = command.task, command.token

    def is_requested_after(seconds: float) -> bool:
        agent.clock.advance(seconds)
        return any(isinstance(effect, TakeSnapshot) for effect in agent.handle(Tick()))

    for step in range(1, 21):
        saved = SavedCheckpoint(step=step, manifest=f"{step:064x}", size=size, written_ns=0)
        agent.handle(SnapshotTaken(key=RunKey(task, token), saved=saved))
        agent.receive(CheckpointVerdict(task=task, token=token, step=step, committed=True))
        if not is_requested_after(0.2):
            assert is_requested_after(600)
            break
    assert step == expected


def test_a_snapshot_that_was_out_of_step_is_repeated_at_once(agent: CoreHarness) -> None:
    command = agent.start(checkpoint_interval_ms=600_000, nodes=2)
    agent.connect_supervisor(agent.process(command, running=True))
    first = SavedCheckpoint(step=1, manifest="ab" * 32, size=1, written_ns=0)
    agent.handle(SnapshotTaken(key=key_of(command), saved=first))
    verdict = CheckpointVerdict(task=command.task, token=command.token, step=1, committed=False)
    agent.receive(changed(verdict, reason=OUT_OF_STEP))
    agent.clock.advance(2)
    assert any(isinstance(effect, TakeSnapshot) for effect in agent.handle(Tick()))
    agent.handle(SnapshotTaken(key=key_of(command), saved=changed(first, step=2, logs_only=True)))
    offer = [each for each in agent.sent if isinstance(each, CheckpointOffer)][-1]
    # The region has not committed the first one.
    assert (offer.step, offer.logs_only) == (2, False)


def snapshotter_of(request: TakeSnapshot, directories: RunDirectories) -> Snapshotter:
    """Return one whose uploads all fail."""
    work = WorkDirectory(directories=directories, tree=TreeReader(Path(directories.work)))
    blobs = AsyncMock(
        upload=Mock(side_effect=OSError), upload_small_trees=Mock(side_effect=OSError)
    )
    uploader = upload.SnapshotUploader(request.command, blobs, Mock(), Mock())
    frozen = Mock(return_value=nullcontext(lambda: True))
    return Snapshotter(
        request,
        TaskDisk(request.command, work),
        uploader,
        SystemClock(),
        MagicMock(),
        frozen,
        Mock(),
        Mock(),
        AsyncMock(),
        RestoreObservers(),
    )


async def test_useless_hashing_is_followed_by_a_rest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directories, content = RunDirectories(str(tmp_path)), b"state"
    for path in (directories.checkpoint, f"{directories.root}/logs"):
        Path(path).mkdir()
    state = Path(directories.checkpoint, "state")
    state.write_bytes(content)
    Path(directories.out).mkdir()
    rests_s: list[float] = []

    async def sleep(seconds: float) -> None:
        rests_s.append(seconds)
        await asyncio.sleep(0)

    monkeypatch.setattr(f"{SNAPSHOTTER}.asyncio", Mock(wraps=asyncio, sleep=sleep))
    monkeypatch.setattr(packer, "time", Mock(thread_time=count(step=3.5).__next__))
    command = start_command(TASK, ["true"], cpu=500, checkpoint_settle_ms=1)
    request = TakeSnapshot(key_of(command), 0, 1, command, "")
    snapshotter = snapshotter_of(request, directories)
    uploading = asyncio.create_task(snapshotter.upload_next(request))
    try:
        await eventually(
            lambda: any(140 <= each < 150 for each in rests_s)
        )  # 7 s are a tenth of half a core for 140 s.
    finally:
        snapshotter.close()
        await cancel_and_wait(uploading)


async def test_a_directory_with_too_many_files_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reasons: list[str] = []
    monkeypatch.setattr("edge_agent.run_files.checkpoints.disk.MAX_SNAPSHOT_FILES", 2)
    monkeypatch.setattr(f"{SNAPSHOTTER}.POLL_S", 0.001)
    monkeypatch.setattr(f"{SNAPSHOTTER}.report_blocked", reasons.append)
    directories = RunDirectories(str(tmp_path))
    for name in "abc":
        Path(directories.checkpoint, name).mkdir(parents=True)
    command = start_command(TASK, ["true"])
    request = TakeSnapshot(key_of(command), 0, 0, command, "")
    snapshotter = snapshotter_of(request, directories)
    uploading = asyncio.create_task(snapshotter.upload_next(request))
    try:
        await eventually(lambda: "there are more than 2 files" in "".join(reasons))
    finally:
        snapshotter.close()
        await cancel_and_wait(uploading)
