"""Restricted work outlives the only region that has stored it, on real processes."""

import asyncio
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.spec import Kind, Residency, ServiceSpec
from intertie.model.states import TaskState
from tests.e2e.test_copies import ABROAD, EAST, LATER, WEST, cli, destroy, federation
from tests.e2e.test_workspaces import Lab
from tests.support.canaries import files_with, wait_until_gone
from tests.support.waiting import eventually

IN_GERMANY = Residency(within=("DE",))
SMALL = "residency: {within: [DE]}\nresources: {cpu: 0.1, memory: 64MiB, disk: 64MiB}\n"
FAIL_ONCE = """if [ ! -e $INTERTIE_CHECKPOINT_DIR/state ]; then
  echo saved > $INTERTIE_CHECKPOINT_DIR/state; exit 1
fi
echo $(cat $INTERTIE_CHECKPOINT_DIR/state) ${#STORED} ${#SUBMITTED} # confidential-file
"""


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_restricted_work_outlives_its_only_region(tmp_path: Path) -> None:
    (tmp_path / "code").mkdir()
    (tmp_path / "code/job.sh").write_text(FAIL_ONCE)
    job = tmp_path / "job.yaml"
    job.write_text(SMALL + "run: {command: [sh, job.sh], workdir: code, secrets: [STORED]}")
    async with federation(EAST, WEST + LATER, ABROAD) as (cluster, user):
        client = user.client
        script = "echo a log; echo weights > $INTERTIE_OUTPUT_DIR/model # confidential-command"
        done = await user.wait(await user.submit(script, residency=IN_GERMANY))
        sweep = await user.wait(await user.submit(script, residency=IN_GERMANY, array=2))
        created = await client.create_tasks([user.spec("exit 7", residency=IN_GERMANY)] * 2)
        twins = [await client.wait(each.task) for each in created]
        left = await user.wait(await user.submit("echo x > left; exit 1", residency=IN_GERMANY))
        await client.set_secret("STORED", "x" * 11, within=["DE"])
        submit = ("submit", job, "--name=job", "--secret=SUBMITTED")
        result = await asyncio.to_thread(cluster.cli, *submit, env={"SUBMITTED": "y" * 12})
        assert result.returncode == 0, result.stderr
        failed = await user.wait(await client.find_task("job"))
        assert failed.state is TaskState.FAILED
        lab = Lab(client)
        await lab.create(residency=IN_GERMANY)
        await lab.run("echo notes > notes")
        await lab.stop()
        serve = user.spec("exec /usr/bin/python3 -m http.server $PORT", move=True, name="api")
        service = await user.create(
            changed(serve, kind=Kind.SERVICE, service=ServiceSpec(), residency=IN_GERMANY)
        )
        await client.wait_for_service("api", service.id)

        await asyncio.to_thread(cluster.join_region, "west")
        await asyncio.to_thread(cluster.approve_region, "west", "a test")
        await asyncio.to_thread(cluster.join_region, "west")
        await asyncio.to_thread(cluster.start_region, "west")
        await cli(cluster, "region", "drain", "east", "--leave", "--reason", "end of the lease")
        await asyncio.to_thread(destroy, cluster, "east")

        for index, name in enumerate((done.id, f"{sweep.id}[1]")):
            await cli(cluster, "task", "outputs", name, "--download", tmp_path / str(index))
            assert (tmp_path / f"{index}/model").read_text() == "weights\n"
            assert "confidential-command" in await cli(cluster, "task", "show", name, "-o", "json")
            assert "a log" in await cli(cluster, "task", "logs", name)
        await cli(cluster, "task", "checkpoint", left.id, "--download", tmp_path / "disk")
        assert [path.read_text() for path in tmp_path.glob("disk/**/left")] == ["x\n"]
        await client.wait_for_service("api", service.id)
        await client.delete_service("api")
        read = "cat $INTERTIE_CHECKPOINT_DIR/state"
        resumed = await user.submit(read, residency=IN_GERMANY, resume_from=failed.id)
        assert await user.logs(await user.wait(resumed)) == b"saved\n"
        await client.retry_task(str(failed.name))
        assert (await user.wait(failed)).state is TaskState.SUCCEEDED
        assert await user.logs(failed) == b"saved 11 12\n"
        await user.wait(await client.retry_task(str(twins[0].name)))
        await client.delete_tasks([str(twins[0].name)])  # The other still needs their payload.
        assert (await user.wait(await client.retry_task(str(twins[1].name)))).exit_code == 7
        await lab.start()
        assert await lab.run("cat notes") == b"notes\n"

        west, abroad = cluster.layout.process("west"), cluster.layout.process("abroad")
        assert not files_with(abroad, "confidential-")
        assert not list(abroad.rglob("secrets/demo/*"))
        # The resumed task has the disk of the failed one, and so its uploaded file.
        await cli(cluster, "task", "delete", done.id, sweep.id, failed.id, resumed.id)
        await client.delete_secret("STORED")
        await eventually(lambda: not list(west.rglob("secrets/demo/*")), what="no ciphertext")
        await asyncio.to_thread(wait_until_gone, west, "confidential-")
