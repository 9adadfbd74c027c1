"""A run with `allow_submit` uses the command and the SDK, and its node's operator gains no more."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from intertie.api.federation.v1.debug_service_pb2 import (
    CallStart,
    DebugRequest,
    DebugStart,
    LinkSource,
)
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.api.federation.v1.task_service_pb2 import (
    CreateTaskRequest,
    IssueCapabilityRequest,
    ListTasksRequest,
    WatchTasksRequest,
)
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.inputs import BLOB
from intertie.model.spec import DataItem, Link, PayloadRef, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.rules.residency.payload import without_payload
from intertie.sdk.client import Client
from intertie.sdk.connection import Connection
from intertie.sdk.contexts import load_contexts
from intertie.wire.tasks import spec_to_pb
from serverlib.rpc.methods import METHODS, RUN_METHODS
from tests.support.cluster import RealCluster, User, connect
from tests.support.inside import PIPELINE, client_of_run, submitter

GET_POLICY = "/intertie.api.federation.v1.PolicyService/GetPolicy"


async def cli(cluster: RealCluster, *arguments: str, code: int = 0) -> str:
    done = await asyncio.to_thread(cluster.cli, *arguments, timeout_s=300)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


async def output(user: User, task: Task) -> str:
    ended = await user.wait(task, 300)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode()


async def refusal(connection: Connection, task: Task, method: str, run: int = 1) -> str:
    """Call a method for a run with the certificate of a node or a region. Return its error."""

    async def requests() -> AsyncIterator[DebugRequest]:
        source = LinkSource(task=str(task.name), run=run)
        yield DebugRequest(start=DebugStart(call=CallStart(source=source, method=method)))
        yield DebugRequest(call_request=b"")
        yield DebugRequest(call_end={})

    try:
        async for _ in connection.stream(DebugServiceStub, "OpenLink", requests()):
            pass
    except IntertieError as exc:
        return exc.message
    return ""


async def test_a_task_runs_a_pipeline_that_its_user_owns(user: User) -> None:
    own = await user.submit("true", name="inner-sweep")
    parent = await user.create(submitter(user, PIPELINE))
    assert "sum: code-0 code-1" in await output(user, parent)
    last = await user.client.find_task("inner-sum")
    assert last.lineage is not None
    assert (last.user, last.lineage.ancestors) == (own.user, (parent.id,))
    assert (await user.client.find_task("inner-sweep")).id == own.id


@pytest.mark.heavy
async def test_a_task_repeats_a_step_and_sees_its_cost(user: User) -> None:
    repeat = "sed -i s/sum:/again:/ pipeline.yaml\n"
    repeat += "intertie submit pipeline.yaml --from inner-sum --follow 2>&1"
    text = await output(user, await user.create(submitter(user, PIPELINE + repeat)))
    for expected in ("not repeating inner-sweep", "again: code-0 code-1", "cost: "):
        assert expected in text
    assert "cost: unknown" not in text


async def test_without_the_flag_the_error_names_it(
    user: User, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    task = await user.submit("PATH=${PATH##*:}; ! intertie task list 2>&1")
    assert "--allow-submit" in await output(user, task)
    monkeypatch.setenv("INTERTIE_TASK", str(task.name))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("INTERTIE_CONFIG", raising=False)
    with pytest.raises(IntertieError, match="--allow-submit"):
        Client.from_context()


async def test_a_run_reaches_only_what_it_has_submitted(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    request_id = SystemIds().uuid7()
    (tmp_path / "private").write_text(request_id)
    upload = DataItem(name="private", uri="file:private")
    other = await user.create(user.spec("sleep 600", data=(upload,)), base=tmp_path)
    parent = await user.submit("sleep 600", allow_submit=True)
    await user.wait_running(parent)
    async with client_of_run(cluster, parent) as client:
        inside = User(client, user.names)
        child = await inside.create(user.spec("sleep 600"), request_id=request_id)
        assert (await inside.create(user.spec("sleep 600"), request_id=request_id)).id == child.id
        assert (await user.create(user.spec("true"), request_id=request_id)).id != child.id
        assert [task.id async for task in client.list_tasks()] == [child.id]
        count = ListTasksRequest(parent=f"projects/{client.project}", count_only=True)
        assert (await client.connection.unary(TaskServiceStub, "ListTasks", count)).count == 1
        for task in (other, parent):
            name = str(task.name)
            capability = IssueCapabilityRequest(name=name, scope="task")
            results = await asyncio.gather(
                client.get_task(name),
                client.cancel_task(name),
                inside.logs(task),
                client.metering.statement(groups=[child.id, task.id]),
                client.connection.unary(TaskServiceStub, "IssueCapability", capability),
                create(inside, data=(DataItem(name="x", uri=f"task:{task.id}"),)),
                create(inside, connect=(Link(task=task.id, port=8000),)),
                create(inside, resume_from=name),
                return_exceptions=True,
            )
            assert all(f"There is no {name}" in str(each) for each in results), results
        await client.metering.statement(groups=[child.id])
        with pytest.raises(IntertieError, match="may not read the charges"):
            await client.metering.statement()
        digest = hashlib.sha256(request_id.encode()).hexdigest()
        with pytest.raises(IntertieError, match="has not uploaded"):
            await create(inside, data=(DataItem(name="x", uri=f"{BLOB}{digest}", size=36),))
        capability = IssueCapabilityRequest(name=str(child.name), scope="exec")
        with pytest.raises(IntertieError, match="may not get a capability"):
            await client.connection.unary(TaskServiceStub, "IssueCapability", capability)
        await client.cancel_task(str(child.name))
        assert (await inside.wait(child)).state is TaskState.CANCELLED


async def test_a_run_cannot_name_the_payload_of_another_task(
    cluster: RealCluster, user: User
) -> None:
    parent = await user.submit("sleep 600", allow_submit=True)
    regions = ((await user.wait_running(parent)).region,)

    def request(digest: str, **fields: Any) -> CreateTaskRequest:
        spec = without_payload(user.spec("true", **fields))
        return CreateTaskRequest(
            parent=f"projects/{parent.project}",
            spec=spec_to_pb(changed(spec, payload=PayloadRef(sha256=digest, regions=regions))),
            request_id=SystemIds().uuid7(),
        )

    waiting = request("a" * 64, depends_on=(parent.id,))  # Its run would fail without the payload.
    other = await user.client.connection.unary(TaskServiceStub, "CreateTask", waiting)
    async with client_of_run(cluster, parent) as client:
        for _ in range(2):  # The tasks of a batch can share a payload.
            await client.connection.unary(TaskServiceStub, "CreateTask", request("b" * 64))
        with pytest.raises(IntertieError, match="payload of another task"):
            await client.connection.unary(TaskServiceStub, "CreateTask", request("a" * 64))
        await user.client.cancel_task(other.name)
        assert (await user.client.wait(other.name)).is_final
        with pytest.raises(IntertieError, match="payload of another task"):
            await client.connection.unary(TaskServiceStub, "CreateTask", request("a" * 64))


async def create(user: User, **fields: Any) -> None:
    """Submit a task without the SDK's own checks."""
    request = CreateTaskRequest(
        parent=f"projects/{user.client.project}",
        spec=spec_to_pb(user.spec("true", **fields)),
        request_id=SystemIds().uuid7(),
    )
    await user.client.connection.unary(TaskServiceStub, "CreateTask", request)


