"""List the items that regions store for a task. A new kind of data starts here.

An item begins in the region that wrote it. `Task.items` records what has happened to it since.
"""

from collections.abc import Iterable, Iterator

from federation.domain.copies.snapshots import (
    DEFAULT_COPIES,
    is_proven_at,
    is_superseded,
    locations_of,
    replaced_writer,
    wanted_copies,
)
from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.model.result_runs import result_runs
from intertie.model.snapshot_choice import written_by
from intertie.model.states import RunState
from intertie.model.stored_items import (
    RUN_SNAPSHOTS,
    ItemKind,
    ItemLocation,
    LocationState,
    StoredItem,
)
from intertie.model.task import CheckpointRef, Run, Task

_MAX_SIZE = 1 << 62
"""Regions report the sizes, and their sum must fit a signed 64-bit field."""
_DESCRIPTIONS = {
    ItemKind.CHECKPOINT: "the checkpoint",
    ItemKind.PAYLOAD: "the task's command and files",
    ItemKind.RESULTS: "the logs and outputs of run {run}",
    ItemKind.LAST_DISK: "the last disk of run {run}",
    ItemKind.EARLIER_CHECKPOINT: "the checkpoint of run {run}",
}


def stored_items(task: Task) -> list[StoredItem]:
    """Return all items of a task, with their current locations."""
    recorded = {item.key: item for item in task.items}
    items = []
    for new in (*_checkpoint(task), *_payload(task), *_results(task), *_run_snapshots(task)):
        item = changed(recorded.get(new.key, new), wanted_copies=new.wanted_copies, size=new.size)
        if item.kind is ItemKind.CHECKPOINT:
            # `Task.copies` locates snapshots. The record only adds the losses that it cannot show.
            losses = {e.region: e for e in item.locations if e.is_damaged or not e.has_data}
            item = changed(item, locations=tuple(losses.get(e.region, e) for e in new.locations))
        items.append(item)
    return items


def find_item(task: Task, kind: ItemKind, run: int = 0) -> StoredItem | None:
    """Return a task's item of a kind. `run` is 0 for a checkpoint or a payload."""
    return next((item for item in stored_items(task) if (item.kind, item.run) == (kind, run)), None)


def with_item(task: Task, item: StoredItem) -> Task:
    """Record a changed item, and drop the records of items that the task no longer has."""
    items = tuple(item if each.key == item.key else each for each in stored_items(task))
    return changed(task, items=items)


def with_checkpoint_location(task: Task, region: str, state: LocationState) -> Task:
    """Record what a region has of the task's checkpoint, if regions store one."""
    item = find_item(task, ItemKind.CHECKPOINT)
    return task if item is None else with_item(task, item.with_location(region, state))


def with_writer_listed(before: Task, after: Task) -> Task:
    """Keep listing the region that wrote an intact checkpoint, after a copy became the primary.

    It still has the snapshot, and is needed if the copy's region becomes unavailable.
    """
    origin, item = before.checkpoint_origin, find_item(before, ItemKind.CHECKPOINT)
    if origin is None or item is None or origin.task != str(before.name):
        return after
    if origin.region in first_regions(before, item) and origin.region in item.intact_regions:
        return with_checkpoint_location(after, origin.region, LocationState.ORIGINAL)
    return after


def first_regions(task: Task, item: StoredItem) -> tuple[str, ...]:
    """Return where an item was written or uploaded, if the task still lists that."""
    if item.kind is ItemKind.PAYLOAD:
        payload = spec_of(task).payload
        return payload.regions if payload is not None else ()
    if item.kind is ItemKind.CHECKPOINT:
        origin = changed(task, copies=(), items=()).checkpoint_origin
        return (origin.region,) if origin is not None else ()
    return tuple(run.region for run in task.runs if run.n == item.run)


def unconfirmed_regions(task: Task, item: StoredItem) -> list[str]:
    """Return the regions that were asked for a copy, and are not known to have one."""
    if item.kind is ItemKind.CHECKPOINT:
        return [copy.region for copy in task.copies if copy.checkpoint is None]
    return [each.region for each in item.locations if each.state is LocationState.REQUESTED]


def describe_item(item: StoredItem) -> str:
    """Name an item in an event."""
    return _DESCRIPTIONS[item.kind].format(run=item.run)


