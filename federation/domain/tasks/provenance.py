"""Require the user's consent for a checkpoint or an input that a less trusted region has written.

A checkpoint or a home can hold code, such as a pickle or a `.pth` file. Each region that has
written it therefore controls all later runs, and can read their secrets (docs/tasks/trust.md).
"""

from collections.abc import Callable, Iterable
from functools import partial

from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from intertie.errors import IntertieError, Reason, error
from intertie.model.dependencies import input_tasks, own_spec
from intertie.model.result_runs import result_runs
from intertie.model.spec import TaskSpec
from intertie.model.task import Lineage, Task


def consent_error(
    spec: TaskSpec,
    writers: Iterable[str],
    refusal: Callable[[str], str],
    task_id: str = "",
    lineage: Lineage | None = None,
    *,
    is_input: bool = False,
) -> IntertieError | None:
    """Return CONSENT_REQUIRED if `refusal` objects to a writer that the spec does not accept.

    `task_id` selects the remedy. It is empty for a task that is being submitted.
    """
    refused = {w: why for w in writers if w not in spec.accept_writers and (why := refusal(w))}
    if not refused:
        return None
    regions = ", ".join(refused)
    options = " ".join(f"--accept-writer {region}" for region in refused)
    if not task_id:
        accepted = ", ".join((*spec.accept_writers, *refused))
        remedy = f"set `accept_writers: [{accepted}]`. Otherwise, remove `resume_from` or the input"
    elif spec.workspace is not None:
        remedy = f"run `intertie workspace start {spec.name} {options}`"
    else:
        otherwise = "cancel it" if is_input else "use --from-start"
        remedy = f"run `intertie task retry {task_id} {options}`. Otherwise, {otherwise}"
    what = "checkpoint" if spec.workspace is None else "home"
    if is_input:
        what = "input"
    elif lineage is not None and refused.keys() & lineage.writers:
        what = "task"
        remedy = f"run `intertie task retry {task_id} {options}`. Otherwise, cancel it"
    return error(
        Reason.CONSENT_REQUIRED,
        f"The {what} was written in {regions}, and may contain code from there, but "
        f"{' and '.join(refused.values())}.",
        remedy=f"To {'read' if is_input else 'resume'} it anyway, {remedy}.",
    )


def missing_consent_error(task: Task, router: Router) -> IntertieError | None:
    """Return CONSENT_REQUIRED if a new run needs the consent of a manager or of the task's user."""
    return router.approval_error(task) or untrusted_writer_error(task, router)


def untrusted_writer_error(task: Task, router: Router) -> IntertieError | None:
    """Return CONSENT_REQUIRED if an untrusted region has written a task's checkpoint or input."""
    if not task.waits_for and (problem := untrusted_input_error(task, router)):
        return problem
    if task.checkpoint is None and task.lineage is None:
        return None
    refusal = partial(router.refusal, task.project)
    return consent_error(spec_of(task), task.writers, refusal, task.id, task.lineage)


def untrusted_input_error(
    task: Task, router: Router, *, is_new: bool = False
) -> IntertieError | None:
    """Return CONSENT_REQUIRED if an untrusted region has written one of the `task:` inputs."""
    if not task.producers:
        return None
    spec = spec_of(task)
    refusal = partial(router.refusal, task.project)
    task_id = "" if is_new or spec.service else task.id
    return consent_error(spec, _input_writers(task), refusal, task_id, is_input=True)


def output_writers(task: Task) -> tuple[str, ...]:
    """Return the regions that have written a task's outputs, or its code, checkpoints or inputs."""
    if task.members is not None:
        return task.members.writers
    # Files from a home arrive as an upload, so only the user's consent names their writers.
    writers = {*_input_writers(task), *spec_of(task).accept_writers}
    for run in filter(None, (task.run, *result_runs(task))):
        writers.update((run.region, *run.inherited_writers))
    return tuple(sorted(writers))


def _input_writers(task: Task) -> list[str]:
    read = input_tasks(own_spec(task))
    return sorted({w for each in task.producers if each.task in read for w in each.writers})
