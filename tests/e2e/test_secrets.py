"""Secrets on real processes: delivered to the run, masked in its logs, and on no disk in clear."""

import hashlib
import json
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from devcluster.cluster import Cluster
from devcluster.plan import read_plan
from intertie.api.federation.v1.secret_service_pb2 import GetRunSecretsRequest
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.spec import Placement, Residency, TaskSpec
from intertie.model.states import FailureClass, TaskState
from intertie.sdk.client import Client
from intertie.sdk.connection import Connection
from intertie.sdk.contexts import load_contexts
from tests.support.canaries import files_with
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually_sync

PRINT_DIGEST = 'printf %s "$TOKEN" | sha256sum'
PLAN = """
federation = "cn"
policy = "policy.yaml"
readers = {demo = "DE"}

[[region]]
id = "cn"
jurisdiction = "CN"
place = "Gui'an"
coordinates = [26.41, 106.46]
agents = 1

[[region]]
id = "eu-gateway"
jurisdiction = "DE"
place = "Frankfurt"
coordinates = [50.11, 8.68]
agents = 1

[[region]]
id = "eu-closed"
jurisdiction = "FR"
place = "Paris"
coordinates = [48.86, 2.35]
agents = 1
gateway = false
"""


def digest(value: str) -> bytes:
    return hashlib.sha256(value.encode()).hexdigest().encode()


def with_token(spec: TaskSpec) -> TaskSpec:
    return changed(spec, run=changed(spec.run, secrets=("TOKEN",)))


async def test_secret_reaches_only_the_run_and_is_masked(
    cluster: RealCluster, user: User, ids: SystemIds
) -> None:
    value = f"hf_{ids.token_hex(16)}"
    stored = cluster.cli("secret", "set", "TOKEN", stdin=f"{value}\n")
    assert stored.returncode == 0, stored.stderr
    # The pause splits the value between two reads of the supervisor.
    script = f"""{PRINT_DIGEST}; echo "whole $TOKEN" >&2
        printf 'split %.9s' "$TOKEN"; sleep 0.2; echo "${{TOKEN#?????????}} end"; sleep 600"""
    task = await user.create(with_token(user.spec(script)))
    assert await user.wait_for_log(task, b" end") == digest(value) + b"  -\nsplit *** end\n"
    assert await user.logs(task, "stderr") == b"whole ***\n"
    assert files_with(cluster.layout.root, value) == []

    request = GetRunSecretsRequest(task=str(task.name), run=1)
    with pytest.raises(IntertieError) as refused:
        await user.client.connection.unary(SecretServiceStub, "GetRunSecrets", request)
    assert refused.value.reason is Reason.PERMISSION_DENIED
    holder = (await user.wait_running(task)).node
    other = next(name for name in ("agent-1", "agent-2") if name != holder)
    region = load_contexts(cluster.layout.context_file).get("dev").pool()
    connection = Connection(replace(region, identity=cluster.identity(other)))
    try:
        with pytest.raises(IntertieError, match="holds no such run"):
            await connection.unary(SecretServiceStub, "GetRunSecrets", request)
    finally:
        await connection.close()

    (listed,) = json.loads(cluster.cli("secret", "list", "-o", "json").stdout)["secrets"]
    assert set(listed) == {"name", "update_time", "updated_by"}
    await user.client.delete_secret("TOKEN")
    with pytest.raises(IntertieError, match="has no secret TOKEN"):
        await user.create(with_token(user.spec("true")))


async def test_submitted_value_belongs_to_the_task_and_survives_a_retry(
    cluster: RealCluster, user: User, ids: SystemIds
) -> None:
    value = ids.token_hex(16)
    await user.client.set_secret("TOKEN", "the value of the project")
    spec = await user.client.attach_secrets(user.spec(f"{PRINT_DIGEST}; exit 1"), {"TOKEN": value})
    task = await user.create(spec)
    assert (await user.wait(task)).state is TaskState.FAILED
    await user.client.delete_secret("TOKEN")
    await user.client.retry_task(str(task.name))
    assert len((await user.wait(task)).runs) == 2
    assert digest(value) in await user.logs(task, run=1)
    assert digest(value) in await user.logs(task, run=2)
    assert await user.client.list_secrets() == []
    assert files_with(cluster.layout.root, value) == []


