"""A region lends to another federation with the same names, and leaves it, on real processes."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from devcluster.layout import PROJECT, REGION
from intertie.base.values import changed
from intertie.model.partners import PartnerState
from intertie.model.spec import CheckpointSpec, DataItem, Gang, Placement, Tolerance
from intertie.model.states import RegionState, TaskState
from intertie.model.task import Task
from serverlib.store.backup.archive import RESTORED
from tests.support.canaries import files_that_keep
from tests.support.cluster import User, connect, last_run
from tests.support.inside import PIPELINE, submitter
from tests.support.partners import (
    AT_HOME,
    BORROWED,
    LENT_REGION,
    PARTNER,
    TwoLabs,
    admin_of,
    two_labs,
)
from tests.support.waiting import eventually

RESUMABLE = """
cd "$INTERTIE_CHECKPOINT_DIR"
echo "resumed from $(cat state)."
trap 'echo -n x >> state; exit 1' TERM
[ "$(cat state)" = "$1" ] && exit 0
sleep 600 & wait
"""
"""Appends an x to its state whenever it is stopped. It ends once the state is its argument."""
JOB = f"""
name: uploaded
placement: {{prefer: [{LENT_REGION}], spill_after: 10m}}
resources: {{cpu: 0.1, memory: 64MiB, disk: 64MiB}}
run: {{command: [sh, job.sh], workdir: code, secrets: [TOKEN]}}
"""


@pytest.fixture
def labs() -> Iterator[TwoLabs]:
    with two_labs() as started:
        yield started


async def output(user: User, task: Task, region: str = LENT_REGION) -> str:
    ended = await user.wait(task, 120)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    assert last_run(ended).region == region
    return (await user.logs(task)).decode()


async def resumable(user: User, last_state: str, first: str) -> Task:
    spec = user.spec(
        RESUMABLE,
        last_state,
        checkpoint=CheckpointSpec(interval=600_000, write_time=5_000),
        placement=Placement(prefer=(first,), spill_after=600_000),
    )
    task = await user.create(changed(spec, tolerance=Tolerance(interruptible=True)))
    await user.wait_for_log(task, b"resumed from .")
    assert (await user.wait_running(task)).region == first
    return task


async def borrow_files_and_secrets(labs: TwoLabs, user: User, path: Path) -> Task:
    (path / "code").mkdir()
    (path / "code/job.sh").write_text("echo guest-canary ${#TOKEN} $INTERTIE_TASK\n")
    (path / "job.yaml").write_text(JOB)
    await user.client.set_secret("TOKEN", "x" * 11)
    done = await asyncio.to_thread(labs.borrower.cli, "submit", path / "job.yaml")
    assert done.returncode == 0, done.stderr
    task = await user.client.find_task("uploaded")
    assert await output(user, task) == f"guest-canary 11 {task.name}\n"
    return task


async def borrow_for_a_pipeline(user: User) -> None:
    """The outputs go from the borrower to the lender, within the lender, and back."""
    script = 'cat "$INTERTIE_DATA_IN"/$1 | tee "$INTERTIE_OUTPUT_DIR/out"'

    async def step(upstream: Task, files: str, placement: Placement, array: int = 0) -> Task:
        data = (DataItem(name="in", uri=f"task:{upstream.id}"),)
        return await user.submit(script, files, data=data, placement=placement, array=array)

    first = await user.submit('echo a > "$INTERTIE_OUTPUT_DIR/out"', placement=AT_HOME)
    sweep = await step(first, "out", BORROWED, array=2)
    merged = await step(sweep, "*/out", BORROWED)
    assert await output(user, await step(merged, "out", AT_HOME), REGION) == "a\na\n"
    with patch("intertie.sdk.calls.outputs.read_result", side_effect=AssertionError("alone")):
        listed = [each.path async for each in user.client.list_outputs(str(sweep.name))]
    assert listed == ["0/out", "1/out"]


async def borrow_for_a_gang(user: User) -> Task:
    script = "echo $INTERTIE_NODE_RANK"
    gang = await user.submit(script, large=True, gang=Gang(nodes=2), placement=BORROWED)
    assert await output(user, gang) == "0\n"
    assert await user.logs(gang, rank=1) == b"1\n"
    return gang


@pytest.mark.timeout(400)
async def test_a_lab_lends_to_a_partner_and_leaves(labs: TwoLabs, tmp_path: Path) -> None:
    token = await labs.invite()
    for _ in range(2):
        added = json.loads(
            await labs.operate("pool", "partner", "add", PARTNER, token, "-o", "json")
        )
        assert (added["region"], added["connected"]) == (LENT_REGION, True)
    async with connect(labs.lender) as owner, connect(labs.borrower) as user, labs.pool() as pool:
        await owner.client.set_secret("TOKEN", "the lender's own")
        uploaded = await borrow_files_and_secrets(labs, user, tmp_path)
        await borrow_for_a_pipeline(user)
        gang = await borrow_for_a_gang(user)
        own = await owner.submit("echo ready; sleep 600")
        own_run = await owner.wait_running(own)

        # A checkpoint moves to the lender, and comes home when the lender leaves.
        moving = await resumable(user, "xx", first=REGION)
        async with admin_of(labs.borrower) as admin:
            await admin.create_drain(REGION, "a test", immediate=True)
            await user.wait_for_log(moving, b"resumed from x.")
            await admin.uncordon(REGION, "a test")
        assert (await user.wait_running(moving)).region == LENT_REGION
        chunks = [each async for each in user.client.exec(str(moving.name), ["echo", "inside"])]
        assert b"".join(each.stdout for each in chunks) == b"inside\n"
        assert {run.task async for run in pool.list_runs(live_only=True)} == {
            str(own.name),
            f"projects/{PROJECT}.{PARTNER}/tasks/{moving.id}",
        }
        assert [task.id async for task in owner.client.list_tasks()] == [own.id]

        assert "REMOVED" in await labs.operate("pool", "partner", "remove", PARTNER)
        assert await output(user, moving, REGION) == "resumed from xx.\n"
        assert await user.logs(gang, rank=1) == b"1\n"
        assert await user.logs(uploaded) == f"guest-canary 11 {uploaded.name}\n".encode()
        assert (await user.client.get_region(LENT_REGION)).state is RegionState.LEFT
        assert await pool.list_partners() == []
        assert not list(labs.partners_directory.iterdir())
        assert not files_that_keep(labs.lender.layout.process("region"), "guest-canary")
        assert [run.task async for run in pool.list_runs()] == [str(own.name)]
        assert (await owner.wait_running(own)).token == own_run.token

        assert "already used" in await labs.operate(
            "pool", "partner", "add", PARTNER, await labs.invite(), code=7
        )
        again = await labs.lend("west-2")
        assert (again.state, again.stored_bytes) == (PartnerState.ACTIVE, 0)
        task = await user.submit("echo again", placement=Placement(only=("west-2",)))
        assert await output(user, task, "west-2") == "again\n"


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_a_lab_is_restored_beside_a_dead_partner_and_discards_it(labs: TwoLabs) -> None:
    await labs.lend()
    async with connect(labs.borrower) as user:
        parent = await user.create(submitter(user, PIPELINE, placement=BORROWED))
        assert "sum: code-0 code-1" in await output(user, parent)
        guest = await resumable(user, "never", first=LENT_REGION)
        user.names.clear()
    labs.borrower.freeze("federation")
    await asyncio.to_thread(labs.lender.processes.stop, "region")
    (labs.lender.layout.process("region") / RESTORED).touch()
    await asyncio.to_thread(labs.lender.heal)
    async with connect(labs.lender) as owner, labs.pool() as pool:
        await pool.confirm_restore(await pool.get_restore_pause())
        assert await output(owner, await owner.submit("echo own"), REGION) == "own\n"
        remove = ("pool", "partner", "remove", PARTNER)
        assert f"{' '.join(remove)} --discard" in await labs.operate(*remove, code=7)
        await eventually(lambda: not owner.processes(guest), what="the guest has stopped")

        await asyncio.to_thread(labs.lender.crash, "region")
        await asyncio.to_thread(labs.lender.heal)
        (partner,) = await pool.list_partners()
        assert partner.state is PartnerState.LEAVING
        assert partner.stored_bytes
        assert "Add --yes" in await labs.operate(*remove, "--discard", code=2)
        assert "cannot be billed" in await labs.operate(*remove, "--discard", "--yes")
        assert await pool.list_partners() == []
        assert {each.project for each in (await pool.get_storage()).totals} == {PROJECT}
