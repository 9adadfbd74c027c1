"""A real agent with a real region, running native tasks."""

import asyncio
import json
import os
import shutil
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.api.regional.v1.pool_service_pb2_grpc import PoolServiceStub
from intertie.base.clock import SystemClock, SystemIds
from intertie.cli.app import app
from intertie.errors import Exit, Reason
from intertie.model.spec import OutputSpec, Resources, RunSpec, TaskSpec
from intertie.sdk.contexts import Context, Contexts, RegionAccess
from intertie.wire.tasks import spec_to_pb
from regional.app import Application as Region
from regional.config import Config as RegionConfig
from regional.metering.store import LogStore
from serverlib.blobs.references import StorageClass
from serverlib.blobs.store import BlobStore
from serverlib.config import load
from serverlib.model.federation_session import ByteChunk, ReadBytes
from serverlib.rpc.channels import monitored_channels
from serverlib.telemetry.registry import Metrics
from tests.support.edge_agent_harness import Agent, Site
from tests.support.stored_trees import read_tree
from tests.support.waiting import eventually

SMALL = Resources(cpu=100, memory=64 << 20, disk=32 << 20)


class Pool:
    """A region without a federation, and its operator's client."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.port = 0
        self.region: Region | None = None
        self.identity = site.pki.directory("eu:scheduler")
        self.channels = monitored_channels(
            site.pki.identity("eu:operator/o1"), SystemClock(), Metrics()
        )

    async def up(self) -> None:
        settings = {
            "region": "eu",
            "jurisdiction": "DE/DE-HE/fra1",
            "trust_domain": self.site.pki.trust_domain,
            "state_dir": str(self.site.root / "region"),
            "identity_dir": str(self.identity),
            "listen": f"127.0.0.1:{self.port}",
            "timing.agent_lease": "6s",
            "timing.heartbeat": "500ms",
            "timing.kill": "2s",
            "timing.notice": "500ms",
            "timing.unknown_after": "2s",
        }
        flags = [f"{key}={value}" for key, value in settings.items()]
        self.region = Region(load(RegionConfig, flags=flags, environment={}))
        await self.region.start()
        self.port = self.region.port

    async def down(self) -> None:
        if self.region is not None:
            await self.region.stop()
            self.region = None

    @property
    def stub(self) -> PoolServiceStub:
        name = self.site.pki.spiffe_id("eu:scheduler").dns_name
        return self.channels.stub(f"127.0.0.1:{self.port}", name, PoolServiceStub)

    async def cli(self, *arguments: str) -> Result:
        """Run the CLI as the region's operator, in a thread because it has its own event loop."""
        operator = str(self.site.pki.directory("eu:operator/o1", path=self.site.root / "operator"))
        access = RegionAccess(id="eu", endpoint=f"127.0.0.1:{self.port}", identity=operator)
        context = Context(
            name="test",
            endpoint="127.0.0.1:1",
            identity=operator,
            trust_domain=self.site.pki.trust_domain,
            region=access,
        )
        config = self.site.root / "config.toml"
        Contexts(config, "test", {"test": context}).save()
        environment = {"INTERTIE_CONFIG": str(config)}
        command = [*arguments, "-o", "json"]
        return await asyncio.to_thread(CliRunner().invoke, app, command, env=environment)

    async def ok(self, *arguments: str) -> Any:
        """Run a CLI command that must succeed, and return its JSON output."""
        done = await self.cli(*arguments)
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    async def submit(self, script: str, outputs: tuple[str, ...] = ()) -> str:
        spec = TaskSpec(
            run=RunSpec(command=(script,), shell=True),
            resources=SMALL,
            outputs=tuple(OutputSpec(path=path) for path in outputs),
        )
        request = pb.CreateNativeTaskRequest(spec=spec_to_pb(spec), request_id=SystemIds().uuid7())
        return str((await self.stub.CreateNativeTask(request)).task)

    async def read(self, task: str, offset: int) -> ByteChunk:
        """Read a chunk of stdout the way the federation does."""
        assert self.region is not None
        assert self.region.data is not None
        request = ReadBytes(
            id=0,
            task=task,
            run=1,
            rank=0,
            stream="stdout",
            offset=offset,
            limit=65_536,
            wait_ms=0,
        )
        answer = await self.region.data.reader.read(request)
        assert isinstance(answer, ByteChunk)
        return answer

    async def run(self, task: str) -> Any:
        page = await self.stub.ListRuns(pb.ListRunsRequest(page_size=100))
        return next((run for run in page.runs if run.task == task), None)

    async def state(self, task: str, state: str) -> Any:
        async def reached() -> Any:
            run = await self.run(task)
            name = run and type(run).DESCRIPTOR.fields_by_name["state"].enum_type
            return run if run and name.values_by_number[run.state].name.endswith(state) else None

        return await eventually(reached, every_s=0.05, what=f"{task} is {state}")

    async def records(self, task: str, kind: str) -> list[dict[str, Any]]:
        """Return a task's records of one kind from the region's metering log."""
        assert self.region is not None
        assert self.region._store is not None
        log = LogStore(self.region._store, dict, "", "eu")
        state = await log.load()
        values = []
        async for batch in log.leaves(0, state.size):
            values += [json.loads(leaf) for leaf in batch]
        id_ = task.rpartition("/")[2]
        return [leaf for leaf in values if leaf["kind"] == kind and leaf.get("task") == id_]

    async def ended(self, task: str) -> dict[str, Any]:
        """Wait for the run's `run_end` record in the metering log."""

        async def recorded() -> dict[str, Any] | None:
            ends = await self.records(task, "run_end")
            return ends[0] if ends else None

        await self.state(task, "ENDED")
        end = await eventually(recorded, every_s=0.1, what=f"the end of {task} is recorded")
        assert end is not None
        return dict(end)

    async def held_ms(self, task: str) -> int:
        """Return the total metered time of a run."""
        usage = await self.records(task, "usage")
        return sum(leaf["boot_ms"] for leaf in usage if leaf["meter"] == "mem.held_mib_ms")


