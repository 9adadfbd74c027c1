"""Repeat the self-test when the node changes, for example when a driver loads after the agent."""

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from edge_agent.devices.inventory import NodeDevices
from edge_agent.run_files.contents.shared import shared_entries
from edge_agent.sandbox.host import read_text
from edge_agent.sandbox.runtime import NO_NETWORK
from edge_agent.selftest.result import Support
from intertie.base.background import wait_first
from intertie.base.timeouts import scaled
from intertie.model.inputs import MOUNT
from serverlib.model.agent_session import StartRun

POLL_S = scaled(2.0)
MIN_INTERVAL_S, MAX_INTERVAL_S = scaled(30.0), 3_600.0
"""After a change or a problem, the interval doubles from the first value up to the second."""
BURST = 3
"""Failed runs can cause this many checks in a row, and then one per `MIN_INTERVAL_S`."""
MAX_WAIT_S = 60.0
_DEVICE_DIRECTORIES = ("/dev", "/dev/dri", "/dev/infiniband", "/dev/nvidia-caps")


@dataclass(frozen=True, slots=True)
class NodeState:
    """The discovered accelerators, and the result of the self-test with them.

    `failed` has the UUIDs of those that have failed their last computation.
    """

    devices: NodeDevices
    support: Support
    failed: frozenset[str] = frozenset()

    @property
    def problems(self) -> dict[str, str]:
        """The problems that operators see, without numbers, which can be PIDs or times."""
        problems = self.devices.problems | self.support.problems
        return {part: re.sub(r"\d+", "N", text) for part, text in problems.items()}

    @property
    def usable(self) -> dict[str, bool]:
        """Whether a task can use each accelerator, by UUID."""
        devices = (each for group in self.devices.by_plugin.values() for each in group)
        return {
            d.uuid: d.healthy and d.index not in self.support.devices and d.uuid not in self.failed
            for d in devices
        }


def describe_change(before: NodeState, after: NodeState) -> str:
    """Return how the node's offer would change, or "" if it would not.

    A device that is no longer found is no change. The device monitor reports it as lost, so that
    the region keeps its history.
    """
    changes = [
        f"{part} {'fails' if problem else 'works'}"
        for part, problem in after.support.parts.items()
        if bool(problem) != bool(before.support.parts[part])
    ]
    changes += [
        f"device {uuid} {'works' if is_usable else 'fails'}"
        for uuid, is_usable in after.usable.items()
        if is_usable != before.usable.get(uuid)
    ]
    changes += [
        f"{part} has another cause: {text}"
        for part, text in after.problems.items()
        if before.problems.get(part, text) != text
    ]
    if bool(after.support.veth) != bool(before.support.veth):
        changes.append(f"veth {'fails' if after.support.veth else 'works'}")
    if bool(after.support.bucket_mounts) != bool(before.support.bucket_mounts):
        changes.append(f"bucket mounts {'fail' if after.support.bucket_mounts else 'work'}")
    if bool(after.support.shared_directories) != bool(before.support.shared_directories):
        changes.append(
            f"shared directories {'fail' if after.support.shared_directories else 'work'}"
        )
    if bool(after.support.conda_builds) != bool(before.support.conda_builds):
        changes.append(f"conda builds {'fail' if after.support.conda_builds else 'work'}")
    return ", ".join(changes)


def fault_under(run: StartRun, before: Support, after: Support) -> str:
    """Return the problem of a part that a run uses and that has stopped working, or ""."""
    has_network = run.execution.network != NO_NETWORK
    has_mounts = any(item.mode == MOUNT for item in (*run.data, *run.model_weights))
    parts = (
        (True, before.tasks, after.tasks),
        (has_network, before.network, after.network),
        (has_network, before.veth, after.veth),
        (has_mounts, before.bucket_mounts, after.bucket_mounts),
        (run.execution.image and run.devices, before.device_images, after.device_images),
        (shared_entries(run), before.shared_directories, after.shared_directories),
        (run.nodes > 1, before.rdma, after.rdma),
        *((index in run.devices, "", problem) for index, problem in after.devices.items()),
    )
    return next((new for is_used, old, new in parts if is_used and new and not old), "")


