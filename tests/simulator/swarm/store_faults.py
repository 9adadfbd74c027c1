"""Faults of the regions' file stores, and the reports of what they have lost."""

import random
from collections.abc import Callable
from functools import partial

from federation.domain.events import DataLost
from intertie.base.values import changed
from intertie.model.names import TaskName
from intertie.model.snapshot_choice import written_by
from intertie.model.stored_items import ItemKind
from intertie.model.task import Task
from regional.domain.rows import LEADER, federation_key
from regional.domain.session import Leader
from tests.simulator.engine.history import ItemLost
from tests.simulator.services.federation import FEDERATION, read_task
from tests.simulator.services.files import snapshot_item
from tests.simulator.swarm.cluster import Cluster
from tests.simulator.swarm.plan import Fault

REPORT_MS = 4_000
REPEAT_MS = 60_000


def failing_copies(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Let a share of a region's transfers fail or hang."""
    holder = cluster.memberships[fault.target].copies
    holder.failure_rate = fault.magnitude
    return lambda: setattr(holder, "failure_rate", 0.0)


def full_store(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Make a region drop its spare copies, and refuse new ones. Its own runs still have space."""
    region = cluster.memberships[fault.target]
    for loss in region.files.drop_spare():
        _LossReport(cluster, loss).send()
    region.copies.is_full = True
    return lambda: setattr(region.copies, "is_full", False)


def stuck_saves(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Make a region's store take none of the last files of guests."""
    agents = [each.agent for each in cluster.machines.values() if each.region == fault.target]

    def set_stuck(is_stuck: bool) -> None:
        for agent in agents:
            agent.is_store_stuck = is_stuck

    set_stuck(True)
    return lambda: set_stuck(False)


def damaged_files(cluster: Cluster, fault: Fault) -> Callable[[], None]:
    """Damage a share of a region's items. Its scrub finds them a moment later."""
    rng = random.Random(f"{cluster.plan.seed}/damage in {fault.target}")
    for loss in cluster.memberships[fault.target].files.damage(rng, fault.magnitude):
        cluster.loop.after(REPORT_MS * rng.random(), _LossReport(cluster, loss).send)
    return lambda: None


class _LossReport:
    """Reports a drop until each generation has replied, and damage until its repair."""

    def __init__(self, cluster: Cluster, loss: ItemLost) -> None:
        self._cluster = cluster
        self._loss = loss
        self._attempts = 0
        self._due_ms = 0
        self._informed_generation: int | None = None

    def send(self) -> None:
        cluster, loss = self._cluster, self._loss
        region = cluster.memberships[loss.region]
        if loss.item in region.files.items_of(loss.task):
            return
        cluster.loop.after(REPORT_MS, self.send)
        leader = region.host.disk.get(LEADER, federation_key(region.federation))
        generation = leader.generation if isinstance(leader, Leader) else 0
        if generation == self._informed_generation:
            return
        task = read_task(cluster.hosts[FEDERATION].disk, TaskName.parse(loss.task).id)
        if task is None or not region.is_connected or cluster.loop.now_ms < self._due_ms:
            return
        event = _report(task, loss)
        self._attempts += 1
        cluster.request(
            FEDERATION,
            self._attempts,
            lambda id_: changed(event, correlation_id=id_),
            partial(self._on_response, generation),
            None,
        )

    def _on_response(self, generation: int, response: object) -> None:
        if response is not True:
            return
        if self._loss.is_damaged:
            self._due_ms = self._cluster.loop.now_ms + REPEAT_MS
        else:
            self._informed_generation = generation


def _report(task: Task, loss: ItemLost) -> DataLost:
    """A real region has the run and the kind of a snapshot in the name of its reference."""
    item = loss.item
    report = DataLost(
        task=task,
        region=loss.region,
        kind=item.kind,
        run=item.run,
        manifest=next(iter(item.digests), ""),
        is_damaged=loss.is_damaged,
    )
    for run in task.runs:
        if run.last_disk and snapshot_item(run.last_disk.snapshots[0]) == item:
            return changed(report, kind=ItemKind.LAST_DISK, run=run.n)
        if (written := written_by(run)) and snapshot_item(written.snapshots[0]) == item:
            return changed(report, run=run.n)
    return report
