"""Delete tasks, store and delete secrets, and record what regions must delete.

A `Deletion` is written in the same commit as the change that causes it, and stays until its region
confirms it. A region that is unreachable therefore deletes the data when it reconnects.
"""

from collections.abc import Callable, Iterable, Sequence

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.effects import GLOBAL_SHARD, EffectBuffer
from federation.domain.events import ChangeSecrets, DeleteTasks
from federation.domain.members import ProjectMembers
from federation.domain.membership.registry import RegionRegistry
from federation.domain.rows import DONE, SPEC
from federation.domain.task_state.catalog_entries import erase_entry
from federation.domain.task_state.index import update_index
from federation.domain.task_state.store import TaskStore
from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.secrets import StoredSecret
from intertie.model.states import RegionState
from intertie.model.task import Task
from serverlib.model.federation_session import DataDeleted, DeleteData
from serverlib.runtime.effects import Write

SECRET = "secret"  # noqa: S105 - the name of a row kind
"""Row kind of secrets. They are listed by project, or under `TASK_SECRETS` if they have a scope."""
TASK_SECRETS = "*"
DELETION = "deletion"


class Deletion(Value, frozen=True, kw_only=True):
    """A request that a region has not confirmed yet."""

    region: str
    request: DeleteData


def delete_tasks(
    event: DeleteTasks,
    tasks: TaskStore,
    ledger: ReservationLedger,
    registry: RegionRegistry,
    effects: EffectBuffer,
    on_deleted: Callable[[Sequence[str]], None],
) -> None:
    """Delete final tasks, and have every region that ran or stored one delete its data."""
    if live := next((t for t in event.tasks if {t.id, t.group} & tasks.live.keys()), None):
        message = f"{live.name} was retried while it was being deleted."
        effects.fail(event.correlation_id, error(Reason.WRONG_STATE, message))
        return
    known = [r.id for r in registry.records.values() if r.state is not RegionState.REMOVED]
    by_region: dict[str, list[Task]] = {}
    for task in event.tasks:
        effects.erase_with_task(task.id, DONE, task.id)
        erase_entry(task, effects)
        update_index(task, None, effects)
        for region in _regions_with_data(task, known):
            by_region.setdefault(region, []).append(task)
    for ref in event.specs:
        effects.erase_with_task(ref.partition("/")[0], SPEC, ref)
    ledger.purge(task.id for task in event.tasks)
    on_deleted([task.id for task in event.tasks])
    erase_secrets(event.secrets, effects)
    for region, stored in by_region.items():
        payloads = {task.spec.payload.sha256 for task in stored if task.spec and task.spec.payload}
        request = DeleteData(
            id=str(stored[0].name),
            project=stored[0].project,
            tasks=tuple(str(task.name) for task in stored),
            payloads=tuple(sorted(payloads & event.payloads)),
            ended_ms=max(task.ended_ms for task in stored),
        )
        request_deletion(region, request, effects)
    effects.reply(event.correlation_id, None)


def _regions_with_data(task: Task, regions: Sequence[str]) -> Sequence[str]:
    if max((run.n for run in task.runs), default=0) > len(task.runs):
        return regions  # The task no longer lists its oldest runs.
    involved = {run.region for run in task.runs}
    involved.update(location.region for item in task.items for location in item.locations)
    involved.update(region for run in task.runs for region in run.prepared_in)
    involved.update(copy.region for copy in task.copies)
    if task.spec is not None and task.spec.payload is not None and not task.group:
        involved.update(task.spec.payload.regions, task.asked_for_payload)
    return [region for region in regions if region in involved]


def change_secrets(event: ChangeSecrets, members: ProjectMembers, effects: EffectBuffer) -> None:
    """Delete secrets, then store one."""
    erase_secrets(event.remove, effects)
    if (stored := event.put) is not None:
        members.add_if_new(stored.project, stored.user)
        write_secret(stored, effects)
    effects.reply(event.correlation_id, None)


def write_secret(stored: StoredSecret, effects: EffectBuffer) -> None:
    """Store a new or changed secret."""
    listed = TASK_SECRETS if stored.scope else stored.project
    effects.emit(Write(GLOBAL_SHARD, SECRET, stored.key, stored, listed, stored.key))


def erase_secrets(secrets: Iterable[StoredSecret], effects: EffectBuffer) -> None:
    """Delete secrets, and have regions delete their ciphertexts."""
    for stored in secrets:
        effects.erase_global(SECRET, stored.key)
        request = DeleteData(
            id=f"{stored.project}/{stored.version}",
            project=stored.project,
            secret_versions=(stored.version,),
        )
        for region in stored.copied_to or stored.secret.regions:
            request_deletion(region, request, effects)


def request_deletion(region: str, request: DeleteData, effects: EffectBuffer) -> None:
    """Store a request for a region, and send it if the region is connected."""
    deletion = Deletion(region=region, request=request)
    effects.write_global(DELETION, f"{region}/{request.id}", deletion)
    effects.send(region, request)


def confirm_deletion(region: str, message: DataDeleted, effects: EffectBuffer) -> None:
    """Remove a request that its region has carried out."""
    effects.erase_global(DELETION, f"{region}/{message.id}")