class NodeWatcher:
    """Decides when to repeat the self-test. Create it before the first one.

    Args:
        check: Discovers the devices and runs the self-test.
        root: The directory that contains `dev` and `proc`.
        cdi_directories: The directories of the CDI files.
    """

    def __init__(
        self, check: Callable[[], Awaitable[NodeState]], root: str, cdi_directories: Iterable[str]
    ) -> None:
        self._check = check
        self._root = root
        self._cdi_directories = tuple(cdi_directories)
        self._seen = self._fingerprint()
        self._is_suspect = False
        self._suspect_due_at = float("-inf")
        self._wake = asyncio.Event()
        self._next_passed = asyncio.Event()
        self._last_passed = self._next_passed

    def request_check(self) -> None:
        """Request a check. A task can cause this, so `BURST` applies."""
        self._is_suspect = True

    async def wait_for_check(self) -> None:
        """Request a check, and wait until it finds no change, for at most `MAX_WAIT_S`.

        Beyond `BURST`, the latest check counts, because a failed run holds its devices unbilled.
        """
        self.request_check()
        passed = self._last_passed
        if asyncio.get_running_loop().time() >= self._suspect_due_at:
            passed = self._next_passed
            self._wake.set()
        await wait_first(passed.wait(), asyncio.sleep(MAX_WAIT_S))

    async def wait_for_change(self, offered: NodeState, is_due: Callable[[], bool]) -> NodeState:
        """Return the new state once the node's offer is out of date.

        While `is_due` returns True, there are as many checks as `BURST` allows.
        """
        loop = asyncio.get_running_loop()
        # Delegation cannot change while the agent runs.
        has_problems = offered.failed or offered.problems.keys() - {"limits"}
        interval_s = MIN_INTERVAL_S if has_problems else MAX_INTERVAL_S
        due_at = loop.time() + interval_s
        while True:
            await wait_first(self._wake.wait(), asyncio.sleep(POLL_S))
            self._wake.clear()
            fingerprint = await asyncio.to_thread(self._fingerprint)
            if fingerprint != self._seen:
                interval_s = MIN_INTERVAL_S  # A driver's tools can be ready later than its files.
            elif loop.time() >= due_at:
                interval_s = min(2 * interval_s, MAX_INTERVAL_S)
            elif not (self._is_suspect or is_due()) or loop.time() < self._suspect_due_at:
                continue
            self._seen, self._is_suspect = fingerprint, False
            self._last_passed, self._next_passed = self._next_passed, asyncio.Event()
            earliest = loop.time() - (BURST - 1) * MIN_INTERVAL_S
            self._suspect_due_at = min(max(self._suspect_due_at, earliest), loop.time())
            self._suspect_due_at += MIN_INTERVAL_S
            state = await self._check()
            change = describe_change(offered, state)
            # A single failure can be a timeout on a busy machine.
            if change and change == describe_change(offered, await self._check()):
                return state
            self._last_passed.set()
            due_at = loop.time() + interval_s

    def _fingerprint(self) -> int:
        """Summarize the loaded drivers, the device files with their modes, and the CDI files.

        Docker switches forwarding on when it starts to drop forwarded packets, so include that.
        """
        paths = ("proc/devices", "proc/sys/net/ipv4/ip_forward")
        facts: set[object] = {read_text(Path(self._root, path)) for path in paths}
        for directory in _DEVICE_DIRECTORIES:
            for path, status in _entries(f"{self._root}/{directory}"):
                facts.add((path, status.st_mode, status.st_uid, status.st_gid))
        for directory in self._cdi_directories:
            facts.update((path, status.st_mtime_ns) for path, status in _entries(directory))
        return hash(frozenset(facts))


def _entries(directory: str) -> list[tuple[str, os.stat_result]]:
    with suppress(OSError), os.scandir(directory) as entries:
        return [(entry.path, entry.stat(follow_symlinks=False)) for entry in entries]
    return []
