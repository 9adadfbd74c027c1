"""Mixed work on real processes for a long time: `python -m bench.scale --soak 30m`.

Runs a development federation with two regions of one node each. Beside short tasks, one training
runs for the whole time while a client follows its log, and another moves every two minutes.

Retention and certificates are shortened to a fifteenth of the soak, and the billing period is
closed and archived as often. The first region keeps normal certificates, because each renewal
replaces a region's data server, which would hide its growth.
The first half is warm-up. Each trend is the least-squares slope over the second half.
"""

import asyncio
import contextlib
import itertools
import json
import os
import sqlite3
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from bench.harness import Figure, Report
from bench.processes import anonymous_bytes, descriptors, pids
from bench.short_retention import MINIMUM, short_certificates
from bench.soak_trainings import MOVING_SAVE_MIB, Trainings
from devcluster import configs
from devcluster.cluster import Cluster
from devcluster.plan import ClusterPlan
from devcluster.readiness import wait_ready
from edge_agent.supervisor.machine import procfs
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.spiffe import Role
from intertie.model.spec import CheckpointSpec, OutputSpec, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.cluster import SMALL, RealCluster
from tests.support.functions import run_script

SAMPLES = 120
RETENTIONS = 15
"""How many retention periods fit into the soak."""
REGIONS = ("east", "west")
MOVE_EVERY_S = 120
START_EVERY_S = 3
MAX_IN_FLIGHT = 12
TASK_TIMEOUT_S = 300
FUNCTION = """
square = intertie.function(cpu=0.2, memory="256MiB")(lambda x: x * x)
assert sum(square.map(range(100))) == 328350
"""
KEPT_TABLES = ("charge", "closes", "invoices", "settlement")
"""Prefixes of the tables that have no retention period (docs/billing/retention.md)."""
FLAT = {
    "memory": (0.02, 1 << 20),
    "descriptors": (0.0, 4),
    "disk": (0.1, 512 << 10),
    "data": (0.0, 2 * MOVING_SAVE_MIB << 20),
    "files": (0.1, 50),
}
"""A trend is flat if the second half adds less than this share, or less than this amount."""
DATA_DIRECTORIES = ("blobs", "cache", "trees", "runs")
"""Saves come and go there, and would hide the growth of everything else."""
MAX_JOURNAL = {"agent": 9 << 20, "database": 64 << 20}
"""Journals grow and are then compacted: an agent's two at 4 MiB each, and SQLite's WAL."""

Sample = dict[tuple[str, str], float]
"""Bytes or counts, by kind of resource and process."""


class ShortRetention(RealCluster):
    """A development federation that deletes finished work after `keep_s` seconds."""

    keep_s = 120.0
    certificate_s = 0.0
    """The lifetime of the certificates outside the first region, or 0 for the normal one."""

    @property
    def waves(self) -> list[list[str]]:
        """Add the process that renews the certificate of the first region's node."""
        return [*super().waves, ["renewal"]]

    def _argv(self, name: str) -> list[str]:
        python, flag, *rest = argv = super()._argv(name)
        if name not in ("federation", *REGIONS):
            return argv
        self.processes.environment = {"PYTHONPATH": str(Path(__file__).parents[1])}
        certificate_s = 0 if name == REGIONS[0] else self.certificate_s
        return [python, flag, "bench.short_retention", str(self.keep_s), str(certificate_s), *rest]

    def _config(self, name: str) -> dict[str, configs.Table]:
        # The short leases of a development cluster expire on a busy machine.
        tables: dict[str, configs.Table] = super()._config(name) | {"timing": {}}
        if name in self.description.agents:
            tables["capacity"] = {"cpu": "8", "memory": "8GiB", "disk": "8GiB"}
            return tables | {"": {**tables[""], "cache": f"{MOVING_SAVE_MIB}MiB"}}
        kept: configs.Table = {"runs": MINIMUM, "records": MINIMUM}
        tables["retention"] = {"tasks": MINIMUM} if name == "federation" else kept
        tables["blob"] = {"retention": MINIMUM}
        tables["audit"] = {"changes": MINIMUM, "keep": MINIMUM}
        return tables

    def start_all(self) -> None:
        """Start the federation. The second region joins it later."""
        first, second = REGIONS
        site = {"jurisdiction": "DE", "coordinates": (50.11, 8.68), "agents": 1}
        regions = [site | {"id": first}, site | {"id": second, "later": True}]
        self.describe(plan=ClusterPlan.model_validate({"federation": first, "region": regions}))
        self.simulate_gpus("H100:1")
        with short_certificates(self.certificate_s, [Role.FEDERATION]):
            self.up()
        with short_certificates(self.certificate_s, [Role.SCHEDULER]):
            self.join_region(second)
            self.approve_region(second, "soak")
            assert self.join_region(second)
        self.start_region(second)
        wait_ready(self)

    def short_lived_certificates(self) -> list[Path]:
        """Return the files of the federation's, the second region's and its node's certificate."""
        region = self.description.regions[REGIONS[1]]
        directories = [
            self.layout.identity("federation"),
            self.layout.joined(region.id) / "identity",
        ]
        directories += [self.identity(each) for each in region.agents]
        return [directory / "cert.pem" for directory in directories]