async def test_command_line_submits_the_current_directory_with_a_secret(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    del user  # It waits for the nodes.
    (tmp_path / "job.sh").write_text(f'echo "$GREETING $1 $TOKEN"; {PRINT_DIGEST}')
    options = ("--cpu", "0.2", "--env", "GREETING=a: #b", "--secret", "TOKEN", "--follow")
    command = ("sh", "job.sh", "--help")
    done = cluster.cli("submit", *options, "--", *command, cwd=tmp_path, env={"TOKEN": "hunter2"})
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"a: #b --help ***\n{digest('hunter2').decode()}  -\n"


async def test_retry_after_the_secret_was_deleted_fails_with_its_name(user: User) -> None:
    await user.client.set_secret("TOKEN", "soon deleted")
    task = await user.wait(await user.create(with_token(user.spec("exit 1"))))
    await user.client.delete_secret("TOKEN")
    await user.client.retry_task(str(task.name))
    ended = await user.wait(task)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert "has no secret TOKEN" in ended.message


@pytest.fixture
def regions() -> Iterator[Cluster]:
    """A federation in CN, and two regions in the EU of which one has a gateway."""
    root = Path(tempfile.mkdtemp(prefix="it2-", dir="/tmp"))
    root.chmod(0o711)
    (root / "regions.toml").write_text(PLAN)
    (root / "policy.yaml").write_text("description: test\nzones: {EU: [DE, FR]}\n")
    cluster = RealCluster(root / "dev")
    try:
        cluster.up(plan=read_plan(root / "regions.toml"))
        yield cluster
    finally:
        cluster.end()
        shutil.rmtree(root, ignore_errors=True)


@pytest.mark.heavy
async def test_restricted_secret_stays_in_its_zone(regions: Cluster, ids: SystemIds) -> None:
    value, root = ids.token_hex(16), regions.layout.root
    async with Client.from_context("dev", config=regions.layout.context_file) as client:
        user = User(client)
        secret = await client.set_secret("TOKEN", value, within=["EU"])
        assert secret.regions == ("eu-gateway",)
        (ciphertext,) = root.glob("*/**/secrets/demo/*")
        spec = with_token(user.spec(PRINT_DIGEST))
        with pytest.raises(IntertieError, match="TOKEN must stay within EU"):
            await user.create(changed(spec, placement=Placement(only=("cn",))))
        with pytest.raises(IntertieError, match="region in its area has a gateway"):
            await client.set_secret("OTHER", value, within=["FR"])

        # The region without a gateway fetches the ciphertext from the other one.
        task = await user.create(changed(spec, placement=Placement(never=("eu-gateway",))))
        assert (await user.wait(task)).region == "eu-closed"
        assert digest(value) in await user.logs(task)

        # The secret narrows the placement, which must not make a repeated request look new.
        wider = changed(spec, residency=Residency(within=("DE", "CN")))
        request_id = "3f2b8c1e-5d4a-4e6f-9a7b-0c1d2e3f4a5b"
        task = await client.create_task(wider, request_id=request_id)
        assert (await client.create_task(wider, request_id=request_id)).id == task.id
        assert (await user.wait(task)).state is TaskState.SUCCEEDED

        own = ids.token_hex(16)
        restricted = changed(spec, residency=Residency(within=("DE",)))
        task = await user.create(await client.attach_secrets(restricted, {"TOKEN": own}))
        assert (await user.wait(task)).state is TaskState.SUCCEEDED
        assert digest(own) in await user.logs(task)
        assert len(list(ciphertext.parent.iterdir())) == 2
        assert files_with(root, value) == files_with(root, own) == []

        await client.delete_secret("TOKEN")
        eventually_sync(lambda: not ciphertext.exists(), what="the deletion of the ciphertext")


async def test_a_highlighted_secret_is_masked_in_the_diagnosis(
    cluster: RealCluster, user: User, ids: SystemIds
) -> None:
    value = f"hf_{ids.token_hex(16)}"
    assert cluster.cli("secret", "set", "TOKEN", stdin=f"{value}\n").returncode == 0
    script = r"""printf 'KeyError: hf_\033[1m%s\033[0m\n' "${TOKEN#hf_}" >&2; exit 1"""
    ended = await user.wait(await user.create(with_token(user.spec(script))))
    assert ended.message == "it exited with code 1: KeyError: ***"


@pytest.mark.parametrize("value", ["1", "long-enough"])
async def test_a_short_value_gets_a_warning(
    user: User, caplog: pytest.LogCaptureFixture, value: str
) -> None:
    await user.client.set_secret("SHORT", value)
    await user.client.delete_secret("SHORT")
    assert ("Logs will show ***" in caplog.text) == (value == "1")
