"""The ranks of a run resume from their newest complete save, and newer files are kept."""

from typing import Any

import pytest

from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import OutputTree
from regional.domain.events import CreateNative
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import CheckpointOffer, StartRun
from serverlib.model.evidence import Evidence
from tests.support.regional import Region, present, sent

FULL = "f" * 64
NODES = ("n1", "n2")


class Job:
    def __init__(self, region: Region, nodes: int = 2, *, is_native: bool = False) -> None:
        self.region = region
        self.step = 0
        region.connect_federation()
        for node in NODES:
            region.attach(node)
        resources = Resources(cpu=3_000, memory=1 << 30, disk=1 << 30)
        gang = Gang(nodes=nodes) if nodes > 1 else None
        spec = TaskSpec(run=RunSpec(command=("train",)), resources=resources, gang=gang)
        if is_native:
            self.task = "projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff"
            request = CreateNative(
                correlation_id=1,
                task=self.task,
                spec=spec,
                principal="op",
                request_id="n",
                request_digest="d",
            )
            out = region.handle(request)
        else:
            self.task, out = region.assign(spec)
        self.start(out)

    def start(self, out: list[object]) -> None:
        self.starts = {n: start for n in NODES for start in sent(out, StartRun, node=n)}
        for node, start in self.starts.items():
            self.region.report_running(node, start)

    def end(self, **fields: Any) -> None:
        """End all ranks, and start their next placements."""
        out = []
        for node, start in self.starts.items():
            out += self.region.report_ended(node, start, **fields)
        self.start(out)

    def offer(self, rank_0: dict[str, Any] | None = None, **all_ranks: Any) -> RegionRank:
        self.step += 1
        for node, start in self.starts.items():
            fields = {"manifest": f"{self.step:064x}", "size": 10, **all_ranks}
            if rank_0 and not start.rank:
                fields |= rank_0
            offer = CheckpointOffer(
                task=self.task,
                token=start.token,
                step=self.step,
                written_boot_ms=self.step,
                **fields,
            )
            self.region.from_node(node, offer)
        return self.region.run(self.task)


@pytest.mark.parametrize("is_torn", [False, True])
def test_one_torn_rank_keeps_all_at_the_last_snapshot(region: Region, is_torn: bool) -> None:
    job = Job(region)
    before = job.offer()
    run = job.offer({"is_torn": is_torn}, final=True)
    assert (run.checkpoint == before.checkpoint) == is_torn
    assert (run.last_disk is not None) == is_torn
    assert (run.placement.checkpointed_ms == before.placement.checkpointed_ms) == is_torn


@pytest.mark.parametrize("has_shared_save", [False, True])
def test_own_saves_may_differ_beside_a_shared_one(region: Region, has_shared_save: bool) -> None:
    rank_0 = {"own_saves_checksum": 1, "has_shared_save": has_shared_save}
    run = Job(region).offer(rank_0, own_saves_checksum=2)
    assert present(run.checkpoint).has_uneven_saves != has_shared_save


def test_the_result_of_a_gang_has_the_warnings_of_all_ranks(region: Region) -> None:
    job = Job(region)
    out = []
    for node, start in job.starts.items():
        evidence = {Evidence.OUTPUT_WARNING: f"warning-{start.rank}"}
        out += region.report_ended(node, start, exit_code=0, evidence=evidence)
    message = sent(out, RunUpdate)[-1].message
    assert "warning-0" in message
    assert "warning-1" in message


def test_torn_checkpoints_keep_the_last_whole_snapshot(region: Region) -> None:
    job = Job(region)
    job.offer()
    whole = present(job.offer().checkpoint).snapshots[0]
    for _ in range(3):
        ref = present(job.offer({"has_cut_save": True}).checkpoint)
        assert (ref.step, ref.is_torn, ref.previous) == (job.step, True, whole)
    assert not present(job.offer({"is_on_trial": True}).checkpoint).is_torn


def test_snapshots_without_a_save_keep_the_previous_one(region: Region) -> None:
    job = Job(region)
    job.offer()
    previous = present(job.offer().checkpoint).previous
    assert present(job.offer(logs_only=True).checkpoint).previous == previous


def test_outputs_alone_are_no_checkpoint(region: Region) -> None:
    job = Job(region)
    assert job.offer(starts_clean=True).checkpoint is None
    assert job.offer({"starts_clean": True}).checkpoint is not None


def test_a_restart_in_the_region_keeps_the_last_disk_and_no_outputs(region: Region) -> None:
    job = Job(region, nodes=1)
    job.offer()
    job.offer(is_torn=True, final=True)
    files = (OutputTree(sha256=FULL, size=1, is_saved=True),)
    lost = {Evidence.LOST: "the supervisor has restarted"}
    job.start(
        region.report_ended(*job.starts.popitem(), exit_code=None, evidence=lost, outputs=files)
    )
    assert present(region.run(job.task).last_disk).step == 2
    region.report_ended(*job.starts.popitem())
    assert region.run(job.task).result.outputs == ()


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("is_far", [False, True])
def test_a_native_task_goes_back_once_and_not_far(region: Region, nodes: int, is_far: bool) -> None:
    job = Job(region, nodes, is_native=True)
    going_back_ms = 3_600_000 if is_far else 1
    job.offer()
    job.offer(has_cut_save=True, going_back_ms=going_back_ms)
    job.end(exit_code=None, evidence={Evidence.LOST: "the supervisor has restarted"})
    assert [present(start.checkpoint).step for start in job.starts.values()] == [2] * nodes
    job.offer(is_on_trial=True, going_back_ms=going_back_ms, final=True)
    job.end(exit_code=1, resumed_step=2)
    if not is_far:
        assert [present(start.checkpoint).step for start in job.starts.values()] == [1] * nodes
        job.end(exit_code=1, resumed_step=1)
        assert "went back" in region.run(job.task).message
    assert region.run(job.task).result.outcome is Outcome.FAILED