def allows_copies(task: Task) -> bool:
    """Return False if the user has asked for a single copy."""
    checkpoint = spec_of(task).checkpoint
    return checkpoint is None or checkpoint.copies != 1


def _written_in(regions: Iterable[str]) -> tuple[ItemLocation, ...]:
    return tuple(ItemLocation(region=region, state=LocationState.ORIGINAL) for region in regions)


def _checkpoint(task: Task) -> Iterator[StoredItem]:
    ref, locations = task.checkpoint, dict[str, ItemLocation]()
    if ref is None:
        return
    for each in locations_of(task):
        if each.position != (ref.token, ref.step):
            state = LocationState.OUTDATED
        elif is_proven_at(task, each.region):
            state = LocationState.PROVEN
        elif each.origin == task.checkpoint_origin or each == replaced_writer(task):
            state = LocationState.ORIGINAL
        else:
            state = LocationState.COPY
        locations.setdefault(each.region, ItemLocation(region=each.region, state=state))
    # The members of an array copy what they inherit, and so does the task that wrote it.
    is_copied = task.members is None and not (task.is_final and ref.is_inherited)
    if locations:
        yield StoredItem(
            kind=ItemKind.CHECKPOINT,
            sha256=ref.manifest,
            size=ref.size,
            wanted_copies=max(1, wanted_copies(spec_of(task))) if is_copied else 1,
            locations=tuple(locations.values()),
        )


def _payload(task: Task) -> Iterator[StoredItem]:
    """An array owns the payload of its members."""
    ref = spec_of(task).payload
    if ref is not None and ref.regions and not task.group:
        yield StoredItem(
            kind=ItemKind.PAYLOAD, sha256=ref.sha256, locations=_written_in(ref.regions)
        )


def _results(task: Task) -> Iterator[StoredItem]:
    copied = {run.n for run in result_runs(task)} if _copies_outputs(task) else set()
    for run in task.runs:
        # `started_ms` is set only if all ranks of the last placement have started.
        may_have_log = run.started_ms or run.placements > 1 or len(run.nodes) > 1
        has_data = may_have_log or run.logs or run.outputs or run.is_redacted
        if run.state is RunState.ENDED and has_data:
            size = sum(tree.size for tree in run.outputs) + sum(log.size for log in run.logs)
            yield StoredItem(
                kind=ItemKind.RESULTS,
                run=run.n,
                size=min(size, _MAX_SIZE),
                wanted_copies=DEFAULT_COPIES if run.n in copied else 1,
                locations=_written_in([run.region]),
            )


def _copies_outputs(task: Task) -> bool:
    """Return whether a task has ended with outputs that get a copy even if no task reads them."""
    trees = (tree for run in task.runs for tree in run.outputs)
    if not task.is_final or all(tree.is_call_results for tree in trees):
        return False
    spec = spec_of(task)
    return spec.service is None and spec.workspace is None and allows_copies(task)


def _run_snapshots(task: Task) -> Iterator[StoredItem]:
    checkpoint = spec_of(task).checkpoint
    if checkpoint is not None and checkpoint.uri:
        return
    for run in task.runs:
        for kind in RUN_SNAPSHOTS if run.state is RunState.ENDED else ():
            ref = snapshot_of(run, kind)
            if ref is not None and (kind is ItemKind.LAST_DISK or _is_kept(task, run, ref)):
                yield StoredItem(
                    kind=kind,
                    run=run.n,
                    sha256=ref.manifest,
                    size=ref.size,
                    locations=_written_in([run.region]),
                )


def snapshot_of(run: Run, kind: ItemKind) -> CheckpointRef | None:
    """Return the snapshots of a run for one of `RUN_SNAPSHOTS`."""
    if kind is ItemKind.LAST_DISK:
        return run.last_disk and changed(run.last_disk, previous=None)
    return written_by(run)


def _is_kept(task: Task, run: Run, ref: CheckpointRef) -> bool:
    """Return whether a region keeps a run's checkpoint beside that of the task."""
    is_current = task.checkpoint is not None and task.checkpoint.token.epoch.n == run.n
    return not is_current and not is_superseded(task, run.n, ref.manifest)