@pytest.mark.heavy
async def test_a_watch_of_the_project_shows_only_descendants(
    cluster: RealCluster, user: User
) -> None:
    parent = await user.submit("sleep 600", allow_submit=True)
    await user.wait_running(parent)
    async with client_of_run(cluster, parent) as client:
        request = WatchTasksRequest(parent=f"projects/{client.project}", send_initial=True)
        watch = client.connection.stream(TaskServiceStub, "WatchTasks", request)
        async with aclosing(watch):
            await anext(watch)
            await user.wait(await user.submit("true"))
            child = await User(client, user.names).submit("true")
            while not (events := (await anext(watch)).events):
                pass
            assert {event.task for event in events} == {str(child.name)}


@pytest.mark.heavy
async def test_an_operator_has_the_listed_methods_until_the_run_ends(
    cluster: RealCluster, user: User
) -> None:
    parent = await user.submit("sleep 600", allow_submit=True)
    plain = await user.submit("sleep 600")
    await user.wait_running(parent)
    await user.wait_running(plain)
    context = load_contexts(cluster.layout.context_file).get("dev")
    region = Connection(replace(context.federation(), identity=cluster.identity("region")))
    nodes = [
        Connection(replace(context.pool(), identity=cluster.identity(name)))
        for name in cluster.description.agents
    ]
    try:
        assert not await refusal(region, parent, GET_POLICY)
        assert [await refusal(node, parent, GET_POLICY) for node in nodes].count("") == 1
        for method in (*METHODS.keys() - RUN_METHODS, "/a.later.Service/Method"):
            assert "may not call" in await refusal(region, parent, method)
        assert "--allow-submit" in await refusal(region, plain, GET_POLICY)
        assert "has ended or moved" in await refusal(region, parent, GET_POLICY, run=2)
        await user.clear()
        assert "has ended or moved" in await refusal(region, parent, GET_POLICY)
        for node in nodes:
            assert "ends with its run" in await refusal(node, parent, GET_POLICY)
    finally:
        for connection in (region, *nodes):
            await connection.close()


