"""Shared benchmark code: prerequisites, reporting, and a replica in a separate process.

With `-o json` a benchmark prints one line per figure, with the fields bench, metric, value, unit,
compared_with, machine and versions. Benchmarks do not use the product's clocks to measure time.
"""

import argparse
import asyncio
import json
import os
import platform
import shutil
import signal
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from importlib import metadata
from pathlib import Path
from typing import Any

import grpc.aio

from bench.datasets import REMEDY
from devcluster.postgres import postgres_programs
from intertie.base.clock import SystemClock
from intertie.base.programs import SYSTEM_PATH
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from tests.support.pki import FederationPki, federation_pki
from tools import environment

LIBRARIES = ("grpcio", "protobuf", "msgspec", "uvloop", "cryptography")
START_S = 120.0

CLUSTER = ("etcd", "catatonit", "crun", "nft", "slirp4netns")
"""The needs of a development cluster whose tasks run in the sandbox."""
TEST_BED = ("root", "catatonit", "crun", "dnsmasq", "gcc", "ip", "nft", "slirp4netns")
DISTANT_BUCKET = ("root", "gcc", "ip", "weed")
IMAGES = ("root", "busybox", "docker-registry", "skopeo")

_INSTALL_TEST = "run `make environment-test`"
_INSTALL_HEAVY = "run `python3 tools/environment.py heavy`, which needs micromamba"
_PROGRAM_REMEDIES = {
    **dict.fromkeys(environment.GUEST_PROGRAMS, "run `python3 tools/environment.py hosts`"),
    **dict.fromkeys(environment.TEST_PROGRAMS, _INSTALL_TEST),
    "slurmctld": "run `apt-get install slurmctld slurmd slurm-client munge`",
    "micromamba": "see https://mamba.readthedocs.io",
}
_IN_TOOLS = {
    **{name: f"conda/bin/{name}" for name in environment.CONDA_PROGRAMS},
    **{name: f"ml/lib/*/site-packages/{name}" for name in ("gguf", "torch", "transformers")},
    "torch wheel": "wheels/torch-*.whl",
}
"""What the benchmarks use only from `.tools/`, so a copy elsewhere does not count."""


def require(*needs: str | Path) -> None:
    """Exit with a list of all missing needs and their remedies. Call it before the first figure.

    It appends the system's programs and those of `make test-all` to PATH.

    Args:
        needs: Each is "root", the name of a program or Python package, or the path of a data file.
    """
    search = (*os.get_exec_path(), SYSTEM_PATH, str(environment.CONDA_PREFIX / "bin"))
    os.environ["PATH"] = os.pathsep.join(search)
    missing = defaultdict(list)
    for need in dict.fromkeys(needs):
        is_present, remedy = _look_for(need)
        if not is_present:
            missing[remedy].append(str(need))
    if missing:
        lines = (f"  {', '.join(names)}: {remedy}" for remedy, names in missing.items())
        sys.exit("\n".join(("This benchmark cannot start without:", *lines)))


def _look_for(need: str | Path) -> tuple[bool, str]:
    """Return whether this machine has something, and how to get it."""
    if isinstance(need, Path):
        return need.exists(), REMEDY
    if need == "root":
        return os.geteuid() == 0, "run it with `sudo -E`"
    if need == "postgres":
        return postgres_programs() is not None, _INSTALL_TEST
    if need in _IN_TOOLS:
        return any(environment.TOOLS.glob(_IN_TOOLS[need])), _INSTALL_HEAVY
    return shutil.which(need) is not None, _PROGRAM_REMEDIES[need]


@dataclass(frozen=True, slots=True)
class Figure:
    """One measured value."""

    metric: str
    value: float
    unit: str
    compared_with: str = ""


