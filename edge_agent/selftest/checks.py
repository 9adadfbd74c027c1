"""Find out what works on this node, with as few trial tasks as possible.

On a healthy node, two trials use everything at once. Only after a failure are the parts tried one
by one.
"""

import asyncio
import os
import stat
from collections.abc import Sequence
from pathlib import Path

from edge_agent.devices.inventory import NodeDevices
from edge_agent.drivers.delegation import NotDelegatedError, claim_cgroup
from edge_agent.drivers.device_access import has_infiniband, rdma_files
from edge_agent.sandbox.runtime import HOST_NETWORK
from edge_agent.selftest import remedies
from edge_agent.selftest.result import NEEDS_SANDBOX, Support, use_what_works
from edge_agent.selftest.software import check_software
from edge_agent.selftest.trials import Trial, TrialResult, Trials, TrialSettings, open_trials
from edge_agent.supervisor.machine import project_quota
from edge_agent.supervisor.machine.containment import YIELDING
from intertie.base.values import changed
from intertie.model.pool import NO_TASKS

_OPEN_FILES = r"""
echo "memlock|$(ulimit -l)"
while [ $# -gt 0 ]; do
    if [ ! -e "$2" ]; then
        echo "$1|it is missing"
    elif [ "$3" = rw ]; then
        error=$({ true <>"$2"; } 2>&1) || echo "$1|${error##*: }"
    else
        error=$({ true <"$2"; } 2>&1) || echo "$1|${error##*: }"
    fi
    shift 3
done
"""
"""Takes a name, a path and `r` or `rw` for each file. Prints `NAME|ERROR` if it cannot open it."""
_BUSY = "Device or resource busy"
"""Some drivers allow one user at a time. They say so only after the check of permissions."""
_FILL_BYTES = 16 << 20
_FILL_DISK = f"exec head -c {_FILL_BYTES} /dev/zero > full"
_TRIAL_DISK_BYTES = 1 << 20


class _CgroupError(Exception):
    """A task could not enter its cgroup."""


async def check_node(settings: TrialSettings, devices: NodeDevices, directory: Path) -> Support:
    """Run the self-test. `directory` is a new path on the disk of the agent's state."""
    if not os.access(f"/proc/self/task/{os.getpid()}/children", os.F_OK):
        return Support(tasks=remedies.FOR_PROC_CHILDREN)
    if settings.cgroup == "none":
        return await _check(settings, devices, directory, "none")
    try:
        cgroup = await asyncio.to_thread(claim_cgroup)
        if cgroup == "auto" and settings.low_weight:
            cgroup = YIELDING
        return await _check(settings, devices, directory, cgroup)
    except (NotDelegatedError, _CgroupError) as exc:
        support = await _check(settings, devices, directory, "none")
        return changed(support, limits=remedies.without_cgroups(str(exc)))


async def _check(
    settings: TrialSettings, devices: NodeDevices, directory: Path, cgroup: str
) -> Support:
    expected = await asyncio.to_thread(_check_installation, settings)
    try:
        async with open_trials(settings, devices, directory, cgroup) as trials:
            if not expected.sandbox:
                is_limited = "pids" in trials.backend
                problem = remedies.for_image_users(settings.uid, has_process_limit=is_limited)
                expected = changed(expected, image_users=problem)
            support = await _Checks(trials, devices, directory.parent).run(expected)
            if support.sandbox and settings.uid is not None:
                support = changed(support, python_builds=remedies.unreachable_build_tools())
            if settings.is_full and not support.parts[NO_TASKS]:
                use_what_works(trials.sandbox, support)
                support = await check_software(trials, support, settings.task_path)
    except ChildProcessError as exc:  # Its message has the cause.
        return changed(expected, tasks=str(exc))
    except OSError as exc:
        return changed(expected, tasks=f"{exc}; check the disk of {directory.parent}")
    if support.sandbox and settings.had_sandbox:
        remedy = "to run tasks without it, restart the agent"
        support = Support(tasks=f"the sandbox has stopped working: {support.sandbox}; {remedy}")
    limits = "" if cgroup == "none" else remedies.for_limits(trials.backend)
    return changed(support, cgroup=cgroup, limits=limits)


def _check_installation(settings: TrialSettings) -> Support:
    """Return what is known not to work without trying it. Blocks."""
    if settings.sandbox.mode == "off":
        return changed(_without_sandbox("sandbox.mode is `off`"), is_sandbox_off=True)
    if settings.uid is None and os.geteuid() == 0:
        return _without_sandbox("tasks would be root on the host; set uid_base above 0")
    if problem := remedies.missing_programs("crun", "catatonit") or remedies.outdated_crun():
        return _without_sandbox(problem)
    network = remedies.missing_programs("slirp4netns", "nft")
    if not network and not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        network = "this user cannot open /dev/net/tun; run chmod 666 /dev/net/tun"
    return Support(
        installation="" if settings.uid is None else remedies.unreadable_installation(),
        network=network,
        images=remedies.missing_programs("skopeo"),
    )