@dataclass
class Workload:
    """Starts each kind of work in turn, and checks its result."""

    cluster: Cluster
    client: Client
    trainings: Trainings
    batch_size: int = 2
    tasks: int = 0
    errors: int = 0

    async def run(self, keep_s: float) -> None:
        """Run the trainings, function calls and short tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._attempt(self.trainings.follow_resident))
            group.create_task(self._repeat(self.trainings.move, MOVE_EVERY_S))
            group.create_task(self._repeat(self.function, keep_s))
            await self.run_short_tasks(keep_s, START_EVERY_S)

    async def run_short_tasks(self, keep_s: float, pause_s: float) -> None:
        """Start short tasks until cancelled, and close the billing period every `keep_s`."""
        mix = [self.short, self.files, self.short, self.failure]
        mix += [self.checkpoint, self.short, self.cancellation, self.array, self.batch]
        slots = asyncio.Semaphore(MAX_IN_FLIGHT)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._repeat(self.billing, keep_s))
            for work in itertools.cycle(mix):
                await slots.acquire()
                group.create_task(self._attempt(work)).add_done_callback(lambda _: slots.release())
                await asyncio.sleep(pause_s)

    async def _repeat(self, work: Callable[[], Awaitable[None]], every_s: float) -> None:
        while True:
            await asyncio.gather(self._attempt(work), asyncio.sleep(every_s))

    async def _attempt(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except (IntertieError, AssertionError, TimeoutError, subprocess.TimeoutExpired) as exc:
            self.errors += 1
            print(f"an operation failed: {exc!r}", file=sys.stderr)

    async def _submit(self, spec: TaskSpec, base: Path | None = None) -> str:
        self.tasks += spec.array or 1
        return str((await self.client.create_task(spec, base=base)).name)

    async def _expect(self, name: str, state: TaskState = TaskState.SUCCEEDED) -> None:
        task = await self.client.wait(name, timeout_s=TASK_TIMEOUT_S)
        assert task.state is state, (name, task.state, task.message)

    async def short(self) -> None:
        text = os.urandom(8).hex()
        name = await self._submit(_spec(f"echo {text}"))
        await self._expect(name)
        assert text.encode() in b"".join([chunk async for chunk in self.client.logs(name)])

    async def failure(self) -> None:
        await self._expect(await self._submit(_spec("echo broken >&2; exit 3")), TaskState.FAILED)

    async def cancellation(self) -> None:
        name = await self._submit(_spec("echo started; exec sleep 600"))
        await asyncio.sleep(3)
        await self.client.cancel_task(name, "the soak cancels it")
        await self._expect(name, TaskState.CANCELLED)

    async def checkpoint(self) -> None:
        save = 'head -c 32768 /dev/urandom > "$INTERTIE_CHECKPOINT_DIR/state"'
        spec = _spec(f"{save}; sleep 3; {save}")
        name = await self._submit(changed(spec, checkpoint=CheckpointSpec(interval=1_000)))
        await self._expect(name)
        await self.client.get_checkpoint(name)

    async def files(self) -> None:
        data = os.urandom(64 << 10)
        spec = _spec('cp input "$INTERTIE_OUTPUT_DIR/copy"')
        spec = changed(spec, run=changed(spec.run, workdir="."), outputs=(OutputSpec(path="copy"),))
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "input").write_bytes(data)
            name = await self._submit(spec, Path(directory))
            await self._expect(name)
            (copy,) = await self.client.download_outputs(name, Path(directory, "outputs"))
            assert copy.read_bytes() == data

    async def array(self) -> None:
        await self._expect(await self._submit(changed(_spec("true"), array=5)))

    async def batch(self) -> None:
        """Run tasks that all differ, because only those fill a cache of specs or names."""
        names = [f"task-{os.urandom(8).hex()}" for _ in range(self.batch_size)]
        self.tasks += len(names)
        specs = [changed(_spec(f": {name}"), name=name) for name in names]
        created = [each.task for each in await self.client.create_tasks(specs)]
        ended = await self.client.wait_all(created, timeout_s=TASK_TIMEOUT_S)
        assert all(task.state is TaskState.SUCCEEDED for task in ended.values())

    async def function(self) -> None:
        await asyncio.to_thread(run_script, self.cluster, FUNCTION, timeout_s=TASK_TIMEOUT_S)

    async def billing(self) -> None:
        if not self.tasks:
            return
        config = {"INTERTIE_CONFIG": str(self.cluster.layout.context_file)}
        for command in ("usage --by task", "statement --payer demo", "close --early"):
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "intertie.cli", "--context", "dev-billing", "bill"),
                *command.split(),
                env=os.environ | config,
                stdout=asyncio.subprocess.DEVNULL,
                stderr=asyncio.subprocess.PIPE,
            )
            _, err = await process.communicate()
            assert process.returncode == 0, (command, err)


def _spec(script: str) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("/bin/sh", "-c", script)), resources=SMALL)


def sample(cluster: Cluster, processes: dict[str, int]) -> Sample:
    """Measure all processes. `kept` is what has no retention period; `log` is standard error."""
    found = sample_processes(processes)
    found["kept", "archive"] = _size(cluster.layout.root / "archive")
    for name in processes:
        if name in cluster.names:
            directory, log = cluster.layout.process(name), cluster.layout.log(name)
            found["log", name] = log.stat().st_size
            found["disk", name] = 0
            found["data", name] = 0
            for path in set(directory.iterdir()) - {log, directory / "ballast"}:
                found["data" if path.name in DATA_DIRECTORIES else "disk", name] += _size(path)
            found["files", name] = sum(len(names) for _, _, names in os.walk(directory))
    for name in cluster.description.agents:
        directory = cluster.layout.process(name)
        journals = (directory / "journal", directory / "supervisor" / "journal.log")
        found["journal", name] = sum(map(_size, journals))
        found["disk", name] -= found["journal", name]
    for name in ("federation", *REGIONS):
        # A database file grows in steps and never shrinks, so count the pages that are in use.
        file = cluster.layout.process(name) / "store.sqlite"
        tables, found["journal", name] = _table_sizes(file), _size(Path(f"{file}-wal"))
        kept = sum(size for table, size in tables.items() if table.startswith(KEPT_TABLES))
        found["disk", name] += sum(tables.values()) - kept - _size(file) - found["journal", name]
        if kept:
            found["kept", name] = kept
    return found


def sample_processes(processes: dict[str, int]) -> Sample:
    """Measure the memory and the descriptors of processes, and of the regions' data servers."""
    found: Sample = {}
    for name, pid in processes.items():
        found["memory", name] = anonymous_bytes(pid)
        found["descriptors", name] = descriptors(pid)
    for name in REGIONS:
        found |= _sample_data_server(f"{name}/data-server", processes[name])
    return found


