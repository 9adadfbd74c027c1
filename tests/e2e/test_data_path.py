"""With the federation in China, the data of an EU-only task never leaves the EU.

Every service records what it receives, after TLS (`regions/sitecustomize.py`). The tests search
those records and all files of the services in China for canaries. They also search what may be
sent anywhere: events, metrics, snapshots and the pages of the federation's console.
"""

import asyncio
import base64
import hashlib
import json
import os
import re
import subprocess
import sys
import tomllib
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx
import pytest

from devcluster.plan import ClusterPlan
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.federation.v1.task_service_pb2 import ReadTaskLogsRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.formats.specfile import load_spec
from intertie.model.failure import EvidenceSource
from intertie.model.gateway import WITHHELD, Scope
from intertie.model.retry import RetryLimits
from intertie.model.spec import DataItem, Parameter, PayloadRef, Placement, Residency, TaskSpec
from intertie.model.states import FailureClass, TaskState
from intertie.rules.residency.payload import without_payload
from intertie.sdk.changes import ChangeClient
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from tests.e2e.services.test_service import call
from tests.support.cluster import RealCluster, User, make_cluster, separate_regions
from tests.support.functions import run_script
from tests.support.inside import PIPELINE, submitter
from tests.support.sweeps import commit_all
from tests.support.waiting import eventually

