"""State and helpers that all steps of the tour share."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from devcluster.cluster import Cluster
from intertie.formats.specfile import load_spec
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Plan, Run, Task, Verdict
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient
from intertie.sdk.pool import PoolClient
from tests.e2e.tour.examples import Example
from tests.support.waiting import eventually

POLL_S = 0.2
WAIT_TIMEOUT_S = 300.0

EDGE, CORE, WEST, EUROPE = "suzhou-edge", "suzhou-core", "cn-guian", "eu-frankfurt"
"""The region IDs in `examples/regions.toml`."""

T = TypeVar("T")


def failed_checks(verdict: Verdict) -> list[str]:
    """Return the names of the checks that a region failed."""
    return [check.name for check in verdict.checks if not check.passed]


@dataclass(slots=True)
class Tour:
    """The running tour. `names` maps each example to the full names of its submitted tasks."""

    cluster: Cluster
    client: Client
    directory: Path
    examples: Sequence[Example]
    names: dict[str, list[str]] = field(default_factory=dict)

    # --- requests --------------------------------------------------------------------------------

    def spec(self, name: str) -> TaskSpec:
        """Load a task file from `examples/placement`."""
        return load_spec(self.file(name))

    def file(self, name: str) -> Path:
        """Return the path of a task file in `examples/placement`."""
        return self.directory / "placement" / f"{name}.yaml"

    async def plan(self, name: str) -> Plan:
        """Return the current plan for a task file."""
        return await self.client.plan_task(self.spec(name), base=self.file(name).parent)

    async def submit(self, name: str, spec: TaskSpec | None = None) -> str:
        """Submit a task file, or a changed `spec` of it, and return the task's full name."""
        spec = spec or self.spec(name)
        task = await self.client.create_task(spec, base=self.file(name).parent)
        self.names.setdefault(name, []).append(str(task.name))
        return str(task.name)

    @property
    def tasks(self) -> list[str]:
        """The full names of all submitted tasks."""
        return [name for names in self.names.values() for name in names]

    def pool(self, region: str) -> PoolClient:
        """Return an operator client for a region."""
        return PoolClient.from_context(region, config=self.cluster.layout.context_file)

    def policies(self) -> PolicyClient:
        """Return an administrator client for the residency policy."""
        contexts = load_contexts(self.cluster.layout.context_file)
        return PolicyClient(contexts.get("dev-admin").federation())

    # --- waiting ---------------------------------------------------------------------------------

    async def until(
        self, poll: Callable[[], Awaitable[T]], condition: Callable[[T], object], what: str
    ) -> T:
        """Poll until the result satisfies the condition, and return it."""

        async def satisfied() -> list[T]:
            result = await poll()
            return [result] if condition(result) else []

        return (await eventually(satisfied, WAIT_TIMEOUT_S, POLL_S, what=what))[0]

    async def until_task(self, name: str, condition: Callable[[Task], object], what: str) -> Task:
        """Wait until a task satisfies the condition, and return it."""
        return await self.until(lambda: self.client.get_task(name), condition, what)

    async def until_plan(self, name: str, condition: Callable[[Plan], object], what: str) -> Plan:
        """Wait until the plan of a task file satisfies the condition, and return it."""
        return await self.until(lambda: self.plan(name), condition, what)

    async def ended(self, name: str) -> Task:
        """Wait until a task is final or held, and return it."""

        def is_settled(task: Task) -> bool:
            return task.is_final or task.state is TaskState.HELD

        return await self.until_task(name, is_settled, f"{name} to end")

    async def running(self, name: str, condition: Callable[[Run], object], what: str) -> Run:
        """Wait until a task's newest run has started and satisfies the condition, and return it."""

        def is_satisfied(task: Task) -> object:
            return task.run is not None and task.run.started_ms and condition(task.run)

        task = await self.until_task(name, is_satisfied, what)
        assert task.run is not None, "awaited"
        return task.run
