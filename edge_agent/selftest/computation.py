"""Run the computation of `server agent doctor --devices` as a task on each vendor's devices."""

import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

import edge_agent.devices
from edge_agent.devices.inventory import NodeDevices
from edge_agent.run_files.steps import Mount
from edge_agent.selftest.result import Support, restrict
from edge_agent.selftest.trials import Trial, TrialResult, TrialSettings, open_trials
from intertie.base.values import Value, changed
from intertie.model.pool import Device
from intertie.rules.capability.simulated import is_simulated

_PROGRAM = Path(edge_agent.devices.__file__).with_name("compute_check.py")
_MEMORY_PER_DEVICE = 4 << 30
_TIMEOUT_MS = 30 * 60_000


class DeviceCheck(Value, frozen=True, kw_only=True):
    """One line of the report. `status` is `passed`, `failed` or `skipped`."""

    check: str
    devices: tuple[int, ...]
    status: str
    detail: str = ""


async def check_computation(
    settings: TrialSettings, devices: NodeDevices, support: Support, directory: Path
) -> list[DeviceCheck]:
    """Compute on all accelerators with this Python, and return the results by device index."""
    checks = [
        DeviceCheck(check="open", devices=(index,), status="failed", detail=problem)
        for index, problem in support.devices.items()
    ]
    settings = changed(settings, task_path=(*settings.task_path, str(Path(sys.executable).parent)))
    async with open_trials(settings, devices, directory, support.cgroup) as trials:
        restrict(trials.sandbox, support)
        for group in _groups(devices, support):
            checks += _parse(await trials.run(_trial(group)), [each.index for each in group])
    return checks


def _groups(devices: NodeDevices, support: Support) -> list[list[Device]]:
    """Return the devices of each task: those of one vendor, or a single MIG instance."""
    groups: dict[str, list[Device]] = {}
    for plugin, found in devices.by_plugin.items():
        for device in sorted(found, key=lambda each: each.index):
            if device.index not in support.devices:
                groups.setdefault(device.uuid if device.parent else plugin, []).append(device)
    return list(groups.values())


def _trial(devices: Sequence[Device]) -> Trial:
    vendor = "simulated" if is_simulated(devices[0]) else devices[0].vendor
    return Trial(
        script='exec "$@"',
        # -P, because modules beside the program could hide those of the same name.
        arguments=(sys.executable, "-P", str(_PROGRAM), vendor, str(len(devices))),
        devices=tuple(each.index for each in devices),
        mounts=(Mount(source=str(_PROGRAM), target=str(_PROGRAM)),),
        cpu=1_000 * len(devices),
        memory=_MEMORY_PER_DEVICE * len(devices),
        timeout_ms=_TIMEOUT_MS,
    )


def _parse(result: TrialResult, indexes: Sequence[int]) -> list[DeviceCheck]:
    checks = []
    for line in result.output.splitlines():
        with suppress(ValueError, msgspec.ValidationError):  # Vendor libraries print too.
            check = msgspec.convert(json.loads(line), DeviceCheck)
            checks.append(changed(check, devices=tuple(indexes[each] for each in check.devices)))
    if not checks or (result.error and all(each.status != "failed" for each in checks)):
        detail = result.error or "the check printed no result"
        failure = DeviceCheck(check="task", devices=tuple(indexes), status="failed", detail=detail)
        checks.append(failure)
    return checks
