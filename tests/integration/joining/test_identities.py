"""Certificate renewal, and bans of identities that are in use."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.errors import IntertieError, Reason
from intertie.identity.load import PENDING_KEY, load
from intertie.model.spec import RunSpec, TaskSpec
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.transport.renewal import Renewal
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

TD = "intertie.example"
CUT_WITHIN_S = 5


def joined(harness: JoinHarness, name: str = "ann") -> Path:
    """Enroll a project member with contexts in `<name>.toml`, and return the identity path."""
    harness.join(
        harness.token("client", "--project", "demo", "--name", name), config=f"{name}.toml"
    )
    return Path(load_contexts(harness.path / f"{name}.toml").get().identity)


def renewal_of(connection: Any) -> Renewal:
    found = connection._renewal._renewal
    assert isinstance(found, Renewal)
    return found


async def to_the_end(stream: AsyncIterator[object]) -> None:
    async for _ in stream:
        pass


def serial(path: Path) -> str:
    return load(path, TD).identity.serial


def test_user_joins_and_the_client_renews_its_certificate(harness: JoinHarness) -> None:
    identity = joined(harness)
    before = serial(identity)

    async def scenario() -> None:
        async with AdminClient(load_contexts(harness.path / "ann.toml").get().federation()) as ann:
            renewal = renewal_of(ann.connection)
            await renewal.renew()
            assert (await ann.who_am_i()).subject == f"spiffe://{TD}/project/demo/ann"

    asyncio.run(scenario())
    assert serial(identity) != before
    assert not (identity / PENDING_KEY).exists()
    [listed] = harness.json("admin", "identity", "list")["identities"]
    assert listed["serial"] == serial(identity)


@pytest.mark.parametrize("role", ["billing", "billing-reader"])
def test_repeated_join_creates_one_identity(harness: JoinHarness, role: str) -> None:
    token = harness.token(role, "--name", "erp")
    for _ in range(2):
        assert (
            f"joined as spiffe://{TD}/{role}/erp" in harness.join(token, config="erp.toml").stdout
        )
    assert harness.json("auth", "whoami", config="erp.toml")["role"] == role
    assert len(harness.json("admin", "identity", "list")["identities"]) == 1


def test_token_can_be_read_from_stdin(harness: JoinHarness) -> None:
    token = harness.token("admin", "--name", "bob")
    environment = {"INTERTIE_CONFIG": str(harness.path / "bob.toml")}
    argv = ["join", "-", "--endpoint", harness.endpoint]
    assert CliRunner().invoke(app, argv, input=f"{token}\n", env=environment).exit_code == 0
    assert harness.json("auth", "whoami", config="bob.toml")["role"] == "admin"


@pytest.mark.alone
@pytest.mark.parametrize("harness", ["store", "etcd"], indirect=True)
def test_ban_closes_an_open_stream_within_five_seconds(harness: JoinHarness) -> None:
    joined(harness)
    context = load_contexts(harness.path / "ann.toml").get()

    async def scenario() -> Reason:
        async with (
            Client(context.federation(), project="demo") as ann,
            AdminClient(load_contexts(harness.path / "admin.toml").get().federation()) as root,
        ):
            await ann.create_task(TaskSpec(run=RunSpec(command=("true",))))
            stream = ann.watch_tasks(send_initial=True)
            await anext(stream)
            await root.revoke(subject=f"spiffe://{TD}/project/demo/ann", reason="left")
            with pytest.raises(IntertieError) as caught:
                await asyncio.wait_for(to_the_end(stream), CUT_WITHIN_S)
            return caught.value.reason

    assert asyncio.run(scenario()) is Reason.BANNED
    assert "is banned" in harness.cli("auth", "whoami", config="ann.toml", expect=6).output
    [listed] = harness.json("admin", "identity", "list")["identities"]
    assert listed["banned"]


def test_ban_of_a_serial_frees_the_name_for_a_new_key(harness: JoinHarness) -> None:
    stolen = serial(joined(harness))
    harness.cli("admin", "identity", "revoke", stolen.upper(), "--reason", "stolen laptop")
    assert "is banned" in harness.cli("auth", "whoami", config="ann.toml", expect=6).output
    joined(harness)
    assert harness.json("auth", "whoami", config="ann.toml")["project"] == "demo"
    harness.cli("admin", "identity", "revoke", "no-hex", "--reason", "x", expect=2)
    harness.cli(
        "admin", "identity", "revoke", "spiffe://other.example/x", "--reason", "x", expect=6
    )


def test_ban_of_a_scheduler_closes_its_session(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    harness.serve_region(tmp_path / "eu")
    eventually_sync(lambda: harness.reachability("eu") == "REACHABILITY_REACHABLE", what="eu")
    harness.cli("admin", "identity", "revoke", f"spiffe://eu.{TD}/scheduler", "--reason", "stolen")
    eventually_sync(lambda: harness.reachability("eu") != "REACHABILITY_REACHABLE", what="cut")


def test_node_renews_its_certificate_with_the_region(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    harness.use_region_address("eu", region)
    token = harness.token("node", config="eu.toml")
    harness.join_node(token, tmp_path / "n1", region, "n1")
    agent = harness.serve_agent(tmp_path / "n1")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1"], what="the node")
    before = serial(tmp_path / "n1" / "identity")
    harness.background.run(agent._renewal.renew())
    assert serial(tmp_path / "n1" / "identity") != before
    [used] = harness.json("admin", "token", "list", config="eu.toml")["tokens"]
    assert used["uses"] == 1
    result = harness.join_node(token, tmp_path / "n2", region, "n2", expect=6)
    assert "was used already, for another key" in result.output


def test_scheduler_renews_its_certificate_with_its_own_ca(
    harness: JoinHarness, tmp_path: Path
) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    before = serial(tmp_path / "eu" / "identity")
    renewal = region._renewal
    assert renewal is not None
    harness.background.run(renewal.renew())
    assert serial(tmp_path / "eu" / "identity") != before
    harness.use_region_address("eu", region)
    assert harness.nodes("eu.toml") == []


def test_node_token_can_be_revoked(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    region = harness.serve_region(tmp_path / "eu")
    harness.use_region_address("eu", region)
    token = harness.token("node", "--max-uses", "5", "--network", "10.0.0.0/8", config="eu.toml")
    result = harness.join_node(token, tmp_path / "n1", region, "n1", expect=6)
    assert "may not be used from 127.0.0.1" in result.output
    [listed] = harness.json("admin", "token", "list", config="eu.toml")["tokens"]
    id_ = listed["name"].removeprefix("joinTokens/")
    harness.cli("admin", "token", "revoke", id_, "--reason", "printed", config="eu.toml")
    result = harness.join_node(token, tmp_path / "n1", region, "n1", expect=6)
    assert "was revoked" in result.output
    wrong = harness.join(token, "--dir", str(tmp_path / "n1"), expect=6)
    assert "nodes join at their region" in wrong.output
