"""The tasks of a simulated federation: what the router and the schedulers do not know of them."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, field

from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.rules.scheduling.snapshot import Arrival, TwinSnapshot
from twin.workload.projects import project_id
from twin.workload.results import SimulatedRunResult

_SURGE_SPREAD = 0.05
"""A copy arrives within this part of the snapshot's duration before or after its original."""


@dataclass(slots=True, eq=False)
class SimulatedTask:
    """An arrival and its progress. `saved_ms` is the work that its latest checkpoint holds.

    `left_ms` is when it left the system, with or without success, in the snapshot's time.
    """

    arrival: Arrival
    id: str
    project: str
    spec: TaskSpec
    saved_ms: int = 0
    left_ms: int | None = None
    runs: list[SimulatedRunResult] = field(default_factory=list)

    @property
    def work_ms(self) -> int:
        """Its whole work, including what it did before the start."""
        return self.arrival.ran_ms + self.arrival.work_ms


def tasks_of(snapshot: TwinSnapshot, surge: float, seed: int) -> list[SimulatedTask]:
    """Return the tasks of a snapshot in the order of their submission."""
    # Each arrival is a single task that was already admitted and released.
    specs = [
        changed(spec, array=0, depends_on=(), service=None, payload=None) for spec in snapshot.specs
    ]
    named = {
        (each.spec, each.display_name): changed(specs[each.spec], name=each.display_name)
        for each in snapshot.arrivals
        if each.display_name
    }
    arrivals = snapshot.arrivals if surge == 1 else _surge(snapshot, surge, seed)
    return [
        new_task(n, each, named.get((each.spec, each.display_name), specs[each.spec]))
        for n, each in enumerate(sorted(arrivals, key=lambda each: each.submit_ms))
    ]


def new_task(number: int, arrival: Arrival, spec: TaskSpec) -> SimulatedTask:
    """Return the task with this number in the order of submission."""
    task_id = f"00-00000000-0000-7000-8000-{number:012x}"
    return SimulatedTask(arrival, task_id, project_id(arrival.project), spec)


def _surge(snapshot: TwinSnapshot, factor: float, seed: int) -> Iterator[Arrival]:
    """Yield each future guest task `factor` times on average."""
    spread_ms = snapshot.duration_ms * _SURGE_SPREAD
    for arrival in snapshot.arrivals:
        if arrival.is_native or arrival.is_running or arrival.submit_ms < 0:
            yield arrival
            continue
        rng = random.Random(f"surge/{seed}/{arrival.name}")
        for copy in range(int(factor + rng.random())):
            submit_ms = abs(round(arrival.submit_ms + rng.uniform(-spread_ms, spread_ms)))
            name, submit_ms = f"{arrival.name}+{copy}", min(submit_ms, snapshot.duration_ms)
            yield changed(arrival, name=name, submit_ms=submit_ms) if copy else arrival