EU = Residency(within=("DE", "FR"))
PLACES = {"china": "CN", "berlin": "DE/DE-BE", "paris": "FR", "hamburg": "DE/DE-HH"}
"""`china` has no gateway. `hamburg` starts only for the test that needs a third EU region."""
OUTSIDE = ("federation", "etcd", "china", "china-1")
KINDS = (
    *("command", "env", "workdir", "workdir-name", "data", "data-name", "log", "stderr"),
    *("checkpoint", "checkpoint-name", "output", "output-name", "error"),
    *("secret", "setup", "image", "uri", "evidence", "bug"),
)
TASK_PAGES = ("placement", "outputs", "log?run=1", "log?run=1&stream=stderr")
SCRIPT = """
: {command}
cat {workdir-name} "$INTERTIE_DATA_CORPUS"; echo " $SETTING"
[ -n "$TOKEN" ] && echo {log}; echo {stderr} >&2
printf {checkpoint} > "$INTERTIE_CHECKPOINT_DIR/{checkpoint-name}"
printf {output} > "$INTERTIE_OUTPUT_DIR/{output-name}"
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    regions = [
        {"id": id_, "jurisdiction": path, "agents": 1, "coordinates": [50, 9]}
        | {"gateway": id_ != "china", "later": id_ == "hamburg"}
        for id_, path in PLACES.items()
    ]
    cluster = make_cluster()
    cluster.changes.clear()
    (cluster.layout.root / "tap").mkdir()
    separate_regions(cluster, cluster.layout.root / "tap")
    try:
        cluster.up(plan=ClusterPlan.model_validate({"federation": "china", "region": regions}))
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    """A user in Berlin."""
    async with Client.from_context("berlin", config=cluster.layout.context_file) as client:
        yield User(client)


def canaries(tag: str) -> dict[str, str]:
    return {
        kind: f"canary{hashlib.sha256(f'{tag}/{kind}'.encode()).hexdigest()[:16]}" for kind in KINDS
    }


def write_task(directory: Path, marks: Mapping[str, str], **fields: Any) -> Path:
    """Write a task that fails, with `error` in the message, after it has used all canaries."""
    (directory / "code").mkdir()
    (directory / "code" / marks["workdir-name"]).write_text(marks["workdir"])
    (directory / marks["data-name"]).write_text(marks["data"])
    task = {
        "run": {
            "command": ["/bin/sh", "-c", SCRIPT.format_map(marks)],
            "setup": f": {marks['setup']}",
            "workdir": "code",
            "env": {"SETTING": marks["env"]},
        },
        "resources": {"cpu": 0.2, "memory": "64MiB", "disk": "64MiB"},
        "data": [
            {"name": "corpus", "uri": f"file:{marks['data-name']}", "path": marks["data-name"]}
        ],
        "outputs": [{"path": marks["output-name"]}, {"path": marks["error"]}],
        **fields,
    }
    (directory / "task.yaml").write_text(json.dumps(task))
    return directory / "task.yaml"


def found(paths: Iterable[Path], marks: Mapping[str, str]) -> set[str]:
    """Return the canaries that are in files below `paths`: as text, in base64, or as a digest."""
    files = [f for path in paths for f in (path, *path.rglob("*")) if f.is_file()]
    content = b"".join(bytes(file) + read_if_present(file) for file in files)

    def forms(text: bytes) -> list[bytes]:
        shifted = [base64.b64encode(text[skip:])[:-4] for skip in range(3)]
        return [text, hashlib.sha256(text).hexdigest().encode(), *shifted]

    return {kind for kind, mark in marks.items() if any(f in content for f in forms(mark.encode()))}


def read_if_present(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def received(cluster: RealCluster, names: Iterable[str]) -> list[Path]:
    return [cluster.layout.root / "tap" / name for name in names]


def leaked(cluster: RealCluster, marks: Mapping[str, str]) -> set[str]:
    stored = [cluster.layout.process(name) for name in OUTSIDE]
    assert all(path.is_dir() for path in stored)
    return found([*received(cluster, OUTSIDE), *stored], marks)


async def cli(
    cluster: RealCluster, context: str, *arguments: str | Path, code: int = 0, secret: str = ""
) -> str:
    env = {"TOKEN": secret} if secret else None  # A variable costs the start of a new interpreter.
    done = await asyncio.to_thread(cluster.cli, "--context", context, *arguments, env=env)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


async def use_task(
    cluster: RealCluster, context: str, file: Path, marks: Mapping[str, str], resume_at: str
) -> str:
    """Plan, submit and follow a task, read all its results, and resume it elsewhere."""
    async with Client.from_context(context, config=cluster.layout.context_file) as client:
        spec = load_spec(file)
        assert not (await client.plan_task(spec, base=file.parent)).refusal
        await client.validate_task(spec, base=file.parent)
        printed = await cli(
            cluster,
            context,
            "submit",
            file,
            "--follow",
            "--secret",
            "TOKEN",
            code=10,
            secret=marks["secret"],
        )
        assert found_in(printed, marks) >= {"workdir", "data", "env", "log", "stderr", "error"}
        task = await anext(client.list_tasks())
        name, out = str(task.name), file.parent / "out"
        await client.download_outputs(name, out)
        await client.download_checkpoint(await client.get_checkpoint(name), out)
        for kind in ("output", "checkpoint"):
            assert (out / marks[f"{kind}-name"]).read_text() == marks[kind]
        user = User(client)
        resumed = await user.submit(
            'cat "$INTERTIE_CHECKPOINT_DIR"/*',
            residency=spec.residency,
            placement=Placement(only=(resume_at,)),
            resume_from=task.id,
        )
        assert (await user.wait(resumed)).state is TaskState.SUCCEEDED
        assert await user.logs(resumed) == marks["checkpoint"].encode()
        await asyncio.gather(
            fail_to_stage(user, spec, marks),
            fail_with_evidence(user, spec, marks),
            hit_a_bug(user, spec, marks),
        )
        return name


async def fail_to_stage(user: User, like: TaskSpec, marks: Mapping[str, str]) -> None:
    """Submit tasks whose URI or image cannot be fetched, and read why."""
    base = user.spec("true", attempts=1, residency=like.residency, placement=like.placement)
    download = changed(base, data=(DataItem(name="x", uri=f"https://127.0.0.1/{marks['uri']}"),))
    image = changed(base, run=changed(base.run, image=f"127.0.0.1:1/{marks['image']}"))
    for quoted, spec in (("127.0.0.1:443", download), (marks["image"], image)):
        task = await user.create(spec)
        if (await user.client.plan_task(spec)).chosen:  # The machine may have no sandbox.
            assert quoted in (await user.client.with_details(await user.wait(task))).message
        else:
            await user.client.cancel_task(str(task.name))


async def fail_with_evidence(user: User, like: TaskSpec, marks: Mapping[str, str]) -> None:
    """Run a task whose diagnosis quotes its log."""
    script = f"echo \"ModuleNotFoundError: No module named '{marks['evidence']}'\" >&2; exit 1"
    task = await user.submit(script, attempts=1, residency=like.residency, placement=like.placement)
    task = await user.client.with_details(await user.wait(task))
    (failure,) = task.runs[0].failures
    assert failure.diagnosis is not None
    assert failure.diagnosis.source is EvidenceSource.LOG
    assert marks["evidence"] in task.message


async def hit_a_bug(user: User, like: TaskSpec, marks: Mapping[str, str]) -> None:
    """Run a task for which the agent raises an exception that quotes the name of an output."""
    script = f'echo x > "$INTERTIE_OUTPUT_DIR/planted-bug-{marks["bug"]}"'
    task = await user.submit(script, attempts=1, residency=like.residency, placement=like.placement)
    assert (await user.wait(task)).failure_class is FailureClass.INTERNAL


async def published(cluster: RealCluster, context: str, tasks: Sequence[str]) -> str:
    """Return the events and console pages of tasks, and all metrics and snapshots."""
    contexts, texts = load_contexts(cluster.layout.context_file), list[str]()
    pools = [contexts.get(name).pool() for name in ("berlin", "paris")]
    for endpoint in (
        contexts.get(context).federation(),
        contexts.get("dev-admin").federation(),
        *pools,
    ):
        async with ChangeClient(endpoint) as changes:
            texts.append(repr(await changes.snapshot()))
    async with (
        Client.from_context(context, config=cluster.layout.context_file) as client,
        httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as web,
    ):
        for name in ("federation", "china", "berlin", "berlin-1", "paris", "paris-1"):
            port = tomllib.loads(cluster.layout.config(name).read_text())["metrics_port"]
            metrics = await web.get(f"http://127.0.0.1:{port}/metrics")
            texts.append(metrics.raise_for_status().text)
        request = CreateConsoleLinkRequest()
        link = await client.connection.unary(ConsoleServiceStub, "CreateConsoleLink", request)
        origin, token = link.url.split("/login#")
        web.base_url, web.headers["origin"] = origin, origin
        await web.post("/login", data={"token": token})
        texts += [(await web.get(page)).raise_for_status().text for page in ("tasks", "services")]
        for name in tasks:
            texts += [repr(event) async for event in client.list_task_events(name)]
            texts.append((await web.get(name)).raise_for_status().text)
            texts += [(await web.get(f"{name}/{page}")).text for page in TASK_PAGES]
    return "".join(texts)


async def names_of_tasks(client: Client, since_ms: int) -> list[str]:
    return [str(task.name) async for task in client.list_tasks() if task.created_ms >= since_ms]


def found_in(text: str, marks: Mapping[str, str]) -> set[str]:
    return {kind for kind, mark in marks.items() if mark in text}


@pytest.mark.heavy
async def test_what_a_task_submits_stays_within_its_residency(
    cluster: RealCluster, user: User
) -> None:
    marks = canaries("inside")
    script = f"""{PIPELINE}
        intertie task outputs inner-sum --download got; grep "$WORD-1" got/sum
        ! intertie submit --set 'residency.within=[CN]' -- true 2>&1"""
    parent = await user.create(submitter(user, script, residency=EU, env={"WORD": marks["env"]}))
    ended = await user.wait(parent, 300)
    assert ended.state is TaskState.SUCCEEDED, await user.logs(parent, "stderr")
    assert b"can only narrow" in await user.logs(parent)
    sweep = await user.client.find_task("inner-sweep")
    assert sweep.spec is not None
    assert sweep.spec.payload is not None
    assert (sweep.spec.residency, len(sweep.spec.payload.regions)) == (EU, 2)
    assert not leaked(cluster, marks)


@pytest.mark.timeout(300)
async def test_no_canary_of_an_eu_task_reaches_china(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    marks = canaries("restricted")
    file = write_task(
        tmp_path,
        marks,
        residency={"within": ["DE", "FR"]},
        placement={"only": ["berlin"]},
        checkpoint={"always_restore": True},
    )
    name = await use_task(cluster, "berlin", file, marks, resume_at="paris")

    shown = await cli(cluster, "berlin", "task", "show", name, "-o", "json")
    assert found_in(shown, marks) >= {"command", "env", "workdir-name", "output-name", "error"}
    assert WITHHELD not in shown
    retried = await user.client.retry_task(name, limits=RetryLimits(memory_bytes=96 << 20))
    assert len((await user.wait(retried)).runs) == 2
    async with Client.from_context("dev", config=cluster.layout.context_file) as in_china:
        task = await in_china.get_task(name)
        assert not found_in(repr(await in_china.with_details(task)), marks)
        for read in (User(in_china).logs(task), in_china.download_outputs(name, tmp_path / "cn")):
            with pytest.raises(IntertieError) as raised:
                await read
            assert raised.value.reason is Reason.RESIDENCY_VIOLATION

    # The reader is in Berlin, but the console runs in China.
    names = await names_of_tasks(user.client, task.created_ms)
    assert found_in(await published(cluster, "berlin", names), marks) == set()
    assert leaked(cluster, marks) == set()
    assert found(received(cluster, ["berlin", "berlin-1"]), marks) >= set(KINDS) - {"secret"}
    in_snapshot = {"checkpoint", "output", "workdir"}
    in_snapshot |= {f"{kind}-name" for kind in in_snapshot}
    assert found(received(cluster, ["paris"]), marks) == in_snapshot


@pytest.mark.timeout(300)
async def test_control_every_canary_is_found_if_the_task_uses_the_relay(
    cluster: RealCluster, tmp_path: Path
) -> None:
    """The same steps without residency, in the region without a gateway."""
    marks = canaries("control")
    file = write_task(tmp_path, marks, placement={"only": ["china"]})
    name = await use_task(cluster, "dev", file, marks, resume_at="paris")
    shown = found_in(await published(cluster, "dev", [name]), marks)
    assert shown >= {"command", "log", "stderr", "output-name", "error"}
    assert found(received(cluster, ["federation"]), marks) == set(KINDS)
    assert found([cluster.layout.process("federation")], marks) >= {"command", "workdir", "error"}


async def test_results_of_an_unrestricted_task_bypass_the_federation(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = 'seq 770 777 | tee "$INTERTIE_OUTPUT_DIR/numbers"'
    task = await user.wait(await user.submit(script, placement=Placement(only=("paris",))))
    (path,) = await user.client.download_outputs(str(task.name), tmp_path)
    assert await user.logs(task) == path.read_bytes() != b""
    assert path.read_bytes() not in received(cluster, ["federation"])[0].read_bytes()


@pytest.mark.heavy
async def test_arrays_batches_and_repeated_requests_keep_the_payload_in_the_eu(
    cluster: RealCluster, user: User, ids: SystemIds
) -> None:
    marks, client = canaries("array"), user.client
    spec = user.spec(f"echo {marks['command']} $RATE", residency=EU)
    array = await user.create(
        changed(spec, matrix=(Parameter(name="RATE", values=("1", marks["env"])),))
    )
    created = await client.create_tasks([spec, spec])
    request_id = ids.uuid7()
    first, again = [await user.create(spec, request_id=request_id) for _ in range(2)]
    assert first.id == again.id
    assert first.spec is not None
    assert first.spec.payload is not None
    assert set(first.spec.payload.regions) == {"berlin", "paris"}
    with pytest.raises(IntertieError, match="another command"):
        await user.create(user.spec("other", residency=EU), request_id=request_id)

    ended = await client.wait_all([str(array.name), *(each.task for each in created)], timeout_s=60)
    assert {task.state for task in ended.values()} == {TaskState.SUCCEEDED}
    member = await client.find_task(f"{array.id}[1]")
    assert found_in((await user.logs(member)).decode(), marks) == {"command", "env"}
    assert leaked(cluster, marks) == set()


@pytest.mark.heavy
@pytest.mark.parametrize("residency", [EU, Residency()], ids=["restricted", "unrestricted"])
async def test_a_repeated_request_ignores_the_git_commit_but_no_other_change(
    user: User, ids: SystemIds, tmp_path: Path, residency: Residency
) -> None:
    work = tmp_path / "work"
    work.mkdir()
    (work / "data").write_text("first")
    plain = user.spec("true", residency=residency)
    spec = changed(plain, run=changed(plain.run, workdir="."))
    request_id = ids.uuid7()
    commit_all(tmp_path)
    first = await user.create(spec, base=work, request_id=request_id)

    (tmp_path / "unrelated").touch()
    commit_all(tmp_path)
    assert (await user.create(spec, base=work, request_id=request_id)).id == first.id
    (work / "data").write_text("second")
    with pytest.raises(IntertieError, match=str(first.name)):
        await user.create(spec, base=work, request_id=request_id)

    request_ids = [ids.uuid7(), ids.uuid7()]
    batch = await user.client.create_tasks([plain, plain], request_ids=request_ids)
    user.names += [each.task for each in batch]
    edited = user.spec("false", residency=residency)
    same, other = await user.client.create_tasks([plain, edited], request_ids=request_ids)
    assert same.task == batch[0].task
    assert other.error is not None
    assert other.error.reason is Reason.REQUEST_ID_REUSED


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_code_arguments_and_results_of_a_function_stay_in_the_eu(
    cluster: RealCluster, user: User
) -> None:
    marks = canaries("function")
    script = """
        @intertie.function(context="berlin", within=["DE", "FR"], cpu=0.2, memory="128MiB")
        def work(argument, fail=False):
            print("{log}")
            if fail:
                raise ValueError("{error}")
            return "{command}", argument, "{output}".upper().lower()

        print(work.remote("{data}"), work.spawn("{env}").result())
        for call in (lambda: work.remote(0, True), lambda: work.spawn(0, True).result()):
            try:
                call()
            except Exception as exc:
                print(exc)
    """
    out, _ = await asyncio.to_thread(run_script, cluster, script.format_map(marks))
    used = {"log", "error", "command", "output", "data", "env"}
    assert found_in(out, marks) == used
    workers = [task async for task in user.client.list_tasks('display_name = "work"')]
    await user.wait_all(workers, 60)
    text = await published(cluster, "berlin", [str(task.name) for task in workers])
    assert found_in(text, marks) == leaked(cluster, marks) == set()
    assert found(received(cluster, ["berlin", "paris"]), marks) == used


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_files_requests_and_failures_of_a_service_stay_in_the_eu(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    marks, file = canaries("service"), tmp_path / "service.yaml"
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / marks["workdir-name"]).write_text(marks["workdir"])
    command = f": {marks['command']}; exec /usr/bin/python3 -m http.server 8123"
    run = {"shell": True, "command": command, "workdir": "site", "env": {"A": marks["env"]}}
    service = {
        "name": "private",
        "kind": "service",
        "run": run,
        "resources": {"cpu": 0.2, "memory": "128MiB", "disk": "64MiB"},
        "service": {"port": 8123, "readiness": {"path": "/"}},
        "residency": {"within": EU.within},
    }
    file.write_text(json.dumps(service))
    printed = await cli(cluster, "berlin", "service", "deploy", file)
    key, curl = re.findall(r"INTERTIE_API_KEY=(\S+)", printed)[0], re.findall("curl .*", printed)[0]
    url = re.findall(r"https://[^\s'\"]+", curl)[-1]
    path = f"{marks['workdir-name']}?q={marks['uri']}"
    curl = curl.replace(url, f"{url.rstrip('/')}/{path}") + f" -H 'x-user: {marks['data']}'"
    assert await asyncio.to_thread(call, curl, key) == f"{marks['workdir']} 200"

    run["command"] = f"echo \"ModuleNotFoundError: No module named '{marks['error']}'\" >&2; exit 1"
    file.write_text(json.dumps(service))
    assert marks["error"] in await cli(cluster, "berlin", "service", "deploy", file, code=10)
    replicas = []
    async for revision in user.client.list_tasks('display_name = "private"'):
        members = user.client.list_members(revision, created_only=True)
        replicas += [str(revision.name), *[str(each.name) async for each in members]]
    text = await published(cluster, "berlin", replicas) + repr(
        await user.client.get_service("private")
    )
    await user.client.delete_service("private")
    assert found_in(text, marks) == leaked(cluster, marks) == set()
    assert key.encode() not in received(cluster, ["federation"])[0].read_bytes(), "only its hash"


@pytest.mark.heavy
def test_a_region_cannot_read_the_directory_of_another(cluster: RealCluster) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "regional", "--config", cluster.layout.config("berlin")],
        cwd=cluster.layout.process("paris"),
        env={**os.environ, **cluster.processes.environment, "INTERTIE_TAP": ""},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert "may not access another region" in done.stderr


async def test_a_region_without_a_gateway_needs_the_relay(user: User) -> None:
    only_china = Placement(only=("china",))
    with pytest.raises(IntertieError, match="No eligible region has a gateway"):
        await user.submit("true", residency=EU, placement=only_china)
    relayed = await user.wait(await user.submit("true", residency=Residency(within=("CN",))))
    assert relayed.spec is not None
    assert (relayed.state, relayed.spec.payload) == (TaskState.SUCCEEDED, None)


async def test_a_task_whose_payload_was_never_uploaded_fails(user: User) -> None:
    ref = PayloadRef(sha256="a" * 64, regions=("berlin", "paris"))
    spec = changed(without_payload(user.spec("true", residency=EU)), payload=ref)
    task = await user.wait(await user.create(spec))
    assert task.state is TaskState.FAILED
    assert "no longer stored at berlin or paris" in task.message


async def test_a_banned_user_cannot_use_a_capability(cluster: RealCluster) -> None:
    async with Client.from_context("paris", config=cluster.layout.context_file) as client:
        user = User(client)
        task = await user.wait(await user.submit("echo x", placement=Placement(only=("paris",))))
        gateway = client.connection.gateway("paris", Scope.TASK, str(task.name))
        request = ReadTaskLogsRequest(name=str(task.name), run=1)

        async def is_refused() -> bool:
            try:
                return not [
                    _ async for _ in gateway.stream(TaskServiceStub, "ReadTaskLogs", request)
                ]
            except IntertieError as exc:
                return exc.reason is Reason.BANNED

        assert not await is_refused()
        subject = str(client.connection.identity.current.identity)
        await cli(
            cluster, "dev-admin", "admin", "identity", "revoke", subject, "--reason", "a test"
        )
        await eventually(is_refused, what="the ban")
    assert "BANNED" in (cluster.layout.process("paris") / "log.jsonl").read_text()


@pytest.mark.heavy
async def test_outputs_reach_the_next_task_in_another_region_and_keep_their_residency(
    cluster: RealCluster, tmp_path: Path
) -> None:
    marks = canaries("pipeline")
    directory = marks["output-name"]
    # So many files are stored as one bundle.
    produce = f"cd $INTERTIE_OUTPUT_DIR; mkdir {directory}; for i in $(seq 500); do "
    produce += f"echo $WORD > {directory}/$i; done; echo $WORD > other"
    tasks: list[dict[str, object]] = [
        {
            "name": "produce",
            "matrix": {"WORD": [marks["output"], marks["env"]]},
            "run": {"shell": True, "command": produce},
            "residency": {"within": EU.within},
            "placement": {"only": ["berlin"]},
        },
        {
            "name": "consume",
            "run": {"shell": True, "command": f"cat data/d/*/*/* | uniq -c # {marks['command']}"},
            "data": [{"name": "d", "uri": f"task:produce/{directory}"}],
            "placement": {"never": ["berlin"], "prefer": ["china"]},
        },
    ]
    small = {"resources": {"cpu": 0.2, "memory": "64MiB", "disk": "64MiB"}}
    (tmp_path / "p.yaml").write_text("\n---\n".join(json.dumps(task | small) for task in tasks))
    printed = await cli(cluster, "berlin", "submit", tmp_path / "p.yaml", "--follow")
    assert f"500 {marks['output']}\nconsume |     500 {marks['env']}" in printed
    assert marks["env"] in await cli(cluster, "berlin", "task", "list", "produce")
    assert not leaked(cluster, marks)


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_a_third_region_fetches_the_payload_after_one_copy_is_lost(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    """This test comes last, because it leaves Berlin stopped."""
    marks = canaries("third")
    (tmp_path / "input").write_text(marks["data"])
    data = (DataItem(name="x", uri="file:input"),)
    spec = user.spec('cat "$INTERTIE_DATA_X"', residency=EU, data=data, large=True)
    blockers = [
        await user.submit("sleep 600", large=True, placement=Placement(only=(region,)))
        for region in ("berlin", "paris")
    ]
    for blocker in blockers:
        await user.wait_running(blocker)
    gate = await user.submit("true", placement=Placement(only=("hamburg",)))
    task = await user.create(changed(spec, depends_on=(gate.id,)), base=tmp_path)
    await asyncio.to_thread(cluster.stop_region, "berlin", kill=True)
    await asyncio.to_thread(cluster.join_region, "hamburg")
    await asyncio.to_thread(cluster.approve_region, "hamburg", "a test")
    await asyncio.to_thread(cluster.join_region, "hamburg")
    await asyncio.to_thread(cluster.start_region, "hamburg")
    task = await user.wait(task, 180)
    assert (task.state, task.region) == (TaskState.SUCCEEDED, "hamburg")
    assert await user.logs(task) == marks["data"].encode()
    assert leaked(cluster, marks) == set()
