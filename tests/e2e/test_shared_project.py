"""Two members of one project on a real node: workspaces and secrets are private until shared."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from devcluster.layout import REGION, TRUST_DOMAIN
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.spiffe import Role
from intertie.model.gateway import Scope
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from intertie.sdk.connection import Connection
from intertie.transport.gateways import Target
from serverlib.rpc.methods import GATEWAY_RULES, METHODS
from tests.e2e.test_bad_peers import identity
from tests.e2e.test_workspaces import Lab
from tests.integration.federation.test_access import OF_REGIONS
from tests.support.cluster import SMALL, RealCluster, User
from tests.support.hostile.calls import send_bytes
from tests.support.waiting import WAIT_TIMEOUT_S, eventually


@pytest.fixture
async def bob(cluster: RealCluster, user: User, tmp_path: Path) -> AsyncIterator[Client]:
    project = user.client.project
    directory = identity(
        cluster, tmp_path / "bob", f"spiffe://{TRUST_DOMAIN}/project/{project}/bob"
    )
    endpoint = replace(user.client.connection.endpoint, identity=directory)
    async with Client(Connection(endpoint), project=project) as client:
        yield client


async def test_a_home_is_private_until_it_is_shared(
    cluster: RealCluster, user: User, bob: Client, tmp_path: Path
) -> None:
    lab = Lab(user.client)
    name = str((await lab.create()).task.name)
    try:
        await lab.run("echo password > token.txt")
        with pytest.raises(IntertieError, match="task share"):
            await Lab(bob).run("cat token.txt")
        await lab.stop()
        assert not [output async for output in bob.list_outputs(name)]
        resume = TaskSpec(run=RunSpec(command=("true",)), resources=SMALL, resume_from=name)
        copy = str((await user.wait(await user.client.create_task(resume))).name)
        plain = str((await user.wait(await user.submit("echo password > .token"))).name)
        for source in (name, copy, plain):
            with pytest.raises(IntertieError, match="task share"):
                await bob.download_checkpoint(await bob.get_checkpoint(source), tmp_path / "home")
            with pytest.raises(IntertieError, match="task share"):
                await bob.create_task(changed(resume, resume_from=source))

        await user.wait(await bob.create_task(changed(resume, resume_from="")))
        assert cluster.cli("task", "share", "lab", "bob").returncode == 0
        await bob.download_checkpoint(await bob.get_checkpoint(name), tmp_path / "home")
        assert (tmp_path / "home/token.txt").read_text() == "password\n"
        await lab.start()
        assert await Lab(bob).run("cat token.txt") == b"password\n"
    finally:
        await user.client.delete_workspace("lab")


async def test_a_task_gets_only_its_submitters_secrets_and_shared_ones(
    cluster: RealCluster, user: User, bob: Client
) -> None:
    ann = user.client

    async def assert_gets(client: Client, spec: TaskSpec, value: str) -> None:
        run = changed(spec.run, command=("sh", "-c", f'test "$LAB_TOKEN" = {value}'))
        task = await user.wait(await client.create_task(changed(spec, run=run)))
        assert task.state is TaskState.SUCCEEDED

    plain = TaskSpec(run=RunSpec(command=("true",), secrets=("LAB_TOKEN",)), resources=SMALL)
    await ann.set_secret("LAB_TOKEN", "personal-value")
    scoped = await ann.attach_secrets(plain, {"LAB_TOKEN": "submitted-value"}, request_id="seen")
    for spec in (scoped, plain):
        with pytest.raises(IntertieError, match="has no secret LAB_TOKEN"):
            await bob.create_task(spec)
    assert "LAB_TOKEN" not in [secret.name for secret in await bob.list_secrets()]

    await ann.set_secret("LAB_TOKEN", "shared-value", shared=True)
    await assert_gets(bob, scoped, "shared-value")
    assert (
        await bob.attach_secrets(plain, {"LAB_TOKEN": "planted-value"}, request_id="seen") == scoped
    )
    await assert_gets(ann, scoped, "submitted-value")
    await assert_gets(ann, plain, "personal-value")
    for shared in (False, True):
        await ann.delete_secret("LAB_TOKEN", shared=shared)
    usage = ("bill", "usage", "--by", "user", "-o", "csv")
    await eventually(lambda: ",bob," in cluster.cli(*usage).stdout, what="the usage of bob")


async def test_a_region_serves_no_member_without_a_capability(user: User) -> None:
    target = Target(REGION, Scope.UPLOAD, f"projects/{user.client.project}")
    channel, _ = await user.client.connection.gateways.open(target, lambda raw: raw)
    for method in {*OF_REGIONS, *GATEWAY_RULES}:
        with pytest.raises(
            IntertieError, match=r"(?i)needs a capability|may not call|not found|unimplemented"
        ):
            await send_bytes(channel, method, b"", WAIT_TIMEOUT_S)
        assert method in GATEWAY_RULES or Role.PROJECT not in METHODS[method]
