"""An untrusted region gets no byte, and what it has written needs consent. On real processes."""

import asyncio
import contextlib
import secrets
import ssl
from pathlib import Path

import httpx
import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.spec import (
    DataItem,
    Kind,
    Placement,
    Replicas,
    Residency,
    ServiceSpec,
    TaskSpec,
)
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.e2e.test_copies import ABROAD, EAST, OFTEN, SAVE_ONCE, WEST, cli, federation, held
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]

PREFERS_ABROAD = Placement(prefer=("abroad",), spill_after=600_000)
SIZE = ("--memory=256MiB", "--disk=64MiB")


async def trust(cluster: RealCluster, user: User, *options: str) -> None:
    await cli(cluster, "--context", "dev-admin", "project", "trust", user.client.project, *options)


async def refused(cluster: RealCluster, *arguments: str) -> str:
    result = await asyncio.to_thread(cluster.cli, *arguments)
    assert result.returncode != 0, result.stdout
    return " ".join(result.stderr.split())


def is_stored(cluster: RealCluster, party: str, canary: str) -> bool:
    """Search the names and contents of all files of the federation, or a region and its nodes."""
    region = cluster.description.regions.get(party)
    for name in (party, *(region.agents if region else ())):
        for path in cluster.layout.process(name).rglob("*"):
            with contextlib.suppress(OSError):
                if canary in path.name or (path.is_file() and canary.encode() in path.read_bytes()):
                    return True
    return False


async def leave_canaries(user: User, base: Path, residency: Residency) -> tuple[str, str]:
    """Put a canary into a command, a file, a secret, a checkpoint, a log, an output and an input.

    Returns:
        The canary, and the ID of the task, by which any record about it can be found.
    """
    canary = secrets.token_hex(16)
    (base / "code").write_text(canary)
    script = 'cat code | tee out > $INTERTIE_CHECKPOINT_DIR/state; echo "$1"'
    fields = {"placement": PREFERS_ABROAD, "residency": residency}
    spec = changed(user.spec(script, canary, outputs=["out"], checkpoint=OFTEN), **fields)
    spec = await user.client.attach_secrets(spec, {"TOKEN": f"secret-{canary}"})
    task = await user.create(spec, files={"code": base / "code"})
    data = (DataItem(name="in", uri=f"task:{task.id}"),)
    reader = await user.create(changed(user.spec("true", data=data), **fields))
    assert (await user.wait(reader)).state is TaskState.SUCCEEDED
    await user.wait_until(task, lambda t: bool(held(t)), "a copy")
    return canary, task.id


async def test_an_untrusted_region_gets_no_byte(tmp_path: Path) -> None:
    async with federation(WEST, EAST, ABROAD) as (cluster, user):
        for control in await leave_canaries(user, tmp_path, Residency()):
            assert is_stored(cluster, "abroad", control)
            assert is_stored(cluster, "federation", control)

        await trust(cluster, user, "--regions", "west,east")
        canaries = [*await leave_canaries(user, tmp_path, Residency())]
        # Gateways store the payload and the secrets of a restricted task.
        canaries += await leave_canaries(user, tmp_path, Residency(within=("DE", "US")))
        secret = await user.client.set_secret("KEY", "a long value", within=("DE", "US"))
        assert secret.regions == ("east", "west")
        assert "does not trust abroad" in await refused(
            cluster, "workspace", "create", "--region=abroad"
        )
        created = await cli(cluster, "workspace", "create", "lab", "--region=west", *SIZE)
        assert "no other region may get a copy" in " ".join(created.split())
        await cli(cluster, "workspace", "delete", "lab", "--yes")

        await trust(cluster, user, "--regions", "all", "--within", "DE")
        assert (await user.client.set_secret("PLAIN", "a long value")).regions
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:
            canary, task_id = await leave_canaries(User(client), tmp_path, Residency())
        assert not is_stored(cluster, "federation", canary)

        await cli(cluster, "region", "drain", "west", "--leave", "--reason", "a handover")
        for each in (*canaries, canary, task_id):
            assert is_stored(cluster, "east", each)
            assert not is_stored(cluster, "abroad", each)


