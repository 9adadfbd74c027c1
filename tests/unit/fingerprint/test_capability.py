"""The conversion of probe results to a node's capability."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from edge_agent.fingerprint import NodeProbes, node_capability, probe_node
from edge_agent.fingerprint.model import (
    Absence,
    Cpu,
    Deployment,
    Disk,
    Found,
    Host,
    Memory,
    NotFound,
    Software,
)

NONE = NotFound(Absence.ABSENT, "not installed", "/opt")
SOFTWARE = Software(Found("3.11.7", "/usr/bin/python3"), *[NONE] * 5)
PROBES = NodeProbes(
    host=Found(Host("n1", "x86_64", "6.1.0", "boot"), "uname(2)"),
    deployment=NONE,
    cpu=Found(Cpu((0, 1, 2, 3), 2500, "a CPU", 1), "sched_getaffinity(2)"),
    memory=Found(Memory(8192, 4096, 2048, 0), "/proc/meminfo"),
    disk=Found(Disk("/srv", 1000, 400), "statvfs(3)"),
    numa=NONE,
    software=SOFTWARE,
)


def test_node_advertises_cgroup_limits() -> None:
    capability = node_capability(PROBES)
    assert capability.cpu == 2500
    assert capability.memory == 2048 << 20
    assert capability.disk == 400 << 20
    assert capability.architecture == "x86_64"
    assert capability.software == {"python": "3.11.7"}


def test_missing_values_have_reasons() -> None:
    found = node_capability(PROBES).probe_details
    assert found["cpu"] == "sched_getaffinity(2)"
    assert found["cann"] == "ABSENT: not installed (/opt)"


def test_failed_probes_advertise_zero_with_reason() -> None:
    failed = NotFound(Absence.FAILED, "broken", "somewhere")
    nothing = replace(PROBES, host=failed, cpu=failed, memory=failed, disk=failed, numa=failed)
    capability = node_capability(nothing)
    assert (capability.cpu, capability.memory, capability.disk) == (0, 0, 0)
    assert capability.probe_details["memory"] == "FAILED: broken (somewhere)"


def test_real_host_probe_is_repeatable(tmp_path: Path) -> None:
    first, second = (node_capability(probe_node(tmp_path)) for _ in range(2))
    assert first.cpu > 0
    assert first.memory > 0
    assert first.probe_details.keys() == second.probe_details.keys()
    assert first.cpu == second.cpu


def test_module_prints_probes_as_json(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "edge_agent.fingerprint", str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    probes = json.loads(done.stdout)
    assert probes["disk"]["value"]["path"] == str(tmp_path)
    assert probes["cpu"]["value"]["allowed"]


def test_deployment_is_advertised() -> None:
    vm = replace(PROBES, deployment=Found(Deployment.VM, "dmi"))
    assert node_capability(vm).deployment == "vm"
