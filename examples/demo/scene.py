"""What all chapters of the demo share: the cluster, its people, the tasks so far, and patience.

Every wait is for a condition and has a bound. Must not tell a story of its own.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from tenacity import AsyncRetrying, RetryError, retry_if_result, stop_after_delay, wait_fixed

from examples.demo.examples import Example
from examples.demo.telling import Telling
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
"""The regions of `examples/regions.toml` that the story tells of."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Change:
    """A decision before and after one input of it was changed."""

    changed: str
    task: str
    before: str
    after: str


@dataclass(slots=True)
class Scene:
    """See the module's text. `names` are the tasks of each example, `placed` those of places."""

    cluster: Cluster
    client: Client
    directory: Path
    examples: Sequence[Example]
    tell: Telling
    names: dict[str, list[str]] = field(default_factory=dict)
    changes: list[Change] = field(default_factory=list)

    # --- asking ----------------------------------------------------------------------------------

    def spec(self, name: str) -> TaskSpec:
        """A task file of `examples/placement`."""
        return load_spec(self.file(name))

    def file(self, name: str) -> Path:
        """Where it is."""
        return self.directory / "placement" / f"{name}.yaml"

    async def plan(self, name: str) -> Plan:
        """What would happen to it now."""
        return await self.client.plan_task(self.spec(name), base=self.file(name).parent)

    async def submit(self, name: str, changes: Mapping[str, str] | None = None) -> str:
        """Submit it, with fields changed as by `--set`; the full name of the task."""
        options = "".join(f" --set {key}={value}" for key, value in (changes or {}).items())
        self.tell.command(f"intertie submit {self.file(name)}{options}")
        spec = load_spec(self.file(name), changes)
        task = await self.client.create_task(spec, base=self.file(name).parent)
        self.names.setdefault(name, []).append(str(task.name))
        return str(task.name)

    @property
    def tasks(self) -> list[str]:
        """The full names of all tasks so far."""
        return [name for names in self.names.values() for name in names]

    def pool(self, region: str) -> PoolClient:
        """A region's operator at that region."""
        return PoolClient.from_context(region, config=self.cluster.layout.context_file)

    def policies(self) -> PolicyClient:
        """The administrator at the federation's policy."""
        contexts = load_contexts(self.cluster.layout.context_file)
        return PolicyClient(contexts.get("dev-admin").federation())

    # --- waiting ---------------------------------------------------------------------------------

    async def until(
        self, ask: Callable[[], Awaitable[T]], holds: Callable[[T], object], what: str
    ) -> T:
        """Ask until it holds; DEADLINE_EXCEEDED, saying what was waited for."""
        asking = AsyncRetrying(
            stop=stop_after_delay(WAIT_TIMEOUT_S),
            wait=wait_fixed(POLL_S),
            retry=retry_if_result(lambda answer: not holds(answer)),
        )

        async def attempt() -> T:
            return await ask()

        try:
            return await asking(attempt)
        except RetryError:
            raise error(
                Reason.DEADLINE_EXCEEDED, f"The demo waited {WAIT_TIMEOUT_S:g} s for {what}."
            ) from None

    async def until_task(self, name: str, holds: Callable[[Task], object], what: str) -> Task:
        """The task once something holds of it."""
        return await self.until(lambda: self.client.get_task(name), holds, what)

    async def until_plan(self, name: str, holds: Callable[[Plan], object], what: str) -> Plan:
        """The plan of a task file once something holds of it."""
        return await self.until(lambda: self.plan(name), holds, what)

    async def ended(self, name: str) -> Task:
        """The task once nothing more happens to it by itself: it is final, or held."""

        def is_over(task: Task) -> bool:
            return task.is_final or task.state is TaskState.HELD

        return await self.until_task(name, is_over, f"the end of {name}")

    async def running(self, name: str, holds: Callable[[Run], object], what: str) -> Run:
        """The newest run of a task once its process runs and something holds of it."""

        def is_so(task: Task) -> object:
            return task.run is not None and task.run.started_ms and holds(task.run)

        task = await self.until_task(name, is_so, what)
        assert task.run is not None, "awaited"
        return task.run