@pytest.mark.heavy
async def test_descendants_get_the_secrets_of_the_run_and_caches_of_their_own(
    cluster: RealCluster, user: User
) -> None:
    def spec(script: str, **run: Any) -> TaskSpec:
        plain = user.spec(script)
        return changed(plain, run=changed(plain.run, **run))

    allowed = user.spec("sleep 600", allow_submit=True)
    parent = await user.create(await user.client.attach_secrets(allowed, {"GIVEN": "x" * 12}))
    await user.wait_running(parent)
    async with client_of_run(cluster, parent) as client:
        inside = User(client, user.names)
        child = await inside.create(spec("echo ${#GIVEN}", secrets=("GIVEN",)))
        assert await output(inside, child) == "12\n"
        with pytest.raises(IntertieError, match="does not have the secret OTHER"):
            await inside.create(spec("true", secrets=("OTHER",)))

        async def cached(who: User, mark: str) -> str:
            script = f"ls ~/.cache/inside; touch ~/.cache/inside/{mark}"
            return await output(who, await who.create(spec(script, caches=("~/.cache/inside",))))

        seen = {"inside": "", "outside": ""}
        for _ in range(3):  # With two nodes, each meets its own cache again.
            seen["inside"] += await cached(inside, "inside")
            seen["outside"] += await cached(user, "outside")
        assert all(set(text.split()) == {mark} for mark, text in seen.items()), seen


@pytest.mark.heavy
async def test_a_workspace_gets_the_flag_at_a_start_and_outlasts_its_agent(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    await asyncio.to_thread(cluster.up, 1)

    async def inside(script: str, code: int = 0) -> str:
        return await cli(cluster, "task", "exec", "lab", "--", "sh", "-ec", script, code=code)

    await cli(cluster, "workspace", "create", "lab", "--memory", "512MiB", "--disk", "256MiB")
    assert "--allow-submit" in await inside("intertie task list", code=2)
    await cli(cluster, "workspace", "stop")
    assert "may cost 100" in await cli(cluster, "workspace", "start", "--allow-submit")
    await inside(PIPELINE)
    await cli(cluster, "workspace", "stop")
    await cli(cluster, "workspace", "start")
    cluster.crash(*cluster.description.agents)
    await asyncio.to_thread(cluster.heal)
    download = "intertie task outputs inner-sum --download got; cat got/sum"
    assert "code-0 code-1" in await inside(download)
    sdk = "import intertie\nwith intertie.SyncClient.from_context() as c: print(*c.list_tasks())"
    assert "inner-sweep" in await inside(f"python3 -c '{sdk}'")
    async with connect(cluster) as user:
        lab = await user.client.find_task("lab")
        last = await user.client.find_task("inner-sum")
    audit = await cli(cluster, "--context", "dev-admin", "admin", "audit", "list", "-o", "json")
    for text in (f"for run 2 of {lab.id}", str(last.name), "TaskService/ListTasks"):
        assert text in audit
