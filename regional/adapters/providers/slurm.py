"""The Slurm provider: each pilot is a batch job of one node, named `SCOPE.PILOT`.

It uses only sbatch(1), squeue(1), sinfo(1), scancel(1) and `scontrol show`, as an ordinary user.
"""

import asyncio
import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from intertie.base.programs import python_variables
from intertie.model.units import MIB
from regional.adapters.providers.base import PilotRequest, ProviderError
from regional.adapters.providers.programs import last_lines, run_program, start_script
from regional.domain.provider_observation import JobState, PilotCapacity, PilotJob
from regional.provider_config import SlurmSection

MAX_LOGS = 1_000
"""Beyond this many, the oldest output files of pilots are deleted."""
_INHERITED = (
    *("PATH", "HOME", "USER", "LOGNAME", "LANG", "PYTHONNOUSERSITE"),
    *("SLURM_CONF", "SLURM_CONF_SERVER"),
)
"""sbatch passes its environment to the job, and the region's may contain secrets."""
_PENDING = ("PENDING", "CONFIGURING", "REQUEUED", "REQUEUE_HOLD", "RESV_DEL_HOLD")
_RUNNING = ("RUNNING", "SUSPENDED", "STOPPED", "SIGNALING", "RESIZING")
_STOPPED_BY_OTHERS = ("CANCELLED", "PREEMPTED")
_UNKNOWN_MEMORY_MIB = 1
"""The default `RealMemory`. Slurm refuses a job that asks such a node for more."""
_TAIL_BYTES = 4_096


