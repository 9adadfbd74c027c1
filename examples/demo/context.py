"""State and helpers that all steps of the demo share."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from tenacity import AsyncRetrying, RetryError, retry_if_result, stop_after_delay, wait_fixed

from examples.demo.examples import Example
from examples.demo.reporter import Reporter
from intertie.devcluster.cluster import Cluster
from intertie.errors import Reason, error
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Plan, Run, Task
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient
from intertie.sdk.pool import PoolClient
from intertie.sdk.specfile import load_spec

POLL_S = 0.2
WAIT_TIMEOUT_S = 300.0

EDGE, CORE, WEST, EUROPE = "suzhou-edge", "suzhou-core", "cn-guian", "eu-frankfurt"
"""The region IDs in `examples/regions.toml`."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Change:
    """A routing decision before and after one of its inputs changed."""

    changed: str
    task: str
    before: str
    after: str


@dataclass(slots=True)
class Demo:
    """The running demo. `names` maps each example to the full names of its submitted tasks."""

    cluster: Cluster
    client: Client
    directory: Path
    examples: Sequence[Example]
    reporter: Reporter
    names: dict[str, list[str]] = field(default_factory=dict)
    changes: list[Change] = field(default_factory=list)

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

    async def submit(self, name: str, changes: Mapping[str, str] | None = None) -> str:
        """Submit a task file with overrides as for `--set`, and return the task's full name."""
        options = "".join(f" --set {key}={value}" for key, value in (changes or {}).items())
        self.reporter.command(f"intertie submit {self.file(name)}{options}")
        spec = load_spec(self.file(name), changes)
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
        """Poll until the result satisfies the condition. Raise DEADLINE_EXCEEDED on timeout."""
        retrying = AsyncRetrying(
            stop=stop_after_delay(WAIT_TIMEOUT_S),
            wait=wait_fixed(POLL_S),
            retry=retry_if_result(lambda answer: not condition(answer)),
        )

        async def attempt() -> T:
            return await poll()

        try:
            return await retrying(attempt)
        except RetryError:
            raise error(
                Reason.DEADLINE_EXCEEDED,
                f"Timed out after {WAIT_TIMEOUT_S:g} s waiting for {what}.",
            ) from None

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
