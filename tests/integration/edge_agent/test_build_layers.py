"""A real agent keeps the layer of `run.build`, and contains scripts that misbehave."""

import glob
import os
import shutil
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.arrays import array_id_of, member_id
from intertie.model.spec import BuildSpec
from intertie.model.states import Outcome
from intertie.model.token import Token
from serverlib.model.agent_session import PreparationUpdate, PrepareRun, StartRun
from serverlib.model.evidence import Evidence
from tests.support import unprivileged
from tests.support.edge_agent_harness import Agent, Site
from tests.support.old_hosts import LINUX_4_18
from tests.support.registry import busybox_layer, running_registry
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can imitate all kinds of hosts"),
]
STAMP = "cat /proc/sys/kernel/random/uuid | tee /stamp"
NOT_REPEATED = "did not repeat"


@dataclass
class Node:
    site: Site
    agent: Agent
    image: str

    def command(self, build: str, script: str = "cat /stamp", **changes: Any) -> StartRun:
        command = self.site.command(script, shell=True, **changes)
        run = changed(command.execution, image=self.image, build=BuildSpec(script=build))
        return changed(command, execution=run)

    async def output(self, command: StartRun) -> str:
        await self.site.region.attached("n1")
        self.site.region.send("n1", command)
        end = await self.site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await self.site.output(command, "stderr"))
        return (await self.site.output(command)).decode()

    async def failure(self, command: StartRun) -> str:
        await self.site.region.attached("n1")
        self.site.region.send("n1", command)
        return (await self.site.region.ended(command)).evidence[Evidence.STAGING_USER]


@pytest.fixture
def node(site: Site) -> Iterator[Node]:
    with running_registry(site.root / "registry") as registry:
        digest = registry.push("app", busybox_layer())
        agent = site.agent(sandbox__mode="required", sandbox__allow_egress=[registry.address])
        yield Node(site, agent, f"{registry.address}/app@{digest}")


@pytest.mark.parametrize("host", ["root", "rootless", "old kernel"])
async def test_a_layer_has_no_privileges_and_no_processes(node: Node, host: str) -> None:
    agent = node.agent
    if host == "rootless":
        identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
        agent.settings["identity_dir"] = str(identity)
        for path in (agent.state, *agent.state.rglob("*")):
            os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
    agent.spawn({"rootless": unprivileged.COMMAND, "old kernel": LINUX_4_18}.get(host, ()))
    build = """
        cp /bin/busybox /suid; chmod 6755 /suid; mknod /disk b 8 0 || true
        rm -r /home; mkdir -p /home/app; touch ~app/new; chmod 0 /home/app
        rm /etc/hosts; ln -s /etc/passwd /etc/hosts; chown 1234 /
        touch /daemon; setsid sh -c 'while :; do echo >> /daemon; done' &"""
    script = "stat -c '%a %u' /suid /bin/busybox; ls /home/app; test ! -e /disk; wc -c < /daemon"
    first = await node.output(node.command(build, script))
    assert first.startswith("755 0\n755 0\nnew\n")
    assert await node.output(node.command(build, script)) == first
    [suid] = agent.state.glob("*/*/content/files/suid")
    assert not suid.stat().st_mode & (stat.S_ISUID | stat.S_ISGID)


async def test_a_layer_is_prepared_and_is_private_to_its_user(node: Node) -> None:
    await node.agent.up()
    region = node.site.region
    await region.attached("n1")
    run = node.command(STAMP, principal="ann")
    prepared = changed(run, is_preparation=True, token=Token(run.token.epoch, 0), cpu=1_000)
    region.send("n1", PrepareRun(command=prepared, limit_ms=300_000))
    [update] = await eventually(
        lambda: [u for u in region.received if isinstance(u, PreparationUpdate) and u.is_done]
    )
    assert update.build_cpu_ms > 0
    [stamp] = node.agent.state.glob("*/*/content/files/stamp")
    assert await node.output(run) == stamp.read_text()
    again = node.command(STAMP, principal="ann")
    others = (
        node.command(STAMP, principal="bob"),
        node.command(STAMP, principal="ann", task=node.site.task().replace("/p1/", "/p2/")),
        changed(again, execution=changed(again.execution, network="none")),
    )
    for other in others:
        assert await node.output(other) != stamp.read_text()