def _without_sandbox(problem: str) -> Support:
    return Support(
        sandbox=problem, network=NEEDS_SANDBOX, images=NEEDS_SANDBOX, caches=NEEDS_SANDBOX
    )


def quota_problem(result: TrialResult) -> str:
    """Return why the trial that fills its disk does not prove that quotas work, or ""."""
    # The use need not equal the quota, because ext4 may exceed it for a file's metadata.
    if _TRIAL_DISK_BYTES < result.disk_bytes < _FILL_BYTES // 2:
        return ""
    if not result.error:
        return "a quota did not stop a task"
    return f"a quota did not stop a task ({result.disk_bytes} bytes used; {result.error})"


class _Checks:
    """The trials of one self-test. Each method takes the result so far, and adds to it."""

    def __init__(self, trials: Trials, devices: NodeDevices, disk: Path) -> None:
        self._trials = trials
        self._devices = devices
        self._disk = disk
        self._allows_host = trials.sandbox.settings.network in (HOST_NETWORK, "auto")
        self._indexes = tuple(d.index for group in devices.by_plugin.values() for d in group)

    async def run(self, support: Support) -> Support:
        """Return the result, given what is already known not to work."""
        if not support.network and self._trials.sandbox.settings.network != HOST_NETWORK:
            support = changed(support, veth=await self._trials.sandbox.probe_veth())
        on_host = self._opening(self._indexes, support)
        in_image = Trial(has_image=True, has_network=not support.network, devices=self._indexes)
        trials = (on_host,) if support.sandbox else (on_host, in_image)
        results = await asyncio.gather(*(self._run(each, support) for each in trials))
        if any(each.error for each in results):
            support = await self._check_isolation(support)
            if not support.tasks:
                support = await self._check_each_device(support)
        else:
            support = changed(support, devices=self._closed_devices(self._indexes, results[0]))
        if support.tasks:
            return support
        lacks_conda = remedies.missing_programs("micromamba")
        support = changed(support, conda_builds=lacks_conda and remedies.FOR_CONDA)
        support = await self._check_fuse_mounts(support)
        return await self._check_rdma(await self._check_disk_quotas(support))

    async def _run(self, trial: Trial, support: Support) -> TrialResult:
        use_what_works(self._trials.sandbox, support)
        result = await self._trials.run(trial)
        if result.stage == "cgroup":
            raise _CgroupError(f"a task cannot enter its cgroup: {result.error}")
        return result

    async def _check_network_namespaces(self, support: Support) -> tuple[Support, TrialResult]:
        """Run a plain trial. If it fails, try the host's network, if the operator allows that."""
        result = await self._run(Trial(), support)
        if not result.error or support.sandbox or not self._allows_host:
            return support, result
        problem = f"{result.error}; {remedies.FOR_NETWORK_NAMESPACES}"
        shared = changed(support, has_network_namespaces=False, network=problem, veth=problem)
        second = await self._run(Trial(), shared)
        if not second.error or await self._works_without_host_paths(shared):
            return shared, second
        return support, second

    async def _check_isolation(self, support: Support) -> Support:
        support, result = await self._check_network_namespaces(support)
        if result.error and result.stage != "exec" and not support.sandbox:
            if await self._works_without_host_paths(support):
                # A mistake in the settings must not switch the sandbox off.
                return changed(support, tasks=f"{result.error}; check sandbox.host_paths")
            remedy = remedies.for_sandbox(result.stage, allows_host_network=self._allows_host)
            weaker = _without_sandbox(f"{result.error}; {remedy}")
            plain = await self._run(Trial(), weaker)
            if plain.stage in ("logs", "staging", "journal"):  # The disk fails, not the sandbox.
                return changed(support, tasks=f"{plain.error}; check the disk of {self._disk}")
            support, result = weaker, plain
        if result.error:
            support = changed(support, tasks=f"{result.error}; {remedies.for_tasks(self._disk)}")
        if support.sandbox:
            return support
        if not support.network:
            result = await self._run(Trial(has_network=True), support)
            if result.error and result.stage != "exec" and not support.veth:
                support = changed(support, veth=result.error)
                result = await self._run(Trial(has_network=True), support)
            if result.error and result.stage != "exec":
                support = changed(support, network=f"{result.error}; check slirp4netns and nft")
        result = await self._run(Trial(has_image=True), support)
        if result.error and not support.image_users:
            support = changed(support, image_users=result.error)
            result = await self._run(Trial(has_image=True), support)
        if result.error and result.stage != "exec":
            support = changed(support, images=f"{result.error}; {remedies.FOR_OVERLAYS}")
        return support

    async def _works_without_host_paths(self, support: Support) -> bool:
        sandbox, settings = self._trials.sandbox, self._trials.sandbox.settings
        if not settings.host_paths:
            return False
        sandbox.settings = changed(settings, host_paths={})
        result = await self._run(Trial(), support)
        sandbox.settings = settings
        return not result.error

    async def _check_each_device(self, support: Support) -> Support:
        closed: dict[int, str] = {}
        for index in self._indexes:
            result = await self._run(self._opening([index], support), support)
            if result.error:
                closed[index] = f"{result.error}; check the driver"
            else:
                closed |= self._closed_devices([index], result)
        support = changed(support, devices=closed)
        usable = tuple(index for index in self._indexes if index not in closed)
        if support.images or not usable:
            return support
        result = await self._run(Trial(has_image=True, devices=usable), support)
        if result.error and result.stage != "staging":
            remedy = "check the vendor's container toolkit, and generate its CDI file again"
            return changed(support, device_images=f"{result.error}; {remedy}")
        return changed(support, device_images=result.error)

    async def _check_disk_quotas(self, support: Support) -> Support:
        if support.sandbox:
            return support
        problem = project_quota.why_unavailable(str(self._disk))
        if not problem:
            result = await self._run(Trial(script=_FILL_DISK, disk=_TRIAL_DISK_BYTES), support)
            problem = quota_problem(result)
        return changed(support, disk_quotas=problem and f"{problem}; {remedies.FOR_DISK_QUOTAS}")

    async def _check_fuse_mounts(self, support: Support) -> Support:
        if support.sandbox:
            return support
        buckets = remedies.missing_programs("rclone", "bash")
        shared = remedies.missing_programs("sshfs", "sftp-server")
        problem = ""
        if not (buckets and shared) and (cause := await self._trials.sandbox.probe_fuse()):
            problem = f"{cause}; run modprobe fuse, and chmod 666 /dev/fuse"
        return changed(
            support, bucket_mounts=buckets or problem, shared_directories=shared or problem
        )

    async def _check_rdma(self, support: Support) -> Support:
        sandbox, files = self._trials.sandbox, rdma_files(self._devices.host_path("/"))
        is_allowed = sandbox.settings.gang_host_network or sandbox.network == HOST_NETWORK
        if has_infiniband(self._devices.host_path("/")):
            support = changed(support, has_infiniband=True)
            if not is_allowed:
                return changed(support, rdma=remedies.FOR_UNUSED_INFINIBAND)
            if not files:
                return changed(support, rdma=remedies.FOR_MISSING_VERBS, has_rdma=True)
        if not files or not is_allowed:
            return support
        trial = Trial(script=_OPEN_FILES, arguments=self._arguments(files, support), is_gang=True)
        result = await self._run(trial, support)
        problem = result.error or self._first_closed(files, result)
        lockable = _findings(result).get("memlock")
        if not problem and lockable != "unlimited":
            problem = (
                f"tasks can lock only {lockable} KiB of memory; set LimitMEMLOCK=infinity in the "
                "agent's unit, and for a user's unit also in user@.service"
            )
        return changed(support, rdma=problem, has_rdma=True)

    def _opening(self, indexes: Sequence[int], support: Support) -> Trial:
        arguments = self._arguments(self._files(indexes), support)
        return Trial(script=_OPEN_FILES, arguments=arguments, devices=tuple(indexes))

    def _arguments(self, files: Sequence[str], support: Support) -> tuple[str, ...]:
        """Return the arguments with which `_OPEN_FILES` opens files as their owner could."""
        arguments = []
        for path in files:
            source = self._devices.host_path(path)
            is_writable = source.is_char_device() and source.stat().st_mode & stat.S_IWUSR
            seen_as = str(source) if support.sandbox else path
            arguments += [path, seen_as, "rw" if is_writable else "r"]
        return tuple(arguments)

    def _files(self, indexes: Sequence[int]) -> list[str]:
        return [*self._devices.files(indexes), *self._devices.library_directories(indexes)]

    def _closed_devices(self, indexes: Sequence[int], result: TrialResult) -> dict[int, str]:
        problems = {index: self._first_closed(self._files([index]), result) for index in indexes}
        return {index: problem for index, problem in problems.items() if problem}

    def _first_closed(self, files: Sequence[str], result: TrialResult) -> str:
        errors, has_sandbox = _findings(result), not self._trials.sandbox.unavailable
        for path in files:
            if errors.get(path, _BUSY) != _BUSY:
                remedy = remedies.for_file(self._devices.host_path(path), has_sandbox=has_sandbox)
                return f"a task cannot open {path}: {errors[path]}; {remedy}"
        return ""


def _findings(result: TrialResult) -> dict[str, str]:
    pairs = (line.rpartition("|") for line in result.output.splitlines())
    return {name: value for name, _, value in pairs}