@dataclass(slots=True)
class Report:
    """Prints each figure immediately, as text or as a line of JSON."""

    bench: str
    as_json: bool
    store: str = "sqlite"
    figures: list[Figure] = field(default_factory=list)
    digits: int = 3

    def add(self, figure: Figure) -> None:
        """Print a figure."""
        self.figures.append(figure)
        if not self.as_json:
            against = f"   ({figure.compared_with})" if figure.compared_with else ""
            digits = self.digits if abs(figure.value) < 10 else 1
            value = f"{figure.value:>12,.{digits}f}"
            print(f"{figure.metric:<24}{value} {figure.unit}{against}", flush=True)
            return
        line = {
            "bench": self.bench,
            "metric": figure.metric,
            "value": round(figure.value, self.digits),
            "unit": figure.unit,
            "compared_with": figure.compared_with,
            "machine": machine(),
            "versions": versions(),
        }
        print(json.dumps(line), flush=True)


def machine() -> dict[str, Any]:
    """Describe the machine."""
    model = platform.processor() or platform.machine()
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            model = line.partition(":")[2].strip()
            break
    pages = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {
        "cpu": model,
        "cores": os.cpu_count(),
        "memory_gib": round(pages / (1 << 30), 1),
        "kernel": platform.release(),
    }


def versions() -> dict[str, str]:
    """Return the versions of Python, Intertie and the main libraries."""
    found = {"python": platform.python_version(), "intertie": metadata.version("intertie")}
    return found | {name: metadata.version(name) for name in LIBRARIES}


def report(bench: str, description: str, stores: Sequence[str] = ("sqlite",)) -> Report:
    """Parse `-o json` and `--store`, and return the benchmark's report."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--store", choices=stores, default=stores[0])
    options = parser.parse_args()
    if options.store == "postgres":
        require("postgres")
    name = bench if options.store == stores[0] else f"{bench}-{options.store}"
    return Report(name, options.output == "json", options.store)


@dataclass(slots=True)
class Replica:
    """A federation replica in a separate process, with certificates for its callers."""

    pki: FederationPki
    directory: Path
    address: str
    process: asyncio.subprocess.Process
    _channels: list[grpc.aio.Channel] = field(default_factory=list)

    def channel(self, identity: str) -> grpc.aio.Channel:
        """Open a channel with a separate connection, authenticated as `identity`."""
        path = self.pki.directory(identity)
        channel = open_channel(
            self.address,
            federation_dns_name(self.pki.trust_domain),
            channel_credentials(IdentityDirectory(path, self.pki.trust_domain).current),
            SystemClock(),
        )
        self._channels.append(channel)
        return channel

    def cpu_seconds(self) -> float:
        """CPU time that the process has used so far."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text(encoding="ascii").split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    async def close(self) -> None:
        """Close all channels."""
        for channel in self._channels:
            await channel.close()


@asynccontextmanager
async def replica(settings: Sequence[str] = ()) -> AsyncIterator[Replica]:
    """Start a replica with mutual TLS and SQLite (synchronous=FULL) in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="intertie-bench-") as name:
        directory = Path(name)
        pki = federation_pki(directory / "pki", regions=["eu"])
        pki.directory("federation/r1", path=directory / "state" / "identity")
        flags = [
            f"state_dir={directory / 'state'}",
            "listen=127.0.0.1:0",
            "log_level=WARNING",
            "limits.calls_per_second=1000000.0",
            "quotas.requests_per_second=1000000",
            *settings,
        ]
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "federation",
            *(part for flag in flags for part in ("--set", flag)),
            stdout=asyncio.subprocess.PIPE,
        )
        try:
            assert process.stdout is not None
            line = await asyncio.wait_for(process.stdout.readline(), START_S)
            result = Replica(pki, directory, json.loads(line)["address"], process)
            try:
                yield result
            finally:
                await result.close()
        finally:
            if process.returncode is None:
                process.send_signal(signal.SIGTERM)
            await process.wait()


async def at_concurrency(
    count: int, workers: int, call: Callable[[int], Awaitable[object]]
) -> list[float]:
    """Make `count` calls, `workers` at a time. Return their durations in seconds."""
    clock = asyncio.get_running_loop().time
    numbers = iter(range(count))
    took: list[float] = []

    async def work() -> None:
        for number in numbers:
            started = clock()
            await call(number)
            took.append(clock() - started)

    await asyncio.gather(*(work() for _ in range(workers)))
    return took


def quantile(values: Sequence[float], share: float) -> float:
    """Return the quantile `share` (0 to 1) of `values`."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]
