"""Slow work for one run cannot hold its resources for long, or delay another project."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
import pytest

from edge_agent.adapters import dispatcher
from edge_agent.adapters.dispatcher import EffectDispatcher
from edge_agent.containment.crashes import CrashRecords
from edge_agent.domain.events import Collect, LimitUploads, StopProcess
from edge_agent.run_files.transfer.jobs import PutObjects, SourceVersion, TransferReport
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.run_files.transfer.workers import MAX_THREADS, ProjectExecutor
from edge_agent.sandbox.egress import EgressPolicy
from intertie.base.values import changed
from intertie.errors import IntertieError
from serverlib.model.agent_session import StartRun
from tests.support.edge_agent import TASK, key_of
from tests.support.fakes.region_server import start_command
from tests.support.waiting import eventually

COMMAND = start_command(TASK, ["true"])
OTHER = start_command("projects/other/tasks/" + TASK.rpartition("/")[2], ["true"])


class Node:
    """The real dispatcher. Each collection is an upload to a server that never answers."""

    def __init__(self, state: Path) -> None:
        self.uploading = 0
        self.errors: dict[str, str] = {}
        self.collector = Mock(collect=self._collect)
        sandbox = Mock(
            policy=EgressPolicy(), unavailable="", variables=lambda _: {}, run_helper=self._hang
        )
        self._transfers = Transfers(sandbox, Mock(get=AsyncMock(return_value={})), 1_000)
        self.dispatcher = EffectDispatcher(
            **{name: Mock() for name in ("session", "driver", "trees", "stager", "secrets")},
            checkpoints=Mock(),
            transfers=self._transfers,
            collector=self.collector,
            health=AsyncMock(),
            site_outage=AsyncMock(return_value=""),
            check_host=AsyncMock(return_value=""),
            disk_problem=AsyncMock(return_value=None),
            bulkhead=MagicMock(),
            crashes=CrashRecords(state / "crashes", "boot"),
            drain_links=AsyncMock(),
            post=Mock(),
        )

    def collect(self, command: StartRun) -> None:
        self.dispatcher.dispatch([Collect(key_of(command), command, 0, Mock(), Mock(), True)])

    async def _hang(self, *_: object, **__: object) -> None:
        self.uploading += 1
        await asyncio.Event().wait()

    async def _collect(self, request: Collect) -> None:
        try:
            await self._transfers.run(request.command, "checkpoint.uri", PutObjects(objects=()))
        except IntertieError as exc:
            self.errors[request.key.task] = exc.message


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(dispatcher, "FINISH_MS", 1)
    monkeypatch.setattr(dispatcher, "_FINAL_UPLOAD_FACTOR", 1_000_000)
    node = Node(tmp_path)
    yield node
    await node.dispatcher.stop()


async def test_an_upload_without_progress_ends(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatcher, "_FINAL_UPLOAD_FACTOR", 1)
    node.collect(COMMAND)
    await eventually(lambda: node.errors)
    assert "checkpoint.uri: the upload made too little progress" in node.errors[TASK]


async def test_an_upload_with_progress_outlasts_the_limit() -> None:
    async def upload(*_: object, on_line: Callable[[str], None], **__: object) -> Mock:
        on_line('{"done": 1000000000}')
        await asyncio.wait([asyncio.Future[None]()], timeout=0.05)
        on_line(msgspec.json.encode(TransferReport(result=SourceVersion())).decode())
        return Mock()

    sandbox = Mock(policy=EgressPolicy(), unavailable="", variables=lambda _: {})
    transfers = Transfers(sandbox, Mock(get=AsyncMock(return_value={})), 1_000)

    async def stop_then_upload(*args: object, on_line: Callable[[str], None], **_: object) -> Mock:
        transfers.limit(key_of(COMMAND), 1)
        return await upload(*args, on_line=on_line)

    sandbox.run_helper = stop_then_upload
    assert await transfers.run(COMMAND, "outputs.uri", PutObjects(objects=())) == SourceVersion()


async def test_waiting_for_the_previous_placement_does_not_use_up_the_limit() -> None:
    async def upload(*_: object, on_line: Callable[[str], None], **__: object) -> Mock:
        await asyncio.wait([asyncio.Future[None]()], timeout=0.01)
        on_line(msgspec.json.encode(TransferReport(result=SourceVersion())).decode())
        return Mock()

    sandbox = Mock(policy=EgressPolicy(), unavailable="", variables=lambda _: {}, run_helper=upload)
    transfers = Transfers(sandbox, Mock(get=AsyncMock(return_value={})), 1_000)
    resumed = changed(COMMAND, token=COMMAND.token.next(), pinned_token=COMMAND.token)
    transfers.limit(key_of(resumed), 0)
    transfers.release(key_of(COMMAND))
    assert await transfers.run(resumed, "checkpoint.uri", PutObjects(objects=())) == SourceVersion()


async def test_a_stop_of_the_process_limits_a_later_upload(node: Node) -> None:
    node.dispatcher.dispatch([StopProcess(key=key_of(COMMAND), n=1, reason="", notice_ms=0)])
    node.collect(COMMAND)
    await eventually(lambda: node.errors)


async def test_a_stop_limits_the_current_upload_of_only_that_run(node: Node) -> None:
    node.collect(COMMAND)
    node.collect(OTHER)
    await eventually(lambda: node.uploading == 2)
    node.dispatcher.dispatch([LimitUploads(key_of(COMMAND))])
    await eventually(lambda: node.errors)
    assert list(node.errors) == [TASK]


async def test_a_project_cannot_take_the_threads_of_another(node: Node) -> None:
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ProjectExecutor(MAX_THREADS))
    release, done = threading.Event(), list[str]()

    async def collect(request: Collect) -> None:
        if request.key.task == TASK:
            jobs = [loop.run_in_executor(None, release.wait) for _ in range(MAX_THREADS)]
            await asyncio.gather(*jobs)
        else:
            await asyncio.to_thread(done.append, request.key.task)

    node.collector.collect = collect
    try:
        node.collect(COMMAND)
        node.collect(OTHER)
        await eventually(lambda: done)
    finally:
        release.set()
