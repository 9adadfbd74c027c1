"""A run's processes start on the CPUs near its devices."""

import os

import pytest

from tests.support.edge_agent_harness import Site


@pytest.mark.parametrize("sandbox", ["auto", "off"])
async def test_run_starts_on_the_numa_node_of_its_device(
    site: Site, monkeypatch: pytest.MonkeyPatch, sandbox: str
) -> None:
    cpu = max(os.sched_getaffinity(0))
    monkeypatch.setattr("edge_agent.assembly.run_work.numa_cpus", lambda: {0: frozenset({cpu})})
    await site.agent(fake_gpus="T4:1", sandbox__mode=sandbox).up()
    await site.region.attached("n1")
    script = "grep Cpus_allowed_list /proc/self/status"
    command = site.command(script, shell=True, devices=(0,), cpu=500)
    site.region.send("n1", command)
    assert (await site.region.ended(command)).exit_code == 0
    assert (await site.output(command)).split() == [b"Cpus_allowed_list:", b"%d" % cpu]
