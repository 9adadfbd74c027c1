"""Run a real computation as a task on each vendor's devices."""

import asyncio
import json
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from importlib.util import find_spec
from itertools import chain
from pathlib import Path

import msgspec

import edge_agent.devices
from edge_agent.devices.inventory import NodeDevices
from edge_agent.node_disk.steps import Mount
from edge_agent.selftest.cuda_image import image_trial
from edge_agent.selftest.result import Support, restrict
from edge_agent.selftest.trials import Trial, TrialResult, Trials, TrialSettings, open_trials
from intertie.base.logs import logger
from intertie.base.values import Value, changed
from intertie.model.pool import Device
from serverlib.rules.capability.simulated import is_simulated

IN_IMAGE = "image"
"""The check whose failure affects only tasks with an image."""
_PROGRAM = Path(edge_agent.devices.__file__).with_name("compute_check.py")
_MEMORY_PER_DEVICE = 4 << 30
_TIMEOUT_MS = 30 * 60_000
_log = logger(__name__)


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
    found = chain.from_iterable(devices.by_plugin.values())
    usable = [each for each in found if each.healthy and each.index not in support.devices]
    async with open_trials(_with_python(settings), devices, directory, support.cgroup) as trials:
        restrict(trials.sandbox, support)
        for group in _groups(usable):
            checks += _parse(await trials.run(_trial(group)), [each.index for each in group])
        checks += await _compute_in_image(trials, support, usable, checks)
    return checks


async def quick_computation(
    settings: TrialSettings,
    devices: NodeDevices,
    support: Support,
    directory: Path,
    idle: Sequence[Device],
) -> list[DeviceCheck]:
    """Run only the checks `compute` and `image` on `idle`. What proves nothing is only logged."""

    async def compute(group: Sequence[Device]) -> list[DeviceCheck]:
        found = _parse(await trials.run(_trial(group, "quick")), [each.index for each in group])
        if any(each.status == "failed" and each.devices[1:] for each in found):
            # One faulty device can keep the runtime from starting for all of them.
            return list(chain(*await asyncio.gather(*(compute([each]) for each in group))))
        return found

    if all(each.vendor != "nvidia" for each in idle) and not find_spec("torch"):
        _log.info("cannot compute on the devices", reason="the agent's Python has no PyTorch")
        return []
    checks: list[DeviceCheck] = []
    try:
        async with open_trials(
            _with_python(settings), devices, directory, support.cgroup
        ) as trials:
            restrict(trials.sandbox, support)
            for group in _groups(idle):
                checks += await compute(group)
            checks += await _compute_in_image(trials, support, idle, checks)
    except OSError as error:
        _log.warning("cannot compute on the devices", reason=str(error))
    # This host's libraries say nothing about the devices in a copy of another machine's files.
    conclusive = ["compute", IN_IMAGE]
    if devices.host_path("/") == Path("/"):
        conclusive.append("library")
    for check in checks:
        if check.status != "passed":
            _log.warning("no successful computation", devices=check.devices, reason=check.detail)
    return [check for check in checks if check.check in conclusive]


async def _compute_in_image(
    trials: Trials, support: Support, devices: Sequence[Device], on_host: Sequence[DeviceCheck]
) -> list[DeviceCheck]:
    """Try the NVIDIA GPUs that have computed on the host, so that only the image can be at fault.

    Other vendors need PyTorch, which the image lacks.
    """
    if support.images or support.device_images:
        return []
    passed = [each for each in on_host if (each.check, each.status) == ("compute", "passed")]
    indexes = {index for each in passed for index in each.devices}
    checks = []
    for group in _groups(d for d in devices if d.vendor == "nvidia" and d.index in indexes):
        trial = await asyncio.to_thread(image_trial, group)
        checks += _parse(await trials.run(trial), trial.devices)
    return checks


def with_image_failures(support: Support, details: Iterable[str]) -> Support:
    """Return the result of a self-test, with the first failed computation in an image."""
    detail = min(details, default="")
    if support.device_images or not detail:
        return support
    return changed(support, device_images=f"a computation in an image failed: {detail}")


def _with_python(settings: TrialSettings) -> TrialSettings:
    return changed(settings, task_path=(*settings.task_path, str(Path(sys.executable).parent)))


def _groups(devices: Iterable[Device]) -> list[list[Device]]:
    """Return the devices of each task: those of one vendor, or a single MIG instance."""
    groups: dict[str, list[Device]] = {}
    for device in sorted(devices, key=lambda each: each.index):
        is_mig = device.parent and device.vendor == "nvidia"
        groups.setdefault(device.uuid if is_mig else device.vendor, []).append(device)
    return list(groups.values())


def _trial(devices: Sequence[Device], *options: str) -> Trial:
    vendor = "simulated" if is_simulated(devices[0]) else devices[0].vendor
    return Trial(
        script='exec "$@"',
        # -P, because modules beside the program could hide those of the same name.
        arguments=(sys.executable, "-P", str(_PROGRAM), vendor, str(len(devices)), *options),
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
