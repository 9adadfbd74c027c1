"""A run starts on the CPUs near its devices, and gets only the device files that it asks for."""

import os

import pytest

from edge_agent.devices.plugin import ROOT_VARIABLE
from tests.support import fake_nvml
from tests.support.device_hosts import Host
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


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create device files")
@pytest.mark.parametrize("is_for_all", [False, True])
async def test_only_a_gang_that_asks_gets_the_imex_channel(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_for_all: bool
) -> None:
    host = Host(site.root / "host")
    host.nvidia_files(1)
    channel = "nvidia-caps-imex-channels/channel0"
    host.device_files(channel)
    (host.root / "dev" / channel).chmod(0o666)
    fake_nvml.write_state(host.root / "nvml", [fake_nvml.FakeGpu("GPU-0", "00000000:A0:00.0")])
    monkeypatch.setenv(ROOT_VARIABLE, str(host.root))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(fake_nvml.build(site.root).parent))
    monkeypatch.setenv("FAKE_NVML_STATE", str(host.root / "nvml"))
    site.agent(sandbox__imex_for_all=is_for_all).spawn()
    await site.region.attached("n1")
    script = f"test -c /dev/{channel} && echo channel; echo $NCCL_MNNVL_ENABLE"
    for asks in (False, True):
        command = site.command(script, shell=True, devices=(0,), asks_for_nvlink=asks)
        site.region.send("n1", command)
        ended = await site.region.ended(command)
        assert ended.exit_code == 0, ended.message
        assert (await site.output(command)).strip() == (b"channel" if asks or is_for_all else b"0")
