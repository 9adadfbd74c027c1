"""Require the user's consent to resume a checkpoint that a less trusted region has written.

A checkpoint or a home can hold code, such as a pickle or a `.pth` file. Each region that has
written it therefore controls all later runs, and can read their secrets (docs/tasks/trust.md).
"""

from collections.abc import Callable, Iterable
from functools import partial

from federation.domain.routing.router import Router
from federation.domain.tasks.lifecycle import spec_of
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import TaskSpec
from intertie.model.task import Lineage, Task


def consent_error(
    spec: TaskSpec,
    writers: Iterable[str],
    refusal: Callable[[str], str],
    task_id: str = "",
    lineage: Lineage | None = None,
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
        remedy = f"run `intertie task retry {task_id} {options}`. Otherwise, use --from-start"
    what = "checkpoint" if spec.workspace is None else "home"
    if lineage is not None and refused.keys() & lineage.writers:
        what = "task"
        remedy = f"run `intertie task retry {task_id} {options}`. Otherwise, cancel it"
    return error(
        Reason.CONSENT_REQUIRED,
        f"The {what} was written in {regions}, and may contain code from there, but "
        f"{' and '.join(refused.values())}.",
        remedy=f"To resume it anyway, {remedy}.",
    )


def untrusted_writer_error(task: Task, router: Router) -> IntertieError | None:
    """Return CONSENT_REQUIRED if a region that is not trusted has written a task's checkpoint."""
    if task.checkpoint is None and task.lineage is None:
        return None
    refusal = partial(router.refusal, task.project)
    return consent_error(spec_of(task), task.writers, refusal, task.id, task.lineage)
