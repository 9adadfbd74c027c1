"""Dependencies between tasks: `depends_on` and `task:NAME/PATH` inputs (docs/pipelines.md).

Users write names. The client replaces them with task IDs, which is all that servers accept. The
upstream task is routing metadata; the path is payload.
"""

import re
from collections.abc import Iterator

from intertie.model.inputs import items_of
from intertie.model.spec import DataItem, TaskSpec
from intertie.model.task import Task
from intertie.values import changed

TASK = "task:"
"""URI scheme of an input that is another task's output."""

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


def with_input_locations(spec: TaskSpec, task: Task) -> TaskSpec:
    """Replace each `task:` input with one input per region that holds a part of it.

    Routing then applies its transfer rules and its preference for local data to each part.
    """
    producers = {producer.task: producer for producer in task.producers}

    def located(items: tuple[DataItem, ...]) -> Iterator[DataItem]:
        for item in items:
            producer = producers.get(split_task_uri(item.uri)[0])
            if producer is None or not producer.regions:
                yield item
                continue
            size = (item.size or producer.size) // len(producer.regions)
            yield from (changed(item, at=(region,), size=size) for region in producer.regions)

    data, weights = tuple(located(spec.data)), tuple(located(spec.model_weights))
    return changed(spec, data=data, model_weights=weights)