@pytest.fixture
async def pool(site: Site) -> AsyncIterator[Pool]:
    pool = Pool(site)
    await pool.up()
    yield pool
    await pool.channels.close()
    await pool.down()


@pytest.fixture
async def node(site: Site, pool: Pool) -> Agent:
    """An agent that is connected to the region."""
    agent = site.agent(scheduler=f"127.0.0.1:{pool.port}")
    await agent.up()
    await agent.session.is_up.wait()
    return agent


async def test_task_runs_with_complete_usage_records(pool: Pool, node: Agent) -> None:
    task = await pool.submit('sleep 0.3; echo 42 > "$INTERTIE_OUTPUT_DIR/answer"', ("answer",))
    end = await pool.ended(task)
    assert (end["outcome"], end["complete"]) == ("SUCCEEDED", True)
    assert await pool.held_ms(task) == end["boot_ms"] >= 300
    (output,) = (await pool.run(task)).outputs
    assert pool.region is not None
    assert output.size_bytes == len("42\n")


async def test_truncated_log_is_readable_during_and_after_run(site: Site, pool: Pool) -> None:
    agent = site.agent(scheduler=f"127.0.0.1:{pool.port}", task__log_bytes="64 KiB")
    await agent.up()
    lines = 40_000
    wait = "until [ -e go ]; do sleep 0.05; done"
    task = await pool.submit(f"seq -w {lines}; {wait}")
    whole = b"".join(b"%05d\n" % (n + 1) for n in range(lines))
    await pool.state(task, "RUNNING")

    async def printed() -> bool:
        return (await pool.read(task, -6)).data == b"40000\n"

    await eventually(printed, what="the last line")
    for state in ("live", "ended"):
        first, last = await pool.read(task, 0), await pool.read(task, -600)
        assert (first.offset, first.data) == (0, whole[: len(first.data)]), state
        assert (last.offset, last.data) == (len(whole) - 600, whole[-600:]), state
        after = await pool.read(task, first.next_offset)
        while after.data and after.offset == first.next_offset:  # Some was sent in time.
            first = after
            after = await pool.read(task, first.next_offset)
        assert after.offset > first.next_offset, "the middle was dropped"
        assert after.data == whole[after.offset :][: len(after.data)], state
        assert last.final, f"a read that does not wait ends with the {state} log"
        if state == "live":
            (next(agent.state.rglob("work")) / "go").touch()
            await pool.state(task, "ENDED")


async def test_restarted_region_keeps_runs_and_usage(pool: Pool, node: Agent) -> None:
    long = await pool.submit("sleep 4; exit 3")
    short = await pool.submit("sleep 1")
    await pool.state(long, "RUNNING")
    await pool.down()
    await eventually(lambda: not node.session.is_up.is_set())
    await pool.up()
    for task, code in ((short, 0), (long, 3)):
        end = await pool.ended(task)
        assert end["complete"]
        assert await pool.held_ms(task) == end["boot_ms"] >= 1_000
        assert (await pool.run(task)).exit_code == code