def _sample_data_server(name: str, scheduler_pid: int) -> Sample:
    found: Sample = {("memory", name): 0, ("descriptors", name): 0}
    scheduler = procfs.read_proc(scheduler_pid)
    assert scheduler is not None, "a scheduler has exited"
    for process in procfs.tree(scheduler)[1:]:
        with contextlib.suppress(OSError, IndexError):  # It is being replaced.
            found["memory", name] += anonymous_bytes(process.pid)
            found["descriptors", name] += descriptors(process.pid)
    return found


def _size(path: Path) -> int:
    total = 0
    for file in (path, *(Path(top, name) for top, _, names in os.walk(path) for name in names)):
        with contextlib.suppress(FileNotFoundError):  # The directory of a run that just ended.
            total += file.stat().st_size if file.is_file() else 0
    return total


def _table_sizes(file: Path) -> dict[str, int]:
    """Return the bytes of each SQLite table, with its indexes."""
    query = "SELECT tbl_name, sum(pgsize) FROM dbstat JOIN sqlite_schema USING (name) GROUP BY 1"
    with contextlib.closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as database:
        return dict(database.execute(query).fetchall())


def report_trends(out: Report, samples: list[Sample], tasks: int, hours: float) -> int:
    """Report the trends of `samples`, which span some tasks and hours. Return how many grow."""
    growing = 0
    for kind, name in sorted(samples[0]):
        values = [each[kind, name] for each in samples]
        if not any(values):
            continue
        growth = statistics.linear_regression(range(len(values)), values).slope * (len(values) - 1)
        if kind == "journal":
            bound = MAX_JOURNAL["database" if name in ("federation", *REGIONS) else "agent"]
            growing += max(values) > bound
            out.add(Figure(f"journal_peak.{name}", max(values) / 2**20, "MiB", f"< {bound >> 20}"))
            continue
        if kind not in FLAT:
            out.add(Figure(f"{kind}_per_task.{name}", growth / tasks, "bytes"))
            continue
        level, (share, amount) = statistics.median(values), FLAT[kind]
        limit = max(share * level, amount)
        growing += growth > limit
        scale, unit = (1, "/h") if kind in ("descriptors", "files") else (1 << 20, "MiB/h")
        context = f"at {level / scale:.1f}; flat: < {limit / scale / hours:.1f}"
        out.add(Figure(f"{kind}_slope.{name}", growth / scale / hours, unit, context))
    return growing


