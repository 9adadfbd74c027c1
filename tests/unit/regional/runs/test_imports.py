"""A run gets no node until its checkpoint has arrived from another region."""

import pytest

from intertie.formats.run_status import format_amount
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, RunSpec, TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointOrigin, CheckpointRef
from intertie.model.token import Epoch, Token
from regional.domain.effects import ImportCheckpoint
from regional.domain.events import ImportEnded, ImportProgressed
from regional.domain.runs.run import key_of
from serverlib.model.agent_session import AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Tick
from tests.support.regional import TIMING, Region, new_region, present, sent, task_name
from tests.unit.regional.runs import test_overhead as overhead
from tests.unit.regional.test_checkpoint_rates import save

MIB = 1 << 20
TASK, EPOCH = task_name(1), Epoch(1, 2)
KEY = key_of(TASK, EPOCH)
REF = CheckpointRef(step=7, manifest="ab" * 32, size=1, token=Token(Epoch(1, 1), 1), committed_ms=1)


def assigned(nodes: int = 1, *, in_s3: bool = False) -> tuple[Region, list[object]]:
    region = new_region()
    region.connect_federation()
    region.attach("n1")
    region.attach("n2")
    spec = TaskSpec(run=RunSpec(command=("true",)), gang=Gang(nodes=nodes) if nodes > 1 else None)
    origin = CheckpointOrigin(task=TASK, run=1, region="west", in_s3=in_s3)
    _, out = region.assign(spec, TASK, epoch=EPOCH, checkpoint=REF, checkpoint_origin=origin)
    return region, out


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_run_is_placed_only_after_the_import_even_if_the_region_restarts(nodes: int) -> None:
    region, out = assigned(nodes)
    assert not sent(out, StartRun)
    region.restart()
    region.advance_ms(1)
    out = region.connect_federation() + region.attach("n1") + region.attach("n2")
    out += region.handle(Tick())
    assert [each.run.key for each in out if isinstance(each, ImportCheckpoint)] == [KEY]
    assert not sent(out, StartRun)

    progress = ImportProgressed(
        key=KEY, done_bytes=30 * MIB, total_bytes=240 * MIB, bytes_per_s=MIB
    )
    update = sent(region.handle(progress), RunUpdate)[-1]
    assert present(update.wait).detail.endswith("from west")
    amount = format_amount(present(update.progress))
    assert amount == "30.0MiB of 240.0MiB (12%), 1.0MiB/s, 3m30s left"
    out = region.handle(ImportEnded(key=KEY, snapshot=REF.snapshots[0]))
    assert [start.checkpoint for start in sent(out, StartRun)] == [REF] * nodes


def test_only_time_without_progress_ends_an_import() -> None:
    region, _ = assigned()
    for done in range(1, 5):
        region.advance_ms(TIMING.import_stall_ms - 1_000)
        region.handle(ImportProgressed(key=KEY, done_bytes=done, total_bytes=9))
    assert region.run(TASK).state is RunState.QUEUED
    region.handle(ImportProgressed(key=KEY, done_bytes=4, problem="west is unreachable"))
    region.advance_ms(TIMING.import_stall_ms + 10_000)
    region.renew()
    run = region.run(TASK)
    assert (run.result.outcome, run.run_ms) == (Outcome.EVICTED, 0)
    assert run.result.failure_class is FailureClass.CHECKPOINT
    assert run.message.endswith("no progress for 5m: west is unreachable")


def test_a_node_that_cannot_restore_returns_the_run_without_blame() -> None:
    region, out = assigned(2, in_s3=True)
    starts = {node: sent(out, StartRun, node)[0] for node in ("n1", "n2")}
    region.report_ended(
        "n2", starts["n2"], exit_code=None, evidence={Evidence.CHECKPOINT: "damaged"}
    )
    out = region.report_ended("n1", starts["n1"], exit_code=None, evidence={Evidence.STOPPED: "1"})
    update = sent(out, RunUpdate)[-1]
    assert (update.outcome, update.failure_class) == (Outcome.EVICTED, FailureClass.CHECKPOINT)
    assert (update.checkpoint, update.failures, update.excluded) == (REF, (), ())


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("arrives", [True, False])
def test_the_restore_overlaps_the_end_of_a_fast_import(nodes: int, arrives: bool) -> None:
    region, _ = assigned(nodes)

    def progress(mib_per_s: int) -> list[object]:
        event = ImportProgressed(key=KEY, total_bytes=125_000 * MIB, bytes_per_s=mib_per_s * MIB)
        return region.handle(event)

    assert not sent(progress(999), StartRun)
    assert len(sent(progress(1001), StartRun)) == nodes
    outage = ImportProgressed(key=KEY, problem="west is unreachable")
    assert sent(region.handle(outage), RunUpdate)[-1].message.endswith(": west is unreachable")
    assert not sent(region.handle(outage), RunUpdate)
    snapshot = REF.snapshots[0] if arrives else None
    out = region.handle(ImportEnded(key=KEY, snapshot=snapshot, problem="it is gone"))
    assert len(sent(out, StopRun)) == (0 if arrives else nodes)
    assert region.run(TASK).imported == snapshot
    assert not (arrives and region.run(TASK).message)


def test_a_long_restore_overlaps_for_as_long_as_the_nodes_are_measured_to_need() -> None:
    region, _ = assigned()
    save(
        region,
        TaskSpec(run=RunSpec(command=("true",))),
        task_name(99),
        upload_bytes_per_s=100 * MIB,
    )

    def progress(done_mib: int) -> list[object]:
        event = ImportProgressed(
            key=KEY, done_bytes=done_mib * MIB, total_bytes=100_000 * MIB, bytes_per_s=50 * MIB
        )
        return region.handle(event)

    assert not sent(progress(49_000), StartRun)
    assert sent(progress(50_000), StartRun)


def test_a_restore_is_billed_only_after_its_import() -> None:
    region, _ = assigned(1)
    out = region.handle(ImportProgressed(key=KEY, total_bytes=900 * MIB, bytes_per_s=900 * MIB))
    (start,) = sent(out, StartRun)
    node = region.run(TASK).node
    progress = StagingProgress(ProgressStep.DOWNLOADING, "checkpoint")
    update = AgentRunUpdate(task=TASK, token=start.token, state=RunState.STAGING, progress=progress)
    region.from_node(node, update)
    overhead.wait(region, 250, [node])
    assert not region.records("usage")
    region.handle(ImportEnded(key=KEY, snapshot=REF.snapshots[0]))
    overhead.wait(region, 80, [node])
    assert region.records("usage")
