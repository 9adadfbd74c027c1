"""Delete final tasks and routing decisions when their retention period has passed.

The shared spec of an array is deleted with its last member. A task's events stay in the change log,
and its grants stay until they are archived.
"""

from collections.abc import Callable
from itertools import filterfalse

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.effects import EffectBuffer
from federation.domain.events import PurgeDecisions, PurgeTasks
from federation.domain.routing.decisions import DECISION
from federation.domain.rows import CATALOG, DONE, INDEX, SPEC
from federation.domain.task_state.store import TaskStore
from intertie.base.values import changed
from intertie.model.names import order_of_id
from serverlib.runtime.effects import Erase

_UUID_MS_DIGITS = 12


def created_ms_of(key: str) -> int:
    """Return the creation time (UTC ms) in the UUIDv7 of the task ID that starts `key`."""
    return int(order_of_id(key).replace("-", "")[:_UUID_MS_DIGITS], 16)


def without_inputs(event: PurgeTasks, is_read: Callable[[str], bool]) -> PurgeTasks:
    """Leave out the tasks whose outputs a live task reads. `is_read` takes a task ID."""
    keys = tuple(key for key in event.index_keys if not is_read(key.partition("/")[0]))
    return changed(event, tasks=tuple(filterfalse(is_read, event.tasks)), index_keys=keys)


def purge_tasks(
    event: PurgeTasks, tasks: TaskStore, ledger: ReservationLedger, effects: EffectBuffer
) -> None:
    """Delete final tasks, their budget accounts, and shared specs that no live task uses."""
    for task_id in event.tasks:
        if task_id not in tasks.live:  # It may have been retried since the sweep read it.
            effects.emit(Erase(event.shard, DONE, task_id))
            effects.emit(Erase(event.shard, CATALOG, task_id))
    for key in event.index_keys:
        if key.partition("/")[0] not in tasks.live:
            effects.emit(Erase(event.shard, INDEX, key))
    in_use = {task.spec_ref for task in tasks.live.values()} if event.specs else set()
    specs = [ref for ref in event.specs if ref not in in_use]
    for ref in specs:
        effects.emit(Erase(event.shard, SPEC, ref))
    ledger.purge(task_id for task_id in event.tasks if task_id not in tasks.live)
    effects.reply(event.correlation_id, len(event.tasks) + len(specs))


def purge_decisions(event: PurgeDecisions, effects: EffectBuffer) -> None:
    """Delete routing decisions. Only `explain` reads them."""
    for key in event.decisions:
        effects.emit(Erase(event.shard, DECISION, key))
    effects.reply(event.correlation_id, len(event.decisions))
