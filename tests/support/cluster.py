"""A federation of real processes for end-to-end tests, and a user who submits tasks to it."""

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import httpx

from devcluster import configs, sandbox
from devcluster.cluster import Cluster, StoreChoice, supervisor_pids
from devcluster.plan import ClusterPlan
from devcluster.readiness import wait_ready
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.spec import OutputSpec, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.sdk.client import Client
from tests.support.forked_cli import cli_command
from tests.support.processes import task_pids
from tests.support.user_ids import UserIdRanges
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, eventually_sync

_KEYS_OF_FAKE_SERVERS = (
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "HF_TOKEN",
    "MODELSCOPE_API_TOKEN",
)
SMALL = Resources(cpu=200, memory=64 << 20, disk=64 << 20)
LARGE = changed(SMALL, cpu=2_000, memory=1 << 30)
"""All CPUs of a node."""

Tables = dict[str, configs.Table]


@dataclass(frozen=True)
class LeaseSettings:
    """Changes to the `timing` tables that `intertie dev up` writes."""

    federation: configs.Table
    region: configs.Table


LONG_LEASES = LeaseSettings(
    federation={"lease": "3m", "unknown_after": "30s"},
    region={"agent_lease": "90s", "unknown_after": "30s"},
)
"""The default. No pause of a busy machine makes a lease expire or a peer unreachable."""
SHORT_LEASES = LeaseSettings(
    federation={"lease": "8s", "unknown_after": "2s"},
    region={"agent_lease": "6s", "unknown_after": "2s"},
)
"""The shortest valid leases, for tests that are marked `alone`."""
DEV_LEASES = LeaseSettings(federation={}, region={})
"""The leases of `intertie dev up`, for other tests that wait until a lost peer is noticed."""