async def test_a_failed_build_leaves_nothing_and_runs_once_for_a_sweep(node: Node) -> None:
    node.agent.settings |= {"python.timeout": "8s", "python.max_size": "16MiB"}
    await node.agent.up()
    cases = {
        "sleep 600": "exceeded this node's limit of 8s",
        "cat /dev/zero > /tmp/full": "exceeded this node's limit of 16",
        "mkdir -p /intertie/work; touch /intertie/work/lost": "wrote below /intertie",
        "head -c 9000000 /dev/urandom; echo cause >&2; false; true": "cause",
        "(exit 7) | tee /log": "exit code 7",
    }
    for script, message in cases.items():
        sweep = array_id_of(node.site.task())
        build = f"{STAMP}; {script}"
        first = await node.failure(node.command(build, task=member_id(sweep, 0)))
        assert message in first
        assert NOT_REPEATED not in first
        second = await node.failure(node.command(build, task=member_id(sweep, 1)))
        assert message in second
        assert NOT_REPEATED in second
        assert not list(node.agent.state.glob("*/*/content/files/stamp"))
    for command in (node.command(build, task=member_id(sweep, 1), n=2), node.command(build)):
        assert NOT_REPEATED not in await node.failure(command)


async def test_only_a_timeout_makes_a_stopped_build_fail_its_sweep(node: Node) -> None:
    await node.agent.up()
    region = node.site.region
    await region.attached("n1")
    sweep = array_id_of(node.site.task())

    def member(index: int, timeout_ms: int) -> StartRun:
        command = node.command(f"{STAMP}; sleep 600", task=member_id(sweep, index))
        return changed(command, execution=changed(command.execution, timeout=timeout_ms))

    def drafts() -> list[str]:
        return glob.glob("*/*/content/files/stamp", root_dir=node.agent.state)  # noqa: PTH207 - drafts vanish

    async def stop_in_build(command: StartRun, outcome: Outcome) -> None:
        region.send("n1", command)
        await eventually(drafts, what="the member builds")
        region.stop_run("n1", command, outcome=outcome)
        await eventually(lambda: not drafts(), what="the draft is removed")

    await stop_in_build(member(0, timeout_ms=2), Outcome.PREEMPTED)
    await stop_in_build(member(1, timeout_ms=2), Outcome.TIMED_OUT)
    # With a deadline, each later member has a shorter timeout.
    assert NOT_REPEATED in await node.failure(member(2, timeout_ms=1))
    await stop_in_build(member(3, timeout_ms=3), Outcome.CANCELLED)


async def test_a_build_starts_again_after_its_agent_has_died(node: Node) -> None:
    agent = node.agent
    control = node.site.root / "control"
    control.mkdir()
    agent.settings["sandbox.host_paths"] = [str(control)]
    agent.spawn()
    await node.site.region.attached("n1")
    wait = f"until [ -e {control}/go ]; do sleep 0.1; done"
    command = node.command(f"echo start | tee -a /stamp; {wait}; echo end >> /stamp")
    node.site.region.send("n1", command)
    [half] = await eventually(lambda: list(agent.state.glob("*/*/content/files/stamp")))
    agent.kill()
    agent.spawn()
    await eventually(lambda: not half.exists(), what="the draft is removed")
    (control / "go").touch()
    assert await node.site.output(command) == b"start\nend\n"


async def test_a_slow_setup_gets_one_hint(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hints(**changes: Any) -> int:
        command = site.command("true", **changes)
        command = changed(command, execution=changed(command.execution, setup="sleep 1"))
        site.region.send("n1", command)
        return (await site.output(command, "stderr")).count(b"run.build")

    assert await hints() == 0
    monkeypatch.setattr("edge_agent.drivers.environment.SLOW_SETUP_S", 0)
    assert [await hints(), await hints(n=2), await hints(sub=2)] == [1, 0, 0]