@pytest.mark.parametrize("ends", ["meanwhile", "later"])
async def test_agent_with_lost_journal_reports_run_without_restarting_it(
    pool: Pool, node: Agent, tmp_path: Path, ends: str
) -> None:
    script = 'echo begun; while [ ! -e go ]; do sleep 0.05; done; echo 4 > "$INTERTIE_OUTPUT_DIR/a"'
    task = await pool.submit(script, ("a",))
    token = (await pool.state(task, "RUNNING")).token
    go = next((node.state / "runs").iterdir()) / "work" / "go"
    await pool.down()
    if ends == "meanwhile":
        go.touch()
        await eventually(lambda: node.live.runs.all()[0].end, what="the task is over")
    await node.down()
    shutil.rmtree(node.state / "journal")
    await pool.up()
    await node.up()
    if ends == "later":
        await eventually(lambda: node.live.runs.all(), what="the run is known again")
        go.touch()
    end = await pool.ended(task)
    assert (end["outcome"], end["complete"]) == ("SUCCEEDED", True)
    run = await pool.run(task)
    assert run.token == token, "it was started once"
    assert len(run.outputs) == 1
    assert await pool.held_ms(task) == end["boot_ms"] > 0


async def test_node_with_excessive_kill_time_does_not_connect(site: Site, pool: Pool) -> None:
    slow = site.agent("n2", scheduler=f"127.0.0.1:{pool.port}", timing__kill="3s")
    await slow.up()
    error = await slow.session_error()
    assert (error.reason, slow.session.is_up.is_set()) == (Reason.CONFIG_INVALID, False)
    assert "timing.kill" in error.message


async def test_evicted_task_is_stopped_and_recorded(pool: Pool, node: Agent) -> None:
    task = await pool.submit("sleep 100")
    await pool.state(task, "RUNNING")
    request = pb.EvictRunRequest(task=task, reason="space", request_id=SystemIds().uuid7())
    await pool.stub.EvictRun(request)
    end = await pool.ended(task)
    assert (end["outcome"], end["complete"]) == ("EVICTED", True)


@pytest.mark.heavy
async def test_many_short_tasks_are_all_metered(pool: Pool, node: Agent) -> None:
    tasks = [await pool.submit("true") for _ in range(60)]
    for task in tasks:
        end = await pool.ended(task)
        assert (end["outcome"], end["complete"]) == ("SUCCEEDED", True)


async def test_supervisor_crash_ends_run_with_complete_usage(pool: Pool, node: Agent) -> None:
    task = await pool.submit("sleep 2")
    await pool.state(task, "RUNNING")
    os.kill(node.supervisor(), signal.SIGKILL)
    end = await pool.ended(task)
    assert end["complete"]
    assert end["outcome"] in ("SUCCEEDED", "LOST")


# --- the operator's command line ------------------------------------------------------------------


NATIVE_RESOURCES = "resources: {cpu: 0.1, memory: 64MiB, disk: 32MiB}"
NATIVE = """
name: native
run:
  command: [sh, main.sh]
  workdir: code
resources: {cpu: 0.1, memory: 64MiB, disk: 32MiB}
outputs: [{path: answer}]
"""


async def test_operator_submits_native_task_with_workdir(
    pool: Pool, node: Agent, tmp_path: Path
) -> None:
    directory = tmp_path / "code"
    directory.mkdir()
    (directory / "main.sh").write_text(". ./words; printf %s $ANSWER > $INTERTIE_OUTPUT_DIR/answer")
    (directory / "words").write_text("ANSWER=42")
    file = tmp_path / "task.yaml"
    file.write_text(NATIVE)
    created = await pool.ok("pool", "submit-native", str(file))
    end = await pool.ended(created["task"])
    assert end["outcome"] == "SUCCEEDED", await pool.run(created["task"])
    (output,) = (await pool.run(created["task"])).outputs
    blobs = BlobStore(str(pool.site.root / "region" / "blobs")).of("eu")
    (content,) = (await read_tree(blobs.get, output.sha256)).values()
    assert content == b"42"


@pytest.mark.parametrize(
    ("script", "flags", "code", "outcome"),
    [
        ("sleep 0.2", (), Exit.OK, "SUCCEEDED"),
        ("exit 3", (), Exit.TASK_FAILED, "FAILED"),
        ("exit 3", ("--propagate-exit-code",), 3, "FAILED"),
    ],
)
async def test_operator_waits_for_native_task(
    pool: Pool,
    node: Agent,
    tmp_path: Path,
    script: str,
    flags: tuple[str, ...],
    code: int,
    outcome: str,
) -> None:
    file = tmp_path / "task.yaml"
    file.write_text(f"run: {{command: '{script}', shell: true}}\n{NATIVE_RESOURCES}")
    done = await pool.cli("pool", "submit-native", str(file), "--wait", *flags)
    assert done.exit_code == code, done.output
    printed = json.loads(done.stdout)
    assert printed["outcome"] == f"OUTCOME_{outcome}"
    assert f"submitted {printed['task']}" in done.stderr
    assert f"{printed['task'].rpartition('/')[2]}: {outcome}" in done.stderr