class SlurmProvider:
    """Implements `Provider` with Slurm's command-line programs."""

    def __init__(self, section: SlurmSection, scope: str) -> None:
        self._section = section
        self._prefix = f"{scope}."
        self._log_dir = section.log_dir.absolute()
        self._gres = section.gres or (f"gpu:{section.devices}" if section.devices else "")
        self._counts_memory = True

    async def check(self, request: PilotRequest) -> None:
        """Let Slurm validate a job, and check the log directory and the time limits."""
        await self.capacity()  # It finds out whether a job may ask for memory.
        await self._run("sbatch", "--test-only", *self._options(request), stdin="#!/bin/sh\n")
        try:
            await self._run("test", "-d", str(self._log_dir), "-a", "-w", str(self._log_dir))
        except ProviderError:
            raise ProviderError(f"log_dir: {self._log_dir} is not a writable directory") from None
        config = await self._run("scontrol", "show", "config")
        partition = await self._run(
            "scontrol", "--all", "show", "partition", self._section.partition
        )
        # By default, Slurm accepts a job that exceeds MaxTime and never starts it.
        limit = re.search(r"MaxTime=(?:(\d+)-)?(\d+):(\d+):\d+", partition)
        if limit and not self._section.qos:  # A QOS can override the limit.
            days, hours, minutes = map(int, limit.groups("0"))
            if request.wall_time_ms > ((days * 24 + hours) * 60 + minutes) * 60_000:
                raise ProviderError(f"wall_time: exceeds the partition's time limit, {limit[0]}")
        allowed_s = _number_after("KillWait", config)
        if "send_user_signal" in config:
            allowed_s += _number_after("GraceTime", partition)
        if request.grace_ms > allowed_s * 1000:
            raise ProviderError(
                f"grace: Slurm kills a job {allowed_s}s after SIGTERM; set grace to that or less"
            )

    async def capacity(self) -> PilotCapacity:
        """Count the pilots that fit on the partition's nodes, except those down or drained."""
        section = self._section
        hosts = {}
        free = 0
        fields = "--Format=NodeList:|,CPUsState:|,Memory:|,AllocMem:|,Gres:|,GresUsed:|"
        partition = f"--partition={section.partition}"
        output = await self._run("sinfo", "--Node", "--noheader", partition, fields)
        rows = [line.split("|")[:6] for line in output.splitlines()]
        self._counts_memory = any(int(row[2]) > _UNKNOWN_MEMORY_MIB for row in rows)
        for host, cpus, memory, used_memory, gres, used_gres in rows:
            busy, idle = map(int, cpus.split("/")[:2])
            devices, used_devices = (_count_gres(self._gres, each) for each in (gres, used_gres))
            hosts[host] = self._pilots_in(busy + idle, int(memory), devices)
            free += self._pilots_in(idle, int(memory) - int(used_memory), devices - used_devices)
        return PilotCapacity(total=sum(hosts.values()), free=free, hosts=hosts)

    async def submit(self, request: PilotRequest) -> None:
        """Pass the start script to sbatch as its input."""
        await asyncio.to_thread(self._delete_old_logs)
        script = start_script(request, self._section.setup)
        await self._run("sbatch", *self._options(request), stdin=script)

    async def list(self) -> Sequence[PilotJob]:
        """List the user's jobs. Slurm keeps ended ones for MinJobAge, by default five minutes."""
        options = ("--me", "--all", "--noheader", "--states=all", "--format=%i|%j|%T|%N|%r")
        rows = (line.split("|", 4) for line in (await self._run("squeue", *options)).splitlines())
        # A task without a sandbox can submit jobs, and their names become paths.
        name = re.compile(re.escape(self._prefix) + r"[a-z0-9-]+")
        ours = [row for row in rows if row[4:] and name.fullmatch(row[1])]
        return await asyncio.to_thread(lambda: [self._job(*row) for row in ours])

    async def cancel(self, name: str) -> None:
        """Cancel the job by its name."""
        await self._run("scancel", "--me", f"--name={self._prefix}{name}")

    async def close(self) -> None:
        """Do nothing: there is no connection."""

    async def _run(self, *command: str, stdin: str = "") -> str:
        environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        environment |= python_variables()
        return await run_program((*self._section.wrapper, *command), environment, stdin)

    def _options(self, request: PilotRequest) -> Sequence[str]:
        section = self._section
        optional = {"account": section.account, "qos": section.qos, "gres": self._gres}
        if self._counts_memory:
            optional["mem"] = f"{-(-request.memory // MIB)}M"
        if request.excluded_hosts:  # Only the last --exclude counts, so repeat the operator's.
            own = re.findall(
                r"(?:^| )(?:--exclude[= ]|-x ?)(\S+)", " ".join(section.sbatch_options)
            )
            optional["exclude"] = ",".join((*own, *request.excluded_hosts))
        return (
            *section.sbatch_options,  # First, so that they cannot override the others.
            *(f"--{option}={value}" for option, value in optional.items() if value),
            f"--job-name={self._prefix}{request.name}",
            f"--partition={section.partition}",
            *("--nodes=1", "--ntasks=1", "--no-requeue", "--export=ALL"),
            f"--cpus-per-task={-(-request.cpu // 1000)}",
            f"--time={-(-request.wall_time_ms // 60_000)}",
            "--chdir=/",  # `python -m` imports from it, so nobody may be able to write there.
            f"--output={self._log_of(request.name)}",
            # With `send_user_signal`, Slurm sends this when a partition's GraceTime begins.
            "--signal=B:TERM@0",
        )

    def _pilots_in(self, cores: int, memory_mib: int, devices: int) -> int:
        section = self._section
        bounds = [cores // section.cpu]
        if self._counts_memory:
            bounds.append(memory_mib * MIB // section.memory)
        if needed := _count_gres(self._gres, self._gres):
            bounds.append(devices // needed)
        return max(0, min(bounds))

    def _job(self, job_id: str, job_name: str, state: str, host: str, reason: str) -> PilotJob:
        name = job_name.removeprefix(self._prefix)
        if state in _PENDING:
            detail = "" if reason == "None" else reason
            return PilotJob(
                name=name, state=JobState.PENDING, job_id=job_id, detail=detail, host=host
            )
        if state in _RUNNING:
            return PilotJob(name=name, state=JobState.RUNNING, job_id=job_id, host=host)
        try:
            with open(self._log_of(name), "rb", opener=_open_untrusted) as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - _TAIL_BYTES))
                output = last_lines(log.read(), 1)
        except OSError:
            output = "it wrote nothing to log_dir"
        detail = f"job {job_id} is {state}: {output}".removesuffix(": ")
        if state in _STOPPED_BY_OTHERS:  # Its node is not at fault.
            host = ""
        return PilotJob(name=name, state=JobState.ENDED, job_id=job_id, detail=detail, host=host)

    def _log_of(self, name: str) -> Path:
        return self._log_dir / f"{self._prefix}{name}.log"

    def _delete_old_logs(self) -> None:
        with contextlib.suppress(OSError):  # Another user owns them if there is a wrapper.
            logs = sorted(self._log_dir.glob(f"{self._prefix}*.log"), key=os.path.getmtime)
            for log in logs[: -MAX_LOGS - self._section.max_pilots]:
                log.unlink()


def _open_untrusted(path: str, flags: int) -> int:
    """Open a file that a task may have replaced with a link to the region's files, or a FIFO."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)


def _number_after(key: str, text: str) -> int:
    found = re.search(rf"\b{key}\s*=\s*(\d+)", text)
    return int(found[1]) if found else 0


def _count_gres(requested: str, text: str) -> int:
    """Count the first resource of `requested`, such as `gpu:2`, in `gpu:h100:8(S:0-1),nic:1`."""
    kind = re.sub(r":\d+$", "", requested.partition(",")[0])
    counts = re.findall(rf"(?:^|,){re.escape(kind)}(?::[^:,]+?)??:(\d+)(?=[(,]|$)", text.strip())
    return sum(map(int, counts))
