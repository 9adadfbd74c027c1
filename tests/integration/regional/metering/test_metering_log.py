"""Publishing the metering log to a witness that is down, behind, ahead or reports a fork."""

import json
import shutil
from collections.abc import AsyncIterator

import pytest

from intertie.api.metering.v1.metering_service_pb2 import AddLogCheckpointResponse
from intertie.api.regional.v1 import pool_service_pb2 as pool_pb
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.records import parse_record
from intertie.model.spec import TaskSpec
from regional.app import Application
from serverlib.metering.witness import SIZE_TYPE, TEXT_TYPE
from serverlib.telemetry.metrics import ALARMS
from tests.support.fakes.agent import FakeAgent
from tests.support.regional_harness import RegionHarness, commit_loop_of, publisher_of
from tests.support.waiting import consistently, eventually


async def _finish_one(harness: RegionHarness, spec: TaskSpec, agent: FakeAgent) -> str:
    """Assign a task, end it, and wait until the federation has the outcome."""
    await harness.wait_connected()
    task: str = harness.federation.assign("eu", spec).task
    await eventually(lambda: any(t == task for t, _ in agent.runs), what="the start")
    agent.end(task)
    await eventually(
        lambda: task in harness.federation.updates and harness.federation.updates[task].outcome,
        what="the end",
    )
    return task


def _has_end(harness: RegionHarness, task: str) -> bool:
    """Return whether a task's run_end record is cosigned."""
    entries = harness.witness.mirror.get(harness.origin, [])[: harness.witness.size(harness.origin)]
    id_ = task.rpartition("/")[2]
    return any(r["kind"] == "run_end" and r["task"] == id_ for r in map(json.loads, entries))


async def _ready(harness: RegionHarness) -> tuple[Application, FakeAgent]:
    application = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    return application, agent


async def test_size_conflict_is_retried_with_a_new_proof(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    first = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, first), what="the first leaf")
    harness.witness.faults.append(
        AddLogCheckpointResponse(status=409, content_type=SIZE_TYPE, body=b"0\n")
    )
    second = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, second), what="the second leaf")
    assert not publisher_of(application).is_forked


@pytest.mark.parametrize(
    "response",
    [
        AddLogCheckpointResponse(status=409, content_type=TEXT_TYPE, body=b"no\n"),
        AddLogCheckpointResponse(status=422, content_type=TEXT_TYPE, body=b"bad proof\n"),
    ],
)
async def test_fork_stops_signing_and_raises_an_alarm(
    harness: RegionHarness, spec: TaskSpec, response: AddLogCheckpointResponse
) -> None:
    application, agent = await _ready(harness)
    harness.witness.faults.append(response)
    task = await _finish_one(harness, spec, agent)
    await eventually(lambda: publisher_of(application).is_forked, what="the alarm")
    assert application.metrics.counter(ALARMS, "log_fork")._value.get() == 1
    asked = harness.witness.checkpoint_requests
    again = await _finish_one(harness, spec, agent)
    await consistently(lambda: harness.witness.checkpoint_requests == asked, 0.3)
    assert not _has_end(harness, task)
    assert not _has_end(harness, again)


async def test_usage_stays_pending_until_the_first_handshake(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    harness.witness.is_unavailable = True
    application, agent = await _ready(harness)
    task = await _finish_one(harness, spec, agent)
    await eventually(lambda: not agent.runs, what="the agent may forget")
    pending = [row.key async for row in commit_loop_of(application).store.scan(0, "pending")]
    assert any(key.endswith("/run_end") for key in pending)
    assert [row async for row in commit_loop_of(application).store.scan(1, "leaves")] == []
    harness.witness.is_unavailable = False
    await eventually(lambda: _has_end(harness, task), what="the leaf")
    assert [row async for row in commit_loop_of(application).store.scan(0, "pending")] == []


async def test_log_grows_while_the_federation_is_unreachable(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    first = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, first), what="the first leaf")
    harness.witness.is_unavailable = True
    second = await _finish_one(harness, spec, agent)

    async def none_pending() -> bool:
        return [row async for row in commit_loop_of(application).store.scan(0, "pending")] == []

    await eventually(none_pending, what="sequenced")
    assert not _has_end(harness, second)
    harness.witness.is_unavailable = False
    await eventually(lambda: _has_end(harness, second), what="the second leaf")


