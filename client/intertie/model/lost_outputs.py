"""Advice for outputs whose region is unreachable, when no other region has a copy."""

import shlex

from intertie.errors import IntertieError, Reason, error
from intertie.model.names import PIPELINE_LABEL, rerun_name
from intertie.model.task import Task


def describe_loss(name: str, region: str, *, is_gone: bool = False) -> str:
    """Return the problem, for the task with this display name or ID."""
    state = "no longer in the federation" if is_gone else "unreachable"
    return (
        f"outputs of {name} are in {region}, which is {state}, and no reachable region has a copy"
    )


def resubmit_command(task: Task) -> str:
    """Return the command that repeats a task or its whole array, and the steps that need it."""
    name = task.spec.name if task.spec else ""
    return "intertie submit TASK.yaml" + (f" --from {shlex.quote(name)}" if name else "")


def _member_command(member: Task) -> str:
    """Return the command that repeats one member, under a name that is not that of its array."""
    command = f"intertie submit TASK.yaml --set array=0 --set indexes={member.index}"
    name = rerun_name(member.spec.name, member.id) if member.spec else ""
    return f"{command} --set {shlex.quote(f'name={name}')}" if name else command


def lost_outputs_error(
    task: Task, region: str, resume_from: str = "", *, is_gone: bool = False
) -> IntertieError:
    """Return the error for a download.

    Args:
        task: The task that has written the outputs.
        region: The unreachable region that has them.
        resume_from: Selects a snapshot that is reachable.
        is_gone: Whether the region has left or was removed.
    """
    command = resubmit_command(task)
    alternative = ""
    if task.spec is None or PIPELINE_LABEL not in task.spec.labels:
        if task.group:
            alternative = f" To get all members under the array's name, repeat it: `{command}`."
            command = _member_command(task)
        command += f" --resume-from {resume_from}" if resume_from else ""
    elif resume_from and not task.group:  # Later steps need all members of an array.
        command += " --set " + shlex.quote(f"{task.spec.name}:resume_from={resume_from}")
    advice = "Run" if is_gone else f"Wait for {region}. If it is lost, run"
    remedy = f"{advice} the task again: `{command}`.{alternative}"
    last = task.run
    if last is not None and last.outputs and region not in (last.region, *last.holders):
        remedy += f" To get only what the last run wrote, download with --run {last.n}."
    message = f"The {describe_loss(task.display_name or task.id, region, is_gone=is_gone)}."
    return error(Reason.WRONG_STATE, message, remedy=remedy, metadata={"region": region})