async def test_wait_timeout_leaves_task_running(pool: Pool, node: Agent, tmp_path: Path) -> None:
    file = tmp_path / "task.yaml"
    file.write_text(f"run: {{command: sleep 100, shell: true}}\n{NATIVE_RESOURCES}")
    waiting = ("pool", "submit-native", str(file), "--wait", "--timeout", "1")
    done = await pool.cli(*waiting)
    assert done.exit_code == Exit.TASK_TIMED_OUT, done.output
    assert "has not ended after 1 s" in done.output
    (live,) = (await pool.ok("pool", "run", "list", "--live"))["runs"]
    await pool.state(live["task"], "RUNNING")


async def test_operator_lists_evicts_and_adjusts_usage(pool: Pool, node: Agent) -> None:
    task = await pool.submit("sleep 100")
    await pool.state(task, "RUNNING")
    (listed,) = (await pool.ok("pool", "node", "list"))["nodes"]
    body = await pool.ok("pool", "node", "show", node.name)
    assert listed["name"] == body["name"] == f"nodes/{node.name}"
    assert body["runs"] == 1
    assert (await pool.cli("pool", "node", "show", "n9")).exit_code == Exit.NOT_FOUND
    (live,) = (await pool.ok("pool", "run", "list", "--live"))["runs"]
    assert (live["task"], live["native"]) == (task, True)
    by_prefix = await pool.cli(
        "pool", "run", "evict", task.rpartition("/")[2][:-1], "--reason", "x"
    )
    assert by_prefix.exit_code == Exit.NOT_FOUND
    evicted = await pool.ok("pool", "run", "evict", task.rpartition("/")[2], "--reason", "space")
    assert evicted["task"] == task
    assert (await pool.ended(task))["outcome"] == "EVICTED"
    assert (await pool.ok("pool", "run", "list", "--live"))["runs"] == []
    assert [run["task"] for run in (await pool.ok("pool", "run", "list"))["runs"]] == [task]
    usage = (await pool.records(task, "usage"))[0]
    adjust = ("bill", "metering", "adjust", str(usage["seq"]), "--by", "-1", "--reason", "agreed")
    assert (await pool.ok(*adjust))["rid"] == f"{usage['rid']}/adj/1"

    async def corrected() -> list[dict[str, Any]]:
        return await pool.records(task, "adjustment")

    (record,) = await eventually(corrected, every_s=0.1, what="the correction in the log")
    assert record["quantity"] == -1


@pytest.mark.usefixtures("node")
async def test_results_come_before_last_disks_in_a_small_region(pool: Pool) -> None:
    assert pool.region is not None
    data = pool.region.data
    assert data is not None
    data.space._max_bytes = 10 << 20

    async def run(script: str, *outputs: str) -> tuple[str, str]:
        task = await pool.submit(f"w() {{ head -c $1 /dev/urandom > $2; }}; {script}", outputs)
        ended = await pool.state(task, "ENDED")
        await data.tasks.sync(task, 1)
        return task, ended.message

    async def kept_mib(task: str) -> dict[str, int]:
        return {each.storage_class: each.size >> 20 for each in await data.tasks.owned(task)}

    first, message = await run("w 7M data; w 1 model", "model")
    assert (await kept_mib(first), message) == ({"result": 0, "last_disk": 7}, "")
    second, message = await run("w 9M data; w 3M model; w 1M $INTERTIE_CHECKPOINT_DIR/a", "model")
    assert "The store is full" in message
    assert await kept_mib(second) == {"result": 3, "last_disk": 1}
    assert await kept_mib(first) == {"result": 0}


@pytest.mark.usefixtures("node")
async def test_a_success_waits_for_space_for_its_undeclared_outputs(pool: Pool) -> None:
    assert pool.region is not None
    data = pool.region.data
    assert data is not None
    data.space._max_bytes = 10 << 20
    filler = data.references.new("other", "task", "results", StorageClass.RESULT)
    await data.references.add(filler, {"0" * 64: 9 << 20})
    kept = await pool.submit("head -c 5M /dev/urandom > model")

    async def waits() -> bool:
        run = await pool.run(kept)
        return bool(run) and "The store is full" in str(run.conditions)

    await eventually(waits, every_s=0.05, what="the wait for space")
    await data.references.drop(filler)
    assert (await pool.ended(kept))["outcome"] == "SUCCEEDED"
    await data.tasks.sync(kept, 1)
    sizes = {each.storage_class: each.size >> 20 for each in await data.tasks.owned(kept)}
    assert sizes[StorageClass.RESULT] == 5

    # The last disk has the same file, and must leave space for it.
    task = await pool.submit("head -c 2500K /dev/urandom > model")
    assert (await pool.ended(task))["outcome"] == "SUCCEEDED"
