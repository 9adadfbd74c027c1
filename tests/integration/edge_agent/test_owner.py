"""A real agent beside its owner: low weights, and a host without network namespaces."""

import os
import shutil
from pathlib import Path

import pytest

from edge_agent.selftest.yielding import yield_problems
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.containment import machine_mounts
from edge_agent.supervisor.machine.weights import YIELDING_GROUP
from intertie.base.values import changed
from tests.support import unprivileged
from tests.support.edge_agent_harness import Site

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


async def test_runs_and_helpers_have_a_low_weight_but_the_supervisor_does_not(site: Site) -> None:
    cpu = next((mount for mount in machine_mounts() if "cpu" in mount.controllers), None)
    if cpu is None or cpu.own != "/":
        pytest.skip("needs the root of cgroup v1; tests/guest covers version 2")
    agent = site.agent(task__low_weight=True)
    application = await agent.up()
    await site.region.attached("n1")
    command = site.command("sleep", "600")
    site.region.send("n1", command)

    helper = await application.node.sandbox.run_helper(["cat", "/proc/self/cgroup"], network=False)

    assert YIELDING_GROUP in helper.stdout.decode()
    assert YIELDING_GROUP in procfs.cgroups_of(await site.host_pid(command))
    assert YIELDING_GROUP not in procfs.cgroups_of(agent.supervisor())
    assert int(Path(cpu.path, YIELDING_GROUP, "cpu.shares").read_text()) < 50
    assert not yield_problems(application.node.support.cgroup, agent.state)["yield_cpu"]
    assert "join --systemd" in yield_problems("none", agent.state)["yield_cpu"]


async def test_a_hardened_host_hides_its_files_and_processes(site: Site) -> None:
    agent = site.agent(sandbox__mode="required", sandbox__network="host")
    identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
    agent.settings["identity_dir"] = str(identity)
    for path in (agent.state, *agent.state.rglob("*")):
        os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
    process = agent.spawn(unprivileged.WITHOUT_NETWORK_NAMESPACES)
    await site.region.attached("n1")
    script = f"ls -d {identity} /proc/{process.pid}; readlink /proc/self/ns/net"
    command = site.command("sh", "-c", script)
    offline = site.command("true")
    offline = changed(offline, execution=changed(offline.execution, network="none"))

    site.region.send("n1", command)
    site.region.send("n1", offline)

    assert (await site.output(command)).decode() == f"{Path('/proc/self/ns/net').readlink()}\n"
    assert (await site.region.ended(offline)).exit_code is None, "it never gets the host's network"
