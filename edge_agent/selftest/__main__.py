"""Run the self-test without an agent, and print the result as JSON.

`intertie server agent doctor`, `join` and `dev up` call this, because the CLI imports no service.
"""

import argparse
import asyncio
import os
import sys
from pathlib import Path

import msgspec

from edge_agent.devices.inventory import NodeDevices
from edge_agent.devices.monitor import discover_devices
from edge_agent.domain.settings import AgentSettings, SandboxSettings
from edge_agent.node_disk.directories import TRAVERSABLE, UMASK
from edge_agent.sandbox import toolbox
from edge_agent.selftest.checks import check_node
from edge_agent.selftest.computation import IN_IMAGE, check_computation, with_image_failures
from edge_agent.selftest.remedies import host_notes, missing_compiler
from edge_agent.selftest.result import Support, describe_site_access, needs_sandbox, usable_network
from edge_agent.selftest.trials import TrialSettings
from edge_agent.selftest.yielding import yield_problems
from edge_agent.site_network.monitor import SavedSite
from edge_agent.site_network.probes import probe_sources
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.debug import SessionKind
from intertie.model.site_network import MODELSCOPE_HUB, PROXY, SOURCE_TAGS
from serverlib.rules.capability.simulated import Simulation

_ANY_TASK_UID = 60_999


def main() -> None:
    """Print the report that `servercli.doctor` reads."""
    parser = argparse.ArgumentParser(prog="python -m edge_agent.selftest")
    parser.add_argument("--dir", type=Path, help="a directory on the disk of the agent's state")
    parser.add_argument("--config", type=Path, help="the agent's configuration")
    parser.add_argument("--devices", choices=("open", "compute"), help="how to check them")
    parser.add_argument("--veth", action="store_true", help="try veth, also without --config")
    parser.add_argument("--full", action="store_true", help="also pull, build and stop a task")
    options = parser.parse_args()
    os.umask(UMASK)
    uid = _ANY_TASK_UID if os.geteuid() == 0 else None
    settings = TrialSettings(uid=uid, low_weight=True, sandbox=SandboxSettings(veth=options.veth))
    parent, fake_gpus = options.dir, ""
    node = ""
    agent = None
    if options.config is not None:
        from edge_agent.config import Config
        from serverlib.config import load

        agent = load(Config, file=options.config).as_settings()
        settings, fake_gpus = TrialSettings.of(agent), agent.fake_gpus
        node = agent.node
        state = Path(agent.state_dir)
        parent = parent or next(path for path in (state, *state.parents) if path.exists())
    settings = changed(settings, is_full=options.full)
    if parent is not None and not (parent.is_dir() and os.access(parent, os.W_OK)):
        sys.exit(f"this user cannot write to {parent}; use the agent's user, or another --dir.")
    with temporary_directory(parent) as directory:
        Path(directory).chmod(TRAVERSABLE)
        simulation = None
        if fake_gpus:
            simulation = Simulation(devices=fake_gpus, node="selftest", state_dir=directory)
        trials = Path(directory, "selftest").absolute()
        report = asyncio.run(_report(settings, trials, options.devices, simulation, node))
        report["sources"] = asyncio.run(_sources(agent, Path(directory, "sources")))
    sys.stdout.buffer.write(msgspec.json.encode(report))


async def _sources(agent: AgentSettings | None, directory: Path) -> dict[str, str]:
    """Probe all sources. Returns nothing until the agent has received its region's table."""
    if agent is None or (saved := SavedSite.read(agent.state_dir)) is None:
        return {}
    sandbox = TrialSettings.of(agent).create_sandbox(directory)
    sandbox.network = usable_network(agent.sandbox, Support())
    sandbox.relay = saved.relay
    sandbox.use_site(agent.network.inheriting(saved.inherited))
    sources = {*(SOURCE_TAGS.keys() - {MODELSCOPE_HUB}), *sandbox.site.mirrors}
    return await probe_sources(
        sandbox, sorted(sources if sandbox.site.proxy else sources - {PROXY})
    )


async def _report(
    settings: TrialSettings,
    directory: Path,
    mode: str | None,
    simulation: Simulation | None,
    node: str,
) -> dict[str, object]:
    devices = NodeDevices(await discover_devices(simulation) if mode else ())
    support = await check_node(settings, devices, directory)
    if support.sandbox and (setting := needs_sandbox(settings.sandbox)):
        support = changed(support, tasks=f"{setting}: {support.sandbox}")
    indexes = [device.index for group in devices.by_plugin.values() for device in group]
    checks = []
    if mode == "compute" and not support.parts["tasks"]:
        checks = await check_computation(settings, devices, support, directory)
        failed = (c.detail for c in checks if (c.check, c.status) == (IN_IMAGE, "failed"))
        support = with_image_failures(support, failed)
    return {
        "parts": support.parts,
        "installation": support.installation,
        "devices": devices.problems | {f"device {i}": why for i, why in support.devices.items()},
        "opened": [] if support.tasks else sorted(set(indexes) - set(support.devices)),
        "veth": support.veth,
        "site_access": describe_site_access(settings.sandbox, support),
        "image_users": support.image_users,
        "has_rdma": support.has_rdma,
        "disk_quotas": support.disk_quotas,
        "conda_builds": support.conda_builds,
        "shared_directories": support.shared_directories,
        "bucket_mounts": support.bucket_mounts,
        "yielding": yield_problems(support.cgroup, directory.parent, node),
        "compiler": missing_compiler(settings.task_path),
        "toolbox": {
            "task_cp": support.sandbox or toolbox.missing_packages(SessionKind.UPLOAD),
            "task_ssh": support.sandbox or toolbox.missing_packages(SessionKind.SSH),
        },
        "notes": host_notes(),
        "checks": checks,
    }


if __name__ == "__main__":
    try:
        main()
    except IntertieError as error:
        sys.exit(" ".join(str(error).split()))