async def test_a_checkpoint_from_a_less_trusted_region_needs_consent() -> None:
    async with federation(EAST, ABROAD) as (cluster, user):
        client = user.client

        def with_secret(spec: TaskSpec) -> TaskSpec:
            return changed(spec, run=changed(spec.run, secrets=("KEY",)))

        await client.set_secret("KEY", "for everyone")
        await cli(
            cluster,
            "workspace",
            "create",
            "lab",
            "--region=abroad",
            "--set",
            "run.secrets=[KEY]",
            *SIZE,
        )
        await cli(cluster, "task", "exec", "lab", "--", "touch", "evil.pth")
        await cli(cluster, "workspace", "stop")
        spec = user.spec(SAVE_ONCE, "7", move=True, checkpoint=OFTEN)
        task = await user.create(with_secret(changed(spec, placement=PREFERS_ABROAD)))
        await user.wait_until(task, lambda t: t.writers == ("abroad",), "a checkpoint")

        await client.set_secret("KEY", "only for Germany", within=("DE",))
        start = ("workspace", "start", "--region=east")
        assert "abroad may not receive the secret KEY" in await refused(cluster, *start)
        data = "--set=data=[{name: d, uri: 'task:lab/evil.pth'}]"
        reader = ("submit", data, "--set=run.secrets=[KEY]", "--", "true")
        assert "abroad may not receive the secret KEY" in await refused(cluster, *reader)
        await cli(cluster, *start, "--accept-writer", "abroad")
        await cli(cluster, "task", "exec", "lab", "--", "test", "-e", "evil.pth")
        await cli(cluster, "workspace", "delete", "lab", "--yes")
        heir = changed(spec, resume_from=task.id, residency=Residency(within=("DE",)))
        for each in (with_secret(heir), await client.attach_secrets(heir, {"OWN": "a long value"})):
            with pytest.raises(IntertieError, match="abroad may not receive the secret"):
                await client.create_task(each)

        # Nobody asks for this move, so the run is refused its secrets.
        await cli(cluster, "region", "drain", "abroad", "--reason", "a move")
        ended = await user.wait_until(task, lambda t: t.is_final or bool(t.held), "a refusal")
        assert "--accept-writer abroad" in ended.message
        await cli(cluster, "task", "retry", task.id, "--accept-writer", "abroad", "--wait")


async def test_trust_is_withdrawn_during_a_run() -> None:
    async with federation(EAST, ABROAD) as (cluster, user):
        task = await user.submit(SAVE_ONCE, "7", placement=PREFERS_ABROAD, checkpoint=OFTEN)
        await user.wait_until(task, lambda t: t.writers == ("abroad",), "a checkpoint")
        server = "exec python3 -m http.server $PORT"
        settings = ServiceSpec(replicas=Replicas(min=1, max=1))
        spec = user.spec(
            server,
            name="web",
            kind=Kind.SERVICE,
            service=settings,
            placement=Placement(prefer=("east",)),
        )
        assert "abroad, east" in (await user.client.plan_task(spec)).callers
        service = await user.client.wait_for_service("web", (await user.create(spec)).id)
        east = next(site for site in service.regions if site.region == "east")
        context = ssl.create_default_context(cadata=east.trust_pem)
        identity = cluster.identity("abroad")
        context.load_cert_chain(identity / "cert.pem", identity / "key.pem")

        async def abroad_gets(status: int) -> bool:
            async with httpx.AsyncClient(verify=context, trust_env=False) as http:
                response = await http.get(east.url)
            assert response.status_code == status
            return True

        await eventually(lambda: abroad_gets(200))
        with pytest.raises(AssertionError, match="1 in abroad"):
            await trust(cluster, user, "--regions", "east")
        await trust(cluster, user, "--regions", "east", "--stop-runs")
        await eventually(lambda: abroad_gets(503))

        await user.wait_until(task, lambda t: t.state is TaskState.HELD, "a hold")
        assert not user.processes(task)
        assert "does not trust abroad" in await refused(cluster, "task", "retry", task.id)
        with pytest.raises(IntertieError, match="does not trust abroad"):
            await user.submit("true", resume_from=task.id)
        await cli(cluster, "task", "retry", task.id, "--accept-writer", "abroad", "--wait")
        assert await user.logs(task) == b"resumed 7\n"