class RealCluster(Cluster):
    """A development federation in which tests can change settings and freeze processes."""

    def __init__(self, root: Path, agents: int = 2) -> None:
        super().__init__(root)
        self.agents = agents
        self.per_task_users = True
        """Whether each task gets its own user ID (needs root). Set it before `up`."""
        self.task_path: list[str] = []
        """More directories for the PATH of tasks. Set it before `up`."""
        self.leases = LONG_LEASES
        self._user_ids = UserIdRanges()
        self.changes: dict[str, Tables] = {  # A console slows down each start.
            "federation": {"console": {"listen": ""}},
            "region": {"console": {"listen": ""}},
        }
        self.rewire: Callable[[str, Tables], Tables] = lambda _, tables: tables
        """Applied last to a process's settings, for example to route its connections through a
        proxy.
        """

    @property
    def waves(self) -> list[list[str]]:
        """Leave out the process that renews certificates. They outlast every test."""
        return [[name for name in wave if name != "renewal"] for wave in super().waves]

    def change(self, name: str, table: str, **values: configs.Value) -> None:
        """Override settings for the next start of a process."""
        tables = self.changes.setdefault(name, {})
        tables[table] = {**tables.get(table, {}), **values}

    def up(
        self,
        agents: int | None = None,
        plan: ClusterPlan | None = None,
        store: StoreChoice | None = None,
        *,
        wait: bool = True,
    ) -> None:
        """Start all stopped processes and, as `intertie dev up` does, wait until they are ready."""
        super().up(agents, plan, store)
        if wait:
            wait_ready(self)

    def heal(self) -> None:
        """Resume frozen processes, restart dead ones, and wait until the federation is ready."""
        alive = self.processes.alive()
        for process in alive.values():
            os.kill(process.pid, signal.SIGCONT)
        if not self.layout.description_file.exists():
            self.up(self.agents)
        elif alive.keys() >= set(self.names):
            wait_ready(self)
        else:
            self.up()

    def cli(
        self,
        *arguments: str | Path,
        cwd: Path | None = None,
        timeout_s: float = 90,
        stdin: str = "",
        env: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run the `intertie` command against this federation and capture its output."""
        # Libraries read some variables when they are imported.
        program = (sys.executable, "-m", "intertie.cli") if env else cli_command()
        return subprocess.run(
            [*program, *map(str, arguments)],
            env={**os.environ, **(env or {}), "INTERTIE_CONFIG": str(self.layout.context_file)},
            cwd=cwd,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )

    def console_page(self, path: str, link_name: str = "url") -> str:
        """Log in with one of the links that `intertie ui` prints, and return a page's HTML."""
        link = json.loads(self.cli("ui", "-o", "json").stdout)[link_name]
        origin, token = link.split("/login#")
        with httpx.Client(base_url=origin, trust_env=False, verify=False, timeout=60) as web:
            web.post("/login", data={"token": token}, headers={"origin": origin})
            return web.get(f"/{path}").text

    def pid(self, name: str) -> int:
        return self.processes.all()[name].pid

    def freeze(self, name: str) -> int:
        """Freeze a process with SIGSTOP and return its pid."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGSTOP)
        return pid

    def thaw(self, name: str, pid: int = 0) -> None:
        """Resume a frozen process, unless it has been replaced since."""
        if pid in (0, self.pid(name)):
            os.kill(self.pid(name), signal.SIGCONT)

    def crash(self, name: str) -> None:
        """Kill one process. For an agent, its supervisor keeps running."""
        self.processes.stop(name, kill=True)

    def spawn(self, name: str) -> None:
        """Start a process without waiting for it, because it may be killed again at once."""
        self._spawn(name)

    def crash_supervisor(self, name: str) -> None:
        """Kill an agent's supervisor, but not the agent."""
        for pid in self.supervisors(name):
            os.kill(pid, signal.SIGKILL)

    def supervisors(self, name: str) -> list[int]:
        return supervisor_pids(self.layout.process(name))

    def end(self) -> None:
        """Stop every process, supervisors too, and delete all files."""
        try:
            if self.layout.description_file.exists():
                self._stop_all()
        finally:
            for process in self.processes.alive().values():
                os.kill(process.pid, signal.SIGKILL)
            shutil.rmtree(self.layout.root, ignore_errors=True)
            self._user_ids.release()

    def _stop_all(self) -> None:
        for process in self.processes.alive().values():
            os.kill(process.pid, signal.SIGCONT)
            os.kill(process.pid, signal.SIGTERM)  # Signal all first, so that they stop in parallel.
        names = self.description.agents
        for name in names:
            self.processes.stop(name)
            for pid in self.supervisors(name):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
        self.down()
        eventually_sync(lambda: not any(map(self.supervisors, names)), what="no supervisor")

    def _bare_python(self) -> str:
        """Return a directory whose `python3` is ours without its packages, as functions need."""
        link = self.layout.root / "task-bin" / "python3"
        link.parent.mkdir(parents=True, exist_ok=True)
        link.parent.chmod(0o755)
        with contextlib.suppress(FileExistsError):
            link.symlink_to(Path(sys.executable).resolve())
        return str(link.parent)

    def _config(self, name: str) -> dict[str, configs.Table]:
        tables = dict(super()._config(name))
        if name in self.description.replicas:
            tables["timing"] = {**tables["timing"], **self.leases.federation}
        elif name in self.description.regions:
            tables["timing"] = {**tables["timing"], **self.leases.region}
        else:
            first = self._user_ids.first_uid(name) if self.per_task_users else 0
            task_path = ":".join((self._bare_python(), *self.task_path))
            tables[""] = {**tables[""], "uid_base": first, "task_path": task_path}
            shared = [*self.description.host_paths, f"{self.layout.root}:rw"]
            if ml_python := os.environ.get("INTERTIE_TEST_ML_PYTHON"):
                shared += [
                    str(Path(ml_python).parents[1]),
                    str(Path(ml_python).resolve().parents[1]),
                ]
            tables["sandbox"] = sandbox.settings(self.description.allow_egress, shared)
        for table, values in self.changes.get(name, {}).items():
            tables[table] = {**tables.get(table, {}), **values}
        return self.rewire(name, tables)


def count_metric(port: int, label: str, name: str = "") -> float:
    """Sum the samples with the label value `label` that a service exports on `port`."""
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_TIMEOUT_S) as response:
        lines = response.read().decode().splitlines()
    # The `_created` samples are timestamps.
    samples = (line for line in lines if name in line and "_created{" not in line)
    return sum(float(line.split()[-1]) for line in samples if f'"{label}"' in line)


