"""A client that knows only `proto/` works with a federation in China and its data in the EU."""

import asyncio
import hashlib
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from devcluster.plan import ClusterPlan
from intertie.api.federation.v1 import secret_service_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2 import StatBlobsRequest, UploadBlobRequest
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.regional.v1.payload_service_pb2 import StorePayloadRequest
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceStub
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.gateway import Scope
from intertie.model.project import ProjectTrust
from intertie.model.spec import FileRef, PayloadRef, Placement, Residency, TaskSpec
from intertie.rules.residency.payload import without_payload
from intertie.sdk.calls.upload import Uploader
from intertie.sdk.client import Client
from intertie.sdk.connection import Connection
from intertie.sdk.projects import ProjectClient
from intertie.wire.payloads import encode_payload
from intertie.wire.tasks import spec_to_pb
from tests.e2e.test_data_path import canaries, cli, found, leaked, received
from tests.support.cluster import RealCluster, User, make_cluster, separate_regions
from tests.support.node_examples import install_node_examples
from tools.environment import ROOT

pytestmark = pytest.mark.heavy

PARENT = "projects/demo"
GERMANY = Residency(within=("DE",))
WRITE_500 = 'cd "$INTERTIE_OUTPUT_DIR"; mkdir d; for i in $(seq 500); do echo file $i > d/$i; done'
FILES = {f"d/{i}": b"file %d\n" % i for i in range(1, 501)}


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    regions = [
        {"id": id_, "jurisdiction": path, "agents": 1, "coordinates": [50, 9], "gateway": True}
        for id_, path in {"china": "CN", "berlin": "DE/DE-BE", "hamburg": "DE/DE-HH"}.items()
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
    async with Client.from_context("berlin", config=cluster.layout.context_file) as client:
        yield User(client)


async def read(server: Connection, method: str, request: Any) -> bytes:
    return b"".join([each.data async for each in server.stream(TaskServiceStub, method, request)])


async def listed(server: Connection, name: str, **fields: Any) -> list[pb.TaskOutput]:
    request = pb.ListTaskOutputsRequest(parent=name, page_size=200, **fields)
    pages = server.pages(TaskServiceStub, "ListTaskOutputs", request)
    return [output async for page in pages for output in page.outputs]


async def create(user: User, spec: TaskSpec) -> None:
    request = pb.CreateTaskRequest(
        parent=PARENT, spec=spec_to_pb(spec), request_id=SystemIds().uuid7()
    )
    await user.client.connection.unary(TaskServiceStub, "CreateTask", request)


@pytest.mark.parametrize("residency", [Residency(), changed(GERMANY, allow_relay=True)])
@pytest.mark.parametrize("at_gateway", [False, True])
async def test_both_servers_serve_logs_and_single_files(
    user: User, residency: Residency, at_gateway: bool
) -> None:
    script = f"echo hello; {WRITE_500}; : > empty; seq 99999 > big; yes | head -c 9M > chunks"
    task = await user.submit(script, residency=residency, placement=Placement(only=("berlin",)))
    name, server = str(task.name), user.client.connection
    if at_gateway:
        server = server.gateway("berlin", Scope.TASK, name)
    follow = pb.ReadTaskLogsRequest(name=name, follow=True)
    assert await read(server, "ReadTaskLogs", follow) == b"hello\n"
    await user.wait(task)

    files = FILES | {"empty": b"", "big": b"".join(b"%d\n" % i for i in range(1, 100_000))}
    files["chunks"] = b"y\n" * (9 << 19)
    assert [(each.path, each.sha256) for each in await listed(server, name)] == [
        (path, hashlib.sha256(files[path]).hexdigest()) for path in sorted(files)
    ]
    for path, run, offset in [
        ("d/7", 0, 0),
        ("d/99", 1, 3),
        ("empty", 1, 0),
        ("big", 0, 70_000),
        ("chunks", 1, (8 << 20) - 3),
    ]:
        request = pb.ReadTaskOutputRequest(name=name, path=path, run=run, offset=offset)
        assert await read(server, "ReadTaskOutput", request) == files[path][offset:]
    for path, run, offset, reason in [
        ("d/501", 1, 0, Reason.NOT_FOUND),
        ("d/1", 2, 0, Reason.NOT_FOUND),
        ("d/1", 1, 99, Reason.INVALID_FIELD),
        ("d/1", 0, -1, Reason.INVALID_FIELD),
    ]:
        request = pb.ReadTaskOutputRequest(name=name, path=path, run=run, offset=offset)
        with pytest.raises(IntertieError) as refused:
            await read(server, "ReadTaskOutput", request)
        assert refused.value.reason is reason


async def test_refusals_name_the_gateway_to_use(user: User) -> None:
    with pytest.raises(IntertieError, match="StorePayload") as refused:
        await create(user, user.spec("true", residency=GERMANY))
    assert "berlin" in refused.value.remedy

    task = await user.wait(await user.submit(WRITE_500, residency=GERMANY))
    name, federation = str(task.name), user.client.connection
    (other,) = {"berlin", "hamburg"} - {task.region}
    for server in (federation, federation.gateway(other, Scope.TASK, name)):
        with pytest.raises(IntertieError, match=f"gateway of {task.region}"):
            await listed(server, name)
        with pytest.raises(IntertieError, match=f"gateway of {task.region}"):
            await read(server, "ReadTaskLogs", pb.ReadTaskLogsRequest(name=name))


async def service_account(cluster: RealCluster) -> str:
    create = "auth credential create job --role project/demo --location DE/DE-BE -o name"
    return (await cli(cluster, "dev-admin", *create.split())).strip()


async def node(
    cluster: RealCluster, directory: Path, *options: str, secret: str = "a-long-secret"
) -> subprocess.CompletedProcess[str]:
    """Run `job/main.sh` of a directory with the Node example, as a service account in Berlin."""
    if not (directory / "examples").exists():
        install_node_examples(directory)
    variables = {"INTERTIE_CREDENTIAL": await service_account(cluster), "TOKEN": secret}
    command = "node examples/node/submit.mjs --dir job --out out --secret TOKEN ./main.sh"
    return await asyncio.to_thread(
        subprocess.run,
        [*command.split(), *options],
        cwd=directory,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=180,
    )


async def run_job(cluster: RealCluster, directory: Path, *options: str) -> dict[str, str]:
    """Run a job with the Node example, check its results, and return its canaries."""
    marks, job = canaries(str(directory)), directory / "job"
    (job / "sub" / "hollow").mkdir(parents=True)
    (job / "sub" / marks["workdir-name"]).write_text(marks["workdir"])
    (job / "link").symlink_to(f"sub/{marks['workdir-name']}")
    (job / "empty").touch()
    (job / "large").write_bytes(large := os.urandom(2 << 20))
    (job / "main.sh").write_text(
        "#!/bin/sh -e\n"
        'test -d sub/hollow; cat empty link; printf %s "$TOKEN" | sha256sum\n'
        f'cp large "$INTERTIE_OUTPUT_DIR/{marks["output-name"]}"; {WRITE_500}\n'
    )
    (job / "main.sh").chmod(0o755)
    done = await node(cluster, directory, *options, secret=marks["secret"])
    assert done.returncode == 0, done.stderr
    digest = hashlib.sha256(marks["secret"].encode()).hexdigest()
    assert done.stdout == f"{marks['workdir']}{digest}  -\n"
    out = directory / "out"
    files = {str(f.relative_to(out)): f.read_bytes() for f in out.rglob("*") if f.is_file()}
    assert files == FILES | {marks["output-name"]: large}
    return marks


async def test_node_keeps_a_restricted_job_from_the_federation(
    cluster: RealCluster, tmp_path: Path
) -> None:
    assert not leaked(cluster, await run_job(cluster, tmp_path / "de", "--within", "DE"))
    unrestricted = await run_job(cluster, tmp_path / "anywhere")
    assert leaked(cluster, unrestricted) == {"workdir", "workdir-name", "secret", "output-name"}


async def test_the_trust_and_residency_of_a_project_bind_any_client(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    async def chunks() -> AsyncIterator[UploadBlobRequest]:
        yield UploadBlobRequest(
            residency={}, sha256=hashlib.sha256(b"x").hexdigest(), size_bytes=1, data=b"x"
        )

    async with ProjectClient.from_context("dev-admin", config=cluster.layout.context_file) as admin:
        await admin.set_trust("demo", ProjectTrust(regions=("hamburg", "china"), within=("DE",)))
        try:
            marks = await run_job(cluster, tmp_path)
            assert not leaked(cluster, marks)
            assert not found(received(cluster, ["berlin"]), marks)

            federation = user.client.connection
            with pytest.raises(IntertieError, match="gateway of hamburg,"):
                await federation.send(BlobServiceStub, "UploadBlob", chunks(), None)
            secret = secret_service_pb2.SetSecretRequest(parent=PARENT, secret="A", value=b"x")
            with pytest.raises(IntertieError, match="PutCiphertext"):
                await federation.unary(SecretServiceStub, "SetSecret", secret)
            ref = PayloadRef(sha256="a" * 64, regions=("hamburg",))
            with pytest.raises(IntertieError, match="weaker residency"):
                await create(user, changed(without_payload(user.spec("true")), payload=ref))
        finally:
            await admin.set_trust("demo", ProjectTrust())


@pytest.mark.parametrize(
    "change",
    [
        'residency {within: "CN"}',
        "residency {allow_relay: true}",
        'run {secrets: "ANOTHER"}',
        'data {name: "loot", uri: "task:another"}',
        f'payload {{sha256: "{"0" * 64}"}}',
    ],
)
async def test_clients_refuse_a_spec_that_a_gateway_has_changed(
    cluster: RealCluster, user: User, tmp_path: Path, change: str
) -> None:
    (tmp_path / "job").mkdir()
    before = [task.id async for task in user.client.list_tasks()]
    lie = cluster.layout.process("berlin") / "changed-spec.txtpb"
    lie.write_text(change)
    try:
        done = await node(cluster, tmp_path, "--within", "DE/DE-BE")
        assert "The gateway of berlin returned a changed spec" in done.stderr
        with pytest.raises(IntertieError, match="berlin returned a changed spec"):
            await user.submit("true", residency=Residency(within=("DE/DE-BE",)))
        assert [task.id async for task in user.client.list_tasks()] == before

        task = await user.wait(await user.submit("true", residency=GERMANY))
        assert task.spec is not None
        assert task.spec.payload is not None
        assert task.spec.payload.regions == ("hamburg",)
    finally:
        lie.unlink()


async def test_a_server_in_the_wrong_country_refuses_the_uploads_of_the_sdk(user: User) -> None:
    federation, content = user.client.connection, os.urandom(100)
    ref = FileRef(path="code", sha256=hashlib.sha256(content).hexdigest(), size=len(content))
    china, berlin = (federation.gateway(each, Scope.UPLOAD, PARENT) for each in ("china", "berlin"))
    for server in (federation, china):
        with pytest.raises(IntertieError) as refused:
            await Uploader(server, residency=GERMANY).upload({ref: content})
        assert refused.value.reason is Reason.RESIDENCY_VIOLATION
        request = StatBlobsRequest(sha256=[ref.sha256])
        (stat,) = (await server.unary(BlobServiceStub, "StatBlobs", request)).blobs
        assert (stat.exists, stat.size_bytes) == (False, 0)
    assert await Uploader(berlin, residency=GERMANY).upload({ref: content}) == len(content)

    for server in (federation, china):
        with pytest.raises(IntertieError, match="residency: is required"):
            await Uploader(server, residency=None).upload({ref: content})

    # An upload that claims to be for anywhere stays only until the gateway refuses its task.
    await Uploader(china).upload({ref: content})
    spec = changed(user.spec("true", residency=GERMANY), payload=PayloadRef(salt="a" * 64))
    spec = changed(spec, run=changed(spec.run, files=(ref,)))
    store = StorePayloadRequest(parent=PARENT, serialized_spec=encode_payload(spec))
    with pytest.raises(IntertieError, match="may not be stored in CN"):
        await china.unary(PayloadServiceStub, "StorePayload", store)
    (stat,) = (await china.unary(BlobServiceStub, "StatBlobs", request)).blobs
    assert not stat.exists


async def test_go_needs_one_secret_and_survives_a_restart_of_the_federation(
    cluster: RealCluster, tmp_path: Path
) -> None:
    program, job, go_on = tmp_path / "submit", tmp_path / "job", cluster.layout.root / "go-on"
    await asyncio.to_thread(subprocess.run, [ROOT / "examples/go/build.sh", program], check=True)
    marks = canaries(str(tmp_path))
    (job / "sub" / "hollow").mkdir(parents=True)
    (job / "sub" / marks["workdir-name"]).write_text(marks["workdir"])
    (job / "link").symlink_to(f"sub/{marks['workdir-name']}")
    (job / "empty").touch()
    (job / "large").write_bytes(large := os.urandom(3 << 19))
    script = f"""
        until test -e {go_on}; do sleep 0.1; done
        test -d sub/hollow; cat empty link; cp empty large "$INTERTIE_OUTPUT_DIR"; {WRITE_500}
    """
    process = await asyncio.create_subprocess_exec(
        *(program, "-dir", job, "-out", tmp_path / "out", "-within", "DE", "-max-rtt", "5s"),
        *("sh", "-ec", script),
        env={"INTERTIE_CREDENTIAL": await service_account(cluster)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert process.stderr is not None
    try:
        async with asyncio.timeout(180):
            before = await process.stderr.readuntil(b"TASK_STATE_RUNNING")
            (replica,) = cluster.description.replicas
            cluster.crash(replica)
            go_on.touch()
            await asyncio.to_thread(cluster.heal)
            log, after = await process.communicate()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    assert process.returncode == 0, before + after
    assert b"got a certificate" in after
    assert b"TASK_STATE_SUCCEEDED" in after
    assert log.decode() == marks["workdir"]
    out = tmp_path / "out"
    files = {str(f.relative_to(out)): f.read_bytes() for f in out.rglob("*") if f.is_file()}
    assert files == FILES | {"empty": b"", "large": large}
    assert not leaked(cluster, marks)


async def test_outputs_of_runs_in_two_regions(cluster: RealCluster, user: User) -> None:
    script = 'cd "$INTERTIE_OUTPUT_DIR"; echo x | tee both "$(mktemp own.XXXXXXXX)"; false'
    first = await user.wait(
        await user.submit(script, attempts=1, residency=changed(GERMANY, allow_relay=True))
    )
    name, federation = str(first.name), user.client.connection
    (second,) = {"berlin", "hamburg"} - {first.region}
    await cli(cluster, "dev-admin", "region", "cordon", first.region, "--reason", "a test")
    try:
        assert (await user.wait(await user.client.retry_task(name))).region == second
    finally:
        await cli(cluster, "dev-admin", "region", "uncordon", first.region, "--reason", "a test")

    combined = await listed(federation, name)
    assert [each.run for each in combined] == [2, 2]
    earlier = await listed(federation, name, run=1)
    own = {each.run: each.path for each in (*earlier, *combined) if each.path != "both"}
    old, new = (federation.gateway(each, Scope.TASK, name) for each in (first.region, second))
    page = await new.unary(
        TaskServiceStub, "ListTaskOutputs", pb.ListTaskOutputsRequest(parent=name)
    )
    assert {each.path for each in page.outputs} == {own[2], "both"}
    assert {each.path for each in await listed(old, name, run=1)} == {own[1], "both"}
    with pytest.raises(IntertieError, match=f"gateway of {second}"):
        await read(old, "ReadTaskOutput", pb.ReadTaskOutputRequest(name=name, path="both"))
