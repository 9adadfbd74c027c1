"""Dependencies between tasks: `depends_on` and `task:NAME/PATH` inputs (docs/tasks/pipelines.md).

Users write names. The client replaces them with task IDs, which is all that servers accept. The
upstream task is routing metadata; the path is payload.

`ARRAY[i]` names a member's *counterpart*: the member of that array with the same index. Members
share one spec, so `for_member` or `own_spec` resolves it where a member's own inputs matter.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping

from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.arrays import member_id
from intertie.model.inputs import items_of
from intertie.model.outputs import is_side_file
from intertie.model.spec import DataItem, FileRef, Kind, RunIf, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Producer, Task
from intertie.model.texts import abbreviated

TASK = "task:"
"""URI scheme of an input that is another task's output."""
INPUT_ROOT = "input"
"""The path of such an input in the list of files that a node receives."""
COUNTERPART = "[i]"

_MAX_LINKS = 8
_URI = re.compile(r"task:(projects/[^/]+/tasks/[^/]+|[^/]*)/?(.*?)/?", re.DOTALL)


def split_task_uri(uri: str) -> tuple[str, str]:
    """Return the task and the path of a `task:` URI. Both are empty for other URIs."""
    match = _URI.fullmatch(uri)
    return (match[1], match[2]) if match else ("", "")


def task_uri(task: str, path: str = "") -> str:
    """Return the URI of a task's output. Without a path it names all outputs."""
    return f"{TASK}{task}/{path}" if path else TASK + task


def references(spec: TaskSpec) -> Iterator[tuple[str, str]]:
    """Yield the field and the text of each reference to an upstream task."""
    for i, name in enumerate(spec.depends_on):
        yield f"depends_on[{i}]", name
    for field, item in items_of(spec):
        if item.uri.startswith(TASK):
            yield f"{field}.uri", split_task_uri(item.uri)[0]


def upstreams_of(spec: TaskSpec) -> tuple[str, ...]:
    """Return the distinct upstream tasks of a spec, in order."""
    if not (spec.depends_on or spec.data or spec.model_weights):
        return ()
    return tuple(dict.fromkeys(name for _, name in references(spec)))


def input_tasks(spec: TaskSpec) -> list[str]:
    """Return the tasks and arrays whose outputs a spec reads. `depends_on` alone reads nothing."""
    if not (spec.data or spec.model_weights):
        return []
    return sorted({split_task_uri(item.uri)[0] for _, item in items_of(spec)} - {""})


def counterpart_arrays(spec: TaskSpec) -> tuple[str, ...]:
    """Return the arrays that a spec names as `ARRAY[i]`."""
    names = upstreams_of(spec)
    return tuple(name.removesuffix(COUNTERPART) for name in names if name.endswith(COUNTERPART))


def whole_upstreams(spec: TaskSpec) -> tuple[str, ...]:
    """Return the upstream tasks that all members of an array wait for."""
    return tuple(name for name in upstreams_of(spec) if not name.endswith(COUNTERPART))


def with_upstreams(spec: TaskSpec, names: Mapping[str, str]) -> TaskSpec:
    """Replace those references to upstream tasks that are keys of `names`."""

    def renamed(item: DataItem) -> DataItem:
        name, path = split_task_uri(item.uri)
        return changed(item, uri=task_uri(names[name], path)) if name in names else item

    return changed(
        spec,
        data=tuple(map(renamed, spec.data)),
        model_weights=tuple(map(renamed, spec.model_weights)),
        depends_on=tuple(names.get(name, name) for name in spec.depends_on),
    )


def for_member(spec: TaskSpec, index: int) -> TaskSpec:
    """Replace each `ARRAY[i]` with the ID of that array's member."""
    ids = {id_ + COUNTERPART: member_id(id_, index) for id_ in counterpart_arrays(spec)}
    return with_upstreams(spec, ids) if ids else spec


def input_of_member(item: DataItem, index: int) -> DataItem:
    """Like `for_member`, for one input."""
    name, path = split_task_uri(item.uri)
    if not name.endswith(COUNTERPART):
        return item
    return changed(item, uri=task_uri(member_id(name.removesuffix(COUNTERPART), index), path))


def own_spec(task: Task) -> TaskSpec:
    """Return a task's spec with the IDs of its own upstream tasks."""
    assert task.spec is not None, "the task has its spec"
    return for_member(task.spec, task.index) if task.group else task.spec


def with_counterparts(member: Task) -> Task:
    """Let a member, which has the `waits_for` of its array, also wait for its counterparts."""
    assert member.spec is not None, "the member has its spec"
    ids = [member_id(id_, member.index) for id_ in counterpart_arrays(member.spec)]
    if not ids:
        return member
    return changed(member, waits_for=tuple(dict.fromkeys((*member.waits_for, *ids))))


