"""A lender gets its machine and its disk back, and a partner learns nothing of its operator."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.admin import ADMIN
from devcluster.layout import PROJECT, REGION
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Placement
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, connect, last_run
from tests.support.partners import BORROWED, LENT_REGION, PARTNER, TwoLabs, two_labs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(400)]

STORE_MIB = 100
ONLY_LENT = Placement(only=(LENT_REGION,))
SAVER = """
cd "$INTERTIE_CHECKPOINT_DIR"
echo "resumed with $(cat * | wc -c)."
[ "$INTERTIE_RUN" = 1 ] || exit 0
trap 'head -c "$1"M /dev/urandom > model; exit 1' TERM
echo small > step; echo ready; sleep 600 & wait
"""
FAILS_ONCE = """
cd "$INTERTIE_CHECKPOINT_DIR"
[ -e model ] && sha256sum < model && exit 0
head -c "$1"M /dev/urandom > model; sha256sum < model; exit 1
"""
RESULT = 'cd "$INTERTIE_OUTPUT_DIR"; head -c "$1"M /dev/urandom > model; sha256sum < model'


@pytest.fixture
def labs() -> Iterator[TwoLabs]:
    clusters: list[RealCluster] = []

    def limit_the_lender(cluster: RealCluster) -> None:
        if not clusters:
            cluster.change("region", "retention", max_bytes=f"{STORE_MIB}MiB")
        clusters.append(cluster)

    with two_labs(limit_the_lender) as started:
        yield started


async def lend(labs: TwoLabs, path: Path) -> None:
    """Each lab's project is at home in its own region, and the notice is short."""
    await labs.lend()
    (path / "policy.yaml").write_text("notice: 5s\n")
    for cluster in (labs.lender, labs.borrower):
        for command in (
            ("pool", "lend", path / "policy.yaml", "--add-home", PROJECT, "--reason", "home"),
            ("--context", ADMIN, "project", "update", PROJECT, "--home", REGION),
        ):
            done = cluster.cli(*command)
            assert done.returncode == 0, done.stderr


async def submit(user: User, script: str, size_mib: int, **fields: Any) -> Task:
    spec = user.spec(script, str(size_mib), **fields)
    return await user.create(changed(spec, resources=changed(spec.resources, disk=512 << 20)))


async def saver(user: User, size_mib: int) -> Task:
    checkpoint = CheckpointSpec(interval=600_000)
    placement = changed(BORROWED, spill_after=5_000)
    task = await submit(user, SAVER, size_mib, placement=placement, checkpoint=checkpoint)
    await user.wait_for_log(task, b"ready")
    assert (await user.wait_running(task)).region == LENT_REGION
    return task


def has_files_of(cluster: RealCluster, task: Task) -> bool:
    return any(task.id in name for _, names, _ in os.walk(cluster.layout.root) for name in names)


@pytest.mark.parametrize(("size_mib", "is_stored"), [(50, True), (120, False)])
async def test_a_guest_leaves_whether_or_not_its_save_fits(
    labs: TwoLabs, tmp_path: Path, size_mib: int, is_stored: bool
) -> None:
    await lend(labs, tmp_path)
    async with connect(labs.borrower) as user:
        guest = await saver(user, size_mib)
        reason = ("--reason", "secret-plan")
        await labs.operate("pool", "reservation", "create", "m", "--nodes", "*", "--yes", *reason)
        ended = await user.wait_until(guest, lambda t: t.is_final, "its end", 90)
        assert (ended.state, last_run(ended).region) == (TaskState.SUCCEEDED, REGION)
        assert (f"with {(size_mib << 20) + 6}." in (await user.logs(guest)).decode()) is is_stored
        assert ("were not stored in time" in ended.runs[0].message) is not is_stored
        await eventually(lambda: not has_files_of(labs.lender, guest), what="the files are gone")

        waiting = await user.submit("true", placement=ONLY_LENT)
        await user.wait_until(waiting, lambda t: "in maintenance" in repr(t), "its reason")
        seen = repr(ended.runs[0]) + repr(await user.client.get_task(str(waiting.name)))
        async with labs.pool() as pool:
            private = ["secret-plan", *[node.id async for node in pool.list_nodes()]]
        assert [word for word in private if word in seen] == []


async def test_discarding_a_partner_ends_a_save_that_cannot_be_stored(
    labs: TwoLabs, tmp_path: Path
) -> None:
    await lend(labs, tmp_path)
    async with connect(labs.borrower) as user:
        guest = await saver(user, 120)
        remove = ("pool", "partner", "remove", PARTNER, "--discard", "--yes")
        assert "REMOVED" in await labs.operate(*remove)
        ended = await user.wait_until(guest, lambda t: t.is_final, "its end", 90)
        assert (ended.state, last_run(ended).region) == (TaskState.SUCCEEDED, REGION)
        assert ended.runs[0].outcome is Outcome.RECLAIMED
        await eventually(lambda: not has_files_of(labs.lender, guest), what="the files are gone")


@pytest.mark.parametrize("placement", [BORROWED, ONLY_LENT])
async def test_a_partners_results_are_handed_back_for_the_owners(
    labs: TwoLabs, tmp_path: Path, placement: Placement
) -> None:
    await lend(labs, tmp_path)
    async with connect(labs.lender) as owner, connect(labs.borrower) as user, labs.pool() as pool:
        guest = await user.wait(await submit(user, RESULT, 36, placement=placement))
        assert (guest.state, last_run(guest).region) == (TaskState.SUCCEEDED, LENT_REGION)
        printed = await user.logs(guest)
        if placement is ONLY_LENT:
            assert "no other region may store it" in repr(guest.items)
        own = await owner.wait_until(
            await submit(owner, RESULT, 69), lambda t: t.is_final, "its end", 60
        )
        assert own.state is TaskState.SUCCEEDED
        assert (await pool.list_partners())[0].stored_bytes < 1 << 20
        assert await user.logs(guest) == printed
        done = labs.borrower.cli("task", "outputs", guest.id, "--download", tmp_path / "out")
        assert done.returncode == 0, done.stderr
        assert (tmp_path / "out/model").stat().st_size == 36 << 20


async def test_a_failed_task_resumes_from_a_checkpoint_that_was_handed_back(
    labs: TwoLabs, tmp_path: Path
) -> None:
    await lend(labs, tmp_path)
    async with connect(labs.lender) as owner, connect(labs.borrower) as user, labs.pool() as pool:
        saving = {"checkpoint": CheckpointSpec(interval=600_000), "placement": ONLY_LENT}
        guest = await user.wait(await submit(user, FAILS_ONCE, 34, **saving))
        assert guest.state is TaskState.FAILED
        digest = (await user.logs(guest)).split()[0]
        own = await owner.wait_until(
            await submit(owner, RESULT, 69), lambda t: t.is_final, "its end", 60
        )
        assert own.state is TaskState.SUCCEEDED
        assert (await pool.list_partners())[0].stored_bytes < 1 << 20

        assert labs.lender.cli("task", "delete", own.id, "--yes").returncode == 0
        owner.names.clear()
        assert labs.borrower.cli("task", "retry", guest.id).returncode == 0
        ended = await user.wait_until(guest, lambda t: t.is_final, "its retry", 90)
        assert ended.state is TaskState.SUCCEEDED
        assert (await user.logs(ended)).split()[-2] == digest
