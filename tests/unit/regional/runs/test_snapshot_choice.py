"""The ranks of a run resume from their newest complete save, and newer files are kept."""

from typing import Any

import pytest

from intertie.model.agent_session import CheckpointOffer, StartRun
from intertie.model.evidence import Evidence
from intertie.model.manifest import EMPTY_MANIFEST
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.task import OutputTree, SaveState
from regional.domain.runs.run import RegionRun
from tests.support.regional import Region, present, sent

FULL = "f" * 64
NODES = ("n1", "n2")


class Job:
    def __init__(self, region: Region, nodes: int = 2) -> None:
        self.region = region
        self.step = 0
        region.connect_federation()
        for node in NODES:
            region.attach(node)
        resources = Resources(cpu=3_000, memory=1 << 30, disk=1 << 30)
        gang = Gang(nodes=nodes) if nodes > 1 else None
        spec = TaskSpec(run=RunSpec(command=("train",)), resources=resources, gang=gang)
        self.task, out = region.assign(spec)
        self.start(out)

    def start(self, out: list[object]) -> None:
        self.starts = {n: start for n in NODES for start in sent(out, StartRun, node=n)}
        for node, start in self.starts.items():
            self.region.report_running(node, start)

    def offer(self, rank_0: dict[str, Any] | None = None, **all_ranks: Any) -> RegionRun:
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


@pytest.mark.parametrize(
    ("rank_0", "is_torn"),
    [
        ({"state": SaveState.INCOMPLETE}, True),
        ({"valid_from_ms": 4_800, "valid_until_ms": 4_900}, True),
        ({"valid_from_ms": 4_000}, True),
        ({"valid_from_ms": 4_500}, False),
        ({"valid_from_ms": 4_000, "save_period_ms": 0}, False),
        ({"valid_from_ms": 1_000, "save_period_ms": 5_000}, False),
    ],
)
def test_one_unfinished_rank_keeps_all_at_the_last_save(
    region: Region, rank_0: dict[str, Any], is_torn: bool
) -> None:
    job = Job(region)
    before = job.offer()
    run = job.offer(rank_0, final=True, valid_from_ms=5_000, save_period_ms=1_000)
    assert (run.checkpoint == before.checkpoint) == is_torn
    assert (run.passed_over is not None) == is_torn
    assert (run.placement.checkpointed_ms == before.placement.checkpointed_ms) == is_torn


def test_an_unfinished_first_save_is_used_as_doubtful(region: Region) -> None:
    run = Job(region).offer({"state": SaveState.INCOMPLETE})
    assert present(run.checkpoint).is_doubtful
    assert run.passed_over is None


def test_files_that_are_left_out_are_kept_until_the_save_is_complete(region: Region) -> None:
    job = Job(region)
    unfinished = {"full_manifest": FULL, "full_size": 15}
    run = job.offer(unfinished, manifest=EMPTY_MANIFEST)
    assert (run.checkpoint, present(run.passed_over).manifest) == (None, FULL)
    run = job.offer(unfinished)
    assert (present(run.checkpoint).size, present(run.passed_over).size) == (20, 25)
    assert job.offer().passed_over is None


@pytest.mark.parametrize("logs_only", [False, True])
def test_doubtful_snapshots_keep_the_last_complete_one(region: Region, logs_only: bool) -> None:
    job = Job(region)
    complete = present(job.offer().checkpoint).snapshots[0]
    for _ in range(3):
        ref = present(job.offer({"state": SaveState.DOUBTFUL}, logs_only=logs_only).checkpoint)
        assert (ref.step, ref.previous) == (job.step, complete)


def test_outputs_alone_are_no_checkpoint(region: Region) -> None:
    job = Job(region)
    assert job.offer(outputs_only=True).checkpoint is None
    assert job.offer({"outputs_only": True}).checkpoint is not None


def test_a_restart_in_the_region_names_what_it_drops(region: Region) -> None:
    job = Job(region, nodes=1)
    job.offer()
    job.offer(state=SaveState.INCOMPLETE, final=True)
    files = (
        OutputTree(sha256=FULL, size=1),
        OutputTree(sha256=FULL, size=1, is_saved=True),
    )
    lost = {Evidence.LOST: "the supervisor has restarted"}
    job.start(
        region.report_ended(*job.starts.popitem(), exit_code=None, evidence=lost, outputs=files)
    )
    assert present(job.offer().passed_over).step == 2
    region.report_ended(*job.starts.popitem())
    assert region.run(job.task).message.endswith("not kept: 1B of outputs")