def tasks_read_by(task: Task) -> list[str]:
    """Return the tasks and arrays whose outputs a task needs, or the members that it will have.

    A step of a schedule never needs an earlier run, so that old runs can expire.
    """
    names = input_tasks(own_spec(task))
    if task.members is not None and task.members.schedule:
        return [name for name in names if not name.endswith(COUNTERPART)]
    return sorted({name.removesuffix(COUNTERPART) for name in names})


def check_can_succeed(field: str, upstream: TaskSpec) -> None:
    """Raise INVALID_FIELD for an upstream service or workspace, whose dependents never start."""
    remedies = {
        Kind.SERVICE: "Name a task that ends. If one has the same name, pass its ID.",
        Kind.WORKSPACE: "Only a new task or workspace can read task:WORKSPACE/PATH, with the CLI "
        "or SDK.",
    }
    if upstream.kind in remedies:
        problem = f"{upstream.name} is a {upstream.kind}, so it never succeeds"
        raise invalid(field, problem, remedy=remedies[upstream.kind])


def satisfies(upstream: Task, spec: TaskSpec) -> bool:
    """Return whether an upstream task that has ended no longer keeps a task from starting."""
    if spec.run_if is not RunIf.SUCCESS and not _is_input(upstream, spec):
        return True
    return has_results(upstream, spec)


def has_results(upstream: Task, spec: TaskSpec) -> bool:
    """Return whether an upstream task has ended with results that a task with this spec accepts."""
    if spec.allow_failed_members and upstream.members is not None:
        return upstream.members.succeeded > 0
    return upstream.state is TaskState.SUCCEEDED


def _is_input(upstream: Task, spec: TaskSpec) -> bool:
    names = (upstream.id, upstream.id + COUNTERPART, upstream.group + COUNTERPART)
    return any(name in names for name in input_tasks(spec))


def with_consumer(item: DataItem, consumer: str) -> DataItem:
    """Turn `task:ID/PATH` into `task:ID@CONSUMER/PATH`. Other inputs are unchanged.

    Nodes cache an input by its URI. With `allow_failed_members` the content also depends on the
    consumer, because a retry of the array adds members for later consumers.
    """
    upstream, path = split_task_uri(item.uri)
    return changed(item, uri=task_uri(f"{upstream}@{consumer}", path)) if upstream else item


def without_consumer(upstream: str) -> str:
    """Return the ID in the task part of a URI that `with_consumer` may have changed."""
    return upstream.partition("@")[0]


def with_input_locations(spec: TaskSpec, producers: Iterable[Producer]) -> TaskSpec:
    """Replace each `task:` input with one input per region that holds a part of it.

    Routing then applies its transfer rules and its preference for local data to each part.
    """
    by_task = {producer.task: producer for producer in producers}

    def located(items: tuple[DataItem, ...]) -> Iterator[DataItem]:
        for item in items:
            producer = by_task.get(split_task_uri(item.uri)[0])
            if producer is None or not producer.regions:
                yield item
                continue
            size = (item.size or producer.size) // len(producer.regions)
            yield from (changed(item, at=(region,), size=size) for region in producer.regions)

    data, weights = tuple(located(spec.data)), tuple(located(spec.model_weights))
    return changed(spec, data=data, model_weights=weights)


def select_output(tree: Mapping[str, FileRef], path: str, root: str, task: str) -> list[FileRef]:
    """Return a file or directory of a task's outputs, moved to `root`.

    If `path` is a symbolic link, its target is selected. A link to a file outside the selected
    directory becomes a copy of that file.

    Args:
        tree: The outputs by path.
        path: What to select. If it is empty: the top level, or without one everything.
        root: The new path of the file or directory.
        task: The name of the producer, for the error.

    Raises:
        IntertieError: NOT_FOUND if there is no such output.
    """
    target = _follow_links(tree, path)
    if target in tree and not tree[target].symlink:
        return [changed(tree[target], path=root, hardlink="")]
    prefix, entries = f"{target}/" if target else "", []
    # A reader of all files must not also get the producer's intermediate files and checkpoints.
    skips_side = not path and not all(map(is_side_file, tree.values()))
    for old, entry in tree.items():
        if not old.startswith(prefix) or (skips_side and is_side_file(entry)):
            continue
        linked = _follow_links(tree, old)
        source = tree.get(linked, entry)
        if linked.startswith(prefix) and not (skips_side and is_side_file(source)):
            source = entry
        entries.append(changed(source, path=f"{root}/{old.removeprefix(prefix)}", hardlink=""))
    if path and not entries:
        raise error(
            Reason.NOT_FOUND,
            f"{task} has no output {path!r}; it has: {abbreviated(sorted(tree)) or 'none'}.",
            remedy="Correct the path, and submit this task again.",
        )
    return entries or [FileRef(path=root, directory=True)]


def _follow_links(tree: Mapping[str, FileRef], path: str) -> str:
    for _ in range(_MAX_LINKS):
        if path not in tree or not tree[path].symlink:
            break
        path = posixpath.normpath(posixpath.join(posixpath.dirname(path), tree[path].symlink))
    return path