@dataclass
class User:
    """A project user who submits shell tasks and waits for their results."""

    client: Client
    names: list[str] = field(default_factory=list)

    async def submit(self, script: str, *argv: str, **fields: Any) -> Task:
        """Submit a shell script; `fields` are passed to `spec`."""
        return await self.create(self.spec(script, *argv, **fields))

    async def create(self, spec: TaskSpec, **options: Any) -> Task:
        task = await self.client.create_task(spec, **options)
        self.names.append(str(task.name))
        return task

    def spec(
        self,
        script: str,
        *argv: str,
        command: Sequence[str] = (),
        large: bool = False,
        move: bool = False,
        attempts: int = 3,
        outputs: Sequence[str] = (),
        timeout: int = 0,
        env: Mapping[str, str] | None = None,
        **fields: Any,
    ) -> TaskSpec:
        arguments = tuple(command) or ("/bin/sh", "-c", script, "sh", *argv)
        env = env or {}
        public = tuple(name for name in env if name in _KEYS_OF_FAKE_SERVERS)
        return TaskSpec(
            run=RunSpec(command=arguments, timeout=timeout, env=env, public_env=public),
            resources=LARGE if large else SMALL,
            outputs=tuple(OutputSpec(path=path) for path in outputs),
            tolerance=Tolerance(
                on_disconnect=OnDisconnect.MOVE if move else OnDisconnect.STAY,
                move_after=1_000 if move else 600_000,
                max_attempts=attempts,
            ),
            **fields,
        )

    async def wait_until(
        self,
        task: Task,
        condition: Callable[[Task], bool],
        what: str,
        within_s: float = WAIT_TIMEOUT_S,
    ) -> Task:
        """Poll the task until `condition` is true of it, and return it."""
        seen: list[Task] = [task]

        async def check() -> bool:
            seen[0] = await self.client.get_task(str(task.name))
            assert condition(seen[0]), _describe(seen[0])
            return True

        await eventually(check, within_s, 0.1, what=what)
        return seen[0]

    async def wait_running(self, task: Task, within_s: float = WAIT_TIMEOUT_S) -> Run:
        """Wait until the task's process runs, and return the run."""
        found = await self.wait_until(task, is_running, "a running process", within_s)
        assert found.run is not None
        return found.run

    async def wait(self, task: Task, within_s: float = WAIT_TIMEOUT_S) -> Task:
        return await self.client.wait(str(task.name), timeout_s=within_s)

    async def wait_all(self, tasks: Sequence[Task], within_s: float) -> list[Task]:
        """Return the tasks once all are final, or fail and show those that are not."""
        with contextlib.suppress(IntertieError):
            await self.client.wait_all([str(t.name) for t in tasks], timeout_s=within_s)
        found = [await self.client.get_task(str(task.name)) for task in tasks]
        assert all(t.is_final for t in found), [_describe(t) for t in found if not t.is_final]
        return found

    def processes(self, task: Task) -> set[int]:
        """Return the pids of the task's live processes."""
        return task_pids(str(task.name))

    async def logs(self, task: Task, stream: str = "stdout", **options: Any) -> bytes:
        """Return what the last start of the newest run has printed, or what `options` select."""
        name = str(task.name)
        chunks = self.client.log_chunks(name, stream=stream, **options)
        whole = b"".join([chunk.data async for chunk in chunks])
        run = (await self.client.get_task(name)).run
        if run is None or run.placements < 2 or options.keys() - {"rank"}:
            return whole
        starts = [b""]
        async for chunk in self.client.log_chunks(name, stream="combined", **options):
            parts = re.split(rb"\[intertie: run \d+ was restarted.*\n", chunk.data)
            first, *later = (part if chunk.stream == stream else b"" for part in parts)
            starts[-1] += first
            starts += later
        # The marker of a start comes with its first output.
        was_lost = any(failure.outcome is Outcome.LOST for failure in run.failures)
        is_silent = was_lost and len(starts) < run.placements and run.outcome is None
        return b"" if is_silent else starts[-1]

    async def wait_for_log(
        self, task: Task, text: bytes, within_s: float = WAIT_TIMEOUT_S, rank: int = 0
    ) -> bytes:
        seen = [b""]

        async def check() -> bool:
            try:
                seen[0] = await self.logs(task, rank=rank)
            except IntertieError as problem:
                if problem.reason is not Reason.NOT_FOUND:
                    raise
                return False  # no run yet
            assert text in seen[0], seen[0][-200:]
            return True

        await eventually(check, within_s, 0.1, what=f"{text!r} in its log")
        return seen[0]

    async def clear(self) -> None:
        """Cancel the tasks that a test left unfinished."""
        for name in self.names:
            task = await self.client.get_task(name)
            if not task.is_final and task.state is not TaskState.CANCELLING:
                try:
                    await self.client.cancel_task(name, "the test is over")
                except IntertieError as failure:
                    # The task can end by itself between the two calls.
                    if failure.reason is not Reason.WRONG_STATE:
                        raise
        await self.client.wait_all(self.names, timeout_s=WAIT_TIMEOUT_S)


def last_run(task: Task) -> Run:
    """Return the task's latest run, which must exist."""
    assert task.run is not None, _describe(task)
    return task.run


def is_running(task: Task) -> bool:
    run = task.run
    return task.state is TaskState.RUNNING and run is not None and run.state is RunState.RUNNING


def _describe(task: Task) -> object:
    run = task.run
    return (task.id, task.state, task.wait, task.message, run)


def make_cluster(agents: int = 2) -> RealCluster:
    """Create a federation under a short path that the users of tasks can enter."""
    root = Path(tempfile.mkdtemp(prefix="it-"))
    root.chmod(0o711)
    return RealCluster(root, agents)


@contextlib.asynccontextmanager
async def connect(cluster: RealCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        await asyncio.to_thread(wait_ready, cluster)
        user = User(client)
        yield user
        await user.clear()


def separate_regions(cluster: Cluster, tap: Path | None = None) -> None:
    """Deny each service the directories of other regions. Call it before `up`.

    Args:
        cluster: A cluster with several regions.
        tap: A directory in which each service records all that it receives.
    """
    hooks = Path(__file__).parents[1] / "e2e" / "regions"
    paths = filter(None, [str(hooks), os.environ.get("PYTHONPATH", "")])
    environment = {"PYTHONPATH": os.pathsep.join(paths), "INTERTIE_TAP": str(tap or "")}
    cluster.processes.environment = environment
