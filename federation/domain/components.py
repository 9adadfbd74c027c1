"""The hooks through which the federation's core calls its components.

To add a component, create it in `FederationCore` and give it one entry in the list of components.
Hooks run in the order of that list. Ticks run by phase first.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from typing import Any, Protocol

from federation.domain.membership.registry import RegionRegistry, RegionWatcher
from federation.domain.task_state.store import TaskStore, TaskWatcher
from serverlib.model.federation_session import RegionHello
from serverlib.runtime.timers import earliest


class TickPhase(IntEnum):
    """The steps of a tick. What ends or frees resources comes before what uses them."""

    LIMITS = auto()
    SERVICES = auto()
    TASKS = auto()
    REGIONS = auto()
    PLANS = auto()
    PREPARATIONS = auto()
    PLACEMENT = auto()


class HasDeadline(Protocol):
    """A component with timers."""

    @property
    def deadline(self) -> int | None:
        """When the next tick is needed (boot_ns), or None."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Component:
    """The hooks of one component.

    Attributes:
        rows: For each type of stored value that it owns, the function that loads one.
        on_start: Called after all rows are loaded. It cannot emit effects.
        timer: Says when it needs a tick.
        tick: Called at every tick, also one that another component has asked for.
        on_task: Called after each change of a task.
        on_region: Called after each change of a region's record.
        on_connect: Called when a region's session opens.
        on_disconnect: Called with the ID of a region whose session has closed.
        on_permissions: Called when the residency policy or a project's regions have changed.
    """

    rows: Mapping[type, Callable[[Any], None]] = field(default_factory=dict)
    on_start: Callable[[], None] | None = None
    timer: HasDeadline | None = None
    tick: tuple[TickPhase, Callable[[], None]] | None = None
    on_task: TaskWatcher | None = None
    on_region: RegionWatcher | None = None
    on_connect: Callable[[RegionHello], None] | None = None
    on_disconnect: Callable[[str], None] | None = None
    on_permissions: Callable[[], None] | None = None


class ComponentList:
    """Subscribes components to the task store and the registry, and calls their other hooks."""

    def __init__(
        self, components: Sequence[Component], tasks: TaskStore, registry: RegionRegistry
    ) -> None:
        self._components = components
        self._timers = [each.timer for each in components if each.timer is not None]
        ticks = [each.tick for each in components if each.tick is not None]
        self._ticks = [tick for _, tick in sorted(ticks, key=lambda pair: pair[0])]
        for component in components:
            if component.on_task is not None:
                tasks.watch(component.on_task)
            if component.on_region is not None:
                registry.watch(component.on_region)

    @property
    def deadline(self) -> int | None:
        """The earliest deadline of any component (boot_ns)."""
        return earliest(*[timer.deadline for timer in self._timers])

    def load(self, values: Iterable[object]) -> None:
        """Give each stored value to its owner, and start. Some rows are only for the server."""
        loaders = {type_: load for each in self._components for type_, load in each.rows.items()}
        for value in values:
            if load := loaders.get(type(value)):
                load(value)
        for component in self._components:
            if component.on_start is not None:
                component.on_start()

    def tick(self) -> None:
        """Run all phases."""
        for tick in self._ticks:
            tick()

    def on_connect(self, hello: RegionHello) -> None:
        """Report a new session."""
        for component in self._components:
            if component.on_connect is not None:
                component.on_connect(hello)

    def on_disconnect(self, region: str) -> None:
        """Report the end of a session."""
        for component in self._components:
            if component.on_disconnect is not None:
                component.on_disconnect(region)

    def on_permissions(self) -> None:
        """Report a change of the regions that may have data."""
        for component in self._components:
            if component.on_permissions is not None:
                component.on_permissions()
