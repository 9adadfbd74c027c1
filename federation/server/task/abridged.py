"""Keep a task within the size of one response, however much its runs have reported."""

import msgspec

from intertie.base.values import changed
from intertie.model.listings import summarize
from intertie.model.run_conditions import FINAL_KINDS, RunCondition
from intertie.model.task import Run, Task

MAX_RUNS_BYTES = 512 << 10
"""gRPC accepts 4 MiB by default. A page has up to 1 MiB of earlier tasks, and a spec 2 MiB."""
OMITTED = "details omitted, because the task is too large; see `intertie task runs`"


def abridged(task: Task) -> Task:
    """Return the task without the details of its oldest runs, if they do not fit.

    The store keeps them, and GetRun, ListRuns and ListTaskOutputs return them.
    """
    if len(task.runs) <= 1:
        return task
    size = 0
    for index in reversed(range(len(task.runs))):
        size += len(msgspec.msgpack.encode(task.runs[index]))
        if size > MAX_RUNS_BYTES:
            keep_from = min(index + 1, len(task.runs) - 1)
            older = map(_without_details, task.runs[:keep_from])
            return changed(task, runs=(*older, *task.runs[keep_from:]))
    return task


def _without_details(run: Run) -> Run:
    kinds = {condition.kind for condition in run.conditions}
    return changed(
        run,
        message=OMITTED,
        outputs=summarize(run.outputs),
        logs=(),
        pins="",
        excluded=(),
        failures=(),
        nodes=(),
        placement_reasons=(),
        checkpoint=None,
        last_disk=None,
        attestation=None,
        wait=None,
        conditions=tuple(RunCondition(kind=kind) for kind in sorted(kinds & FINAL_KINDS)),
        progress=None,
        is_redacted=False,
    )