async def test_unregistered_log_key_is_not_a_fork(harness: RegionHarness, spec: TaskSpec) -> None:
    application, agent = await _ready(harness)
    harness.witness.logs.clear()
    task = await _finish_one(harness, spec, agent)
    await eventually(lambda: harness.witness.checkpoint_requests > 1, what="asking again")
    assert not publisher_of(application).is_forked
    harness.register_log_key()
    await eventually(lambda: _has_end(harness, task), what="the leaf")


async def test_restored_region_recovers_its_log_from_the_mirror(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    first = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, first), what="the first leaf")
    await application.stop()
    backup = harness.path / "backup"
    shutil.copytree(harness.state, backup)
    application = await harness.start()
    second = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, second), what="the second leaf")
    await application.stop()
    before = list(harness.witness.mirror[harness.origin])
    shutil.rmtree(harness.state)
    shutil.copytree(backup, harness.state)
    application = await harness.start()
    await eventually(
        lambda: publisher_of(application).cosigned_size == len(before), what="the recovery"
    )
    pause = await harness.pool().GetRestorePause(pool_pb.GetRestorePauseRequest())
    await harness.pool().ConfirmRestore(pool_pb.ConfirmRestoreRequest(pause=pause))
    third = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, third), what="the third leaf")
    mirror = harness.witness.mirror[harness.origin]
    assert mirror[: len(before)] == before
    state = harness.witness.states[harness.origin]
    assert CompactRange().absorb(mirror[: state.size]).root() == state.root
    rids = [parse_record(entry)["rid"] for entry in mirror]
    assert len(rids) == len(set(rids))


async def test_mirror_with_different_entries_is_a_fork(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    backup = harness.path / "backup"
    await application.stop()
    shutil.copytree(harness.state, backup)
    application = await harness.start()
    task = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, task), what="the leaf")
    await application.stop()
    shutil.rmtree(harness.state)
    shutil.copytree(backup, harness.state)
    entries = harness.witness.mirror[harness.origin]
    # The region fetches only entries that its backup lacks, and the backup may have the first.
    last = harness.witness.size(harness.origin) - 1
    entries[last] = entries[last].replace(b"1", b"2", 1)
    application = await harness.start()
    await eventually(lambda: publisher_of(application).is_forked, what="the alarm")


async def test_restored_witness_gets_its_cosigned_checkpoint_back(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    first = await _finish_one(harness, spec, agent)
    await eventually(lambda: _has_end(harness, first), what="the first leaf")
    size = harness.witness.size(harness.origin)
    await application.stop()
    harness.witness.states.clear()
    harness.witness.mirror.clear()
    await harness.start()
    await eventually(
        lambda: harness.witness.size(harness.origin) == size, what="the witness remembers"
    )


async def test_idle_log_gets_heartbeat_records(harness: RegionHarness) -> None:
    harness.overrides["log.heartbeat"] = "1s"
    application, _ = await _ready(harness)

    def heartbeats() -> int:
        entries = harness.witness.mirror.get(harness.origin, [])
        return sum(json.loads(entry)["kind"] == "heartbeat" for entry in entries)

    await eventually(lambda: heartbeats() >= 2, what="two heartbeats")
    assert publisher_of(application).cosigned_size >= 1


async def test_corrupt_leaf_is_detected_before_signing(
    monkeypatch: pytest.MonkeyPatch, harness: RegionHarness, spec: TaskSpec
) -> None:
    application, agent = await _ready(harness)
    harness.witness.is_unavailable = True
    log = publisher_of(application)._log
    real = log.leaves

    async def damaged(start: int, end: int) -> AsyncIterator[list[bytes]]:
        async for piece in real(start, end):
            yield [piece[0].replace(b"vision", b"audiox"), *piece[1:]]

    monkeypatch.setattr(log, "leaves", damaged)
    harness.witness.is_unavailable = False
    task = await _finish_one(harness, spec, agent)
    await consistently(lambda: not _has_end(harness, task), 0.5)
    monkeypatch.setattr(log, "leaves", real)
    await eventually(lambda: _has_end(harness, task), what="signed from a good disk")