async def _watch(out: Report, cluster: ShortRetention, seconds: float) -> bool:
    processes = pids(cluster)
    samples: list[tuple[int, Sample]] = []
    certificates = {path: set[bytes]() for path in cluster.short_lived_certificates()}
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        load = Workload(cluster, client, Trainings(client, cluster.layout.context_file))
        working = asyncio.create_task(load.run(cluster.keep_s))
        clock = asyncio.get_running_loop().time
        started = clock()
        while len(samples) < SAMPLES and not working.done():
            await asyncio.sleep(started + (len(samples) + 1) * seconds / SAMPLES - clock())
            samples.append((load.tasks, await asyncio.to_thread(sample, cluster, processes)))
            for path, seen in certificates.items():
                seen.add(path.read_bytes())
            line = {".".join(key): round(value) for key, value in samples[-1][1].items()}
            with (cluster.layout.root / "samples.jsonl").open("a") as file:
                print(json.dumps({"tasks": load.tasks, **line}), file=file)
        working.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await working
    half = samples[SAMPLES // 2 :]
    hours = (len(half) - 1) * seconds / SAMPLES / 3600
    growing = report_trends(out, [each for _, each in half], half[-1][0] - half[0][0], hours)
    renewals = min(map(len, certificates.values())) - 1
    out.add(Figure("soak_renewals", renewals, "renewals", "the fewest of the three; at least 1"))
    out.add(Figure("soak_moves", load.trainings.moves, "moves"))
    out.add(Figure("soak_followed_lines", load.trainings.followed_steps, "lines"))
    out.add(Figure("soak_tasks", load.tasks, "tasks", f"in {seconds / 60:g} minutes"))
    out.add(Figure("soak_errors", load.errors, "operations", "must be 0"))
    out.add(Figure("soak_growing", growing, "trends", "must be 0"))
    return not growing and not load.errors and renewals > 0


def soak(out: Report, seconds: float) -> bool:
    """Run the soak. Return whether all work ended as expected and all trends are flat."""
    directory = Path(tempfile.mkdtemp(prefix="it-soak-"))
    directory.chmod(0o711)
    cluster = ShortRetention(directory)
    cluster.keep_s = max(2 * MOVE_EVERY_S, seconds / RETENTIONS)
    cluster.certificate_s = cluster.keep_s
    print(f"samples: {directory / 'samples.jsonl'}", file=sys.stderr)
    try:
        cluster.start_all()
        has_passed = asyncio.run(_watch(out, cluster, seconds))
    finally:
        cluster.down()
    if has_passed:
        cluster.end()
    else:
        print(f"The samples, logs and state stay in {directory}", file=sys.stderr)
    return has_passed
