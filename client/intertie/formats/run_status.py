"""The sentences that the CLI and the console make of a run's conditions and progress.

The console passes its translation function as `_`. Details come from peers, so they are escaped.
"""

from collections.abc import Callable, Iterable, Mapping

from intertie.model.debug import UseKind
from intertie.model.run_conditions import ConditionKind, ProgressStep, RunCondition, StagingProgress
from intertie.model.snapshot_choice import older_copy_notice
from intertie.model.states import Outcome, WaitReason
from intertie.model.task import Task
from intertie.model.units import format_millis, format_size
from intertie.model.workspaces import Workspace, unsaved_by
from intertie.terminal import escape

Translate = Callable[[str], str]

CONDITION_TEXTS: Mapping[ConditionKind, str] = {
    ConditionKind.UNKILLABLE: (
        "its node could not kill it and may still run it, until it is confirmed dead"
    ),
    ConditionKind.STOP_UNCONFIRMED: "its node is unreachable and may still run it",
    ConditionKind.CHECKPOINT_FAILING: "the checkpoint is not being saved",
    ConditionKind.CUT_OUTPUTS: "outputs that are cut off",
    ConditionKind.RESULT_NOT_STORED: "its result could not be stored",
    ConditionKind.STORE_TOO_SMALL: "the region's store is too small",
    ConditionKind.RESTORE_UNUSED: "it did not resume from its restored files",
    ConditionKind.RESTORE_INCOMPLETE: "it did not get back all its files",
    ConditionKind.CHECKPOINT_OUTDATED: "its checkpoint lacks its last changes",
    ConditionKind.POSSIBLE_HANG: "possible hang",
    ConditionKind.LINK_DOWN: "the link to port %(port)s is down",
    ConditionKind.IDLE: "the workspace is idle, and stops soon unless you use it",
    ConditionKind.DISK_FULL: "the disk is full or nearly so; delete files, or raise --disk",
    ConditionKind.OOM_KILLED: "processes killed for lack of memory",
    ConditionKind.DEVICE_UNUSED: "unused accelerators",
    ConditionKind.SHARED_OVERWRITE: "ranks overwrite each other's files",
    ConditionKind.SHARED_LOCK: "locks and mappings of shared files hold only within a node",
    ConditionKind.UNEVEN_SAVES: (
        "the ranks save different files outside their shared directories, which the others "
        "will not see after a move; set gang.shared"
    ),
    ConditionKind.ONLY_SERVING: "it has succeeded, and serves files to the ranks that still run",
    ConditionKind.MOVING_SOON: "it must move, and runs until its next node is prepared",
    ConditionKind.NODE_RESERVED: "it will be stopped and queued again, unless it ends first",
    ConditionKind.DELAYS_GANG: "the other ranks wait for it to finish staging",
    ConditionKind.HOME_NOT_SAVED: "it ended without a final save, so its last changes may be lost",
    ConditionKind.HOME_INCOMPLETE: "not everything was saved",
    ConditionKind.HOME_SAVED: "the home was saved",
    ConditionKind.CHECKPOINT_BEHIND: "snapshots are less frequent than requested",
}
_USE_TEXTS: Mapping[UseKind, str] = {
    UseKind.START: "the start",
    UseKind.SESSION: "a login or copy",
    UseKind.TERMINAL: "typing",
    UseKind.CONNECTION: "a browser or editor",
    UseKind.CPU: "CPU load",
    UseKind.DEVICE: "accelerator load",
    UseKind.FILES: "changed files",
    UseKind.OUTPUT: "a job's output",
}
STEP_TEXTS: Mapping[ProgressStep, str] = {
    ProgressStep.RESOLVING: "looking it up",
    ProgressStep.WAITING_FOR_REGION: "waiting for the region",
    ProgressStep.WAITING_FOR_INPUT: "the region that has it is unreachable",
    ProgressStep.WAITING_FOR_CACHE: "waiting for another run that prepares it",
    ProgressStep.RATE_LIMITED: "waiting for the rate limit of its server",
    ProgressStep.FETCHING: "fetching into the region",
    ProgressStep.DOWNLOADING: "downloading",
    ProgressStep.UNPACKING: "unpacking",
    ProgressStep.BUILDING: "installing",
    ProgressStep.WRITING: "writing files",
    ProgressStep.UPLOADING: "uploading the last snapshot",
}


def format_condition(condition: RunCondition, _: Translate = str) -> str:
    """Return a text such as `rank 1: the checkpoint is not being saved: disk full`."""
    text = _(CONDITION_TEXTS[condition.kind]) % {"port": condition.port}
    return _join(_, condition.rank, text, condition.detail)


def format_step(progress: StagingProgress, _: Translate = str) -> str:
    """Return a text such as `data[0]: downloading`."""
    return _join(_, progress.rank, progress.field, _(STEP_TEXTS[progress.step]), progress.detail)


def format_amount(progress: StagingProgress, _: Translate = str) -> str:
    """Return a text such as `1.2GiB of 4.0GiB (30%), 40.0MiB/s, 1m11s left`, or "" for nothing."""
    done = progress.done_bytes
    total = progress.total_bytes
    text = format_size(done) if done else ""
    if total:
        text = _("%(part)s of %(total)s") % {"part": format_size(done), "total": format_size(total)}
        text += f" ({done * 100 // total}%)"
    if rate := progress.bytes_per_s:
        text += f", {format_size(rate)}/s"
        if total > done:
            left_ms = max(1, (total - done) // rate) * 1000
            text += ", " + _("%(time)s left") % {"time": format_millis(left_ms)}
    return text


def format_status(
    conditions: Iterable[RunCondition], progress: StagingProgress | None, _: Translate = str
) -> str:
    """Return the conditions and the progress in one line, or "" if there are none."""
    parts = [format_condition(each, _) for each in conditions]
    if progress is not None:
        parts.append(
            ", ".join(filter(None, (format_step(progress, _), format_amount(progress, _))))
        )
    return "; ".join(parts)


def format_workspace(workspace: Workspace, _: Translate = str) -> str:
    """Say why a workspace has stopped, what its run reports, or what it waits for."""
    task = workspace.task
    if task.held is not None:
        return "; ".join(filter(None, (task.message, older_copy_notice(task))))
    run = task.live_run
    status = format_status(run.conditions, run.progress, _) if run else ""
    if task.wait is not None:
        may_never_end = task.is_stranded or task.wait.reason is WaitReason.CHECKPOINT
        advice = task.wait.next if may_never_end else ""
        return "; ".join(filter(None, (status, task.wait.detail, advice)))
    loss = _earlier_loss(task, _) if run else ""
    return "; ".join(filter(None, (status, loss, format_pending(workspace, _))))


def format_pending(workspace: Workspace, _: Translate = str) -> str:
    """Say which changes of a workspace do not apply yet, or return ""."""
    sections = ", ".join(workspace.pending_sections)
    return sections and _("new %(sections)s at the next start") % {"sections": sections}


def format_last_use(workspace: Workspace) -> str:
    """Return a text such as `typing, 5m ago`, or "" if the workspace has no `usage`."""
    usage = workspace.usage
    if usage is None or usage.last_use is None:
        return ""
    return f"{_USE_TEXTS[usage.last_use]}, {format_millis(usage.idle_ms // 1000 * 1000)} ago"


def _earlier_loss(task: Task, _: Translate) -> str:
    """Describe what was lost since the last start, before the workspace restarted by itself."""
    for run in reversed([run for run in task.runs if run.n > task.retried_run]):
        if run.started_ms and run.ended_ms and (problem := unsaved_by(run)):
            return _("run %(n)s") % {"n": run.n} + f": {format_condition(problem, _)}"
        for failure in run.failures:
            if failure.is_retried and failure.outcome is Outcome.LOST:
                text = _("it was lost on %(node)s, and its last save was restored")
                return text % {"node": failure.location}
    return ""


def _join(_: Translate, rank: int | None, *parts: str) -> str:
    prefix = "" if rank is None else _("rank %(rank)s") % {"rank": rank}
    return escape(": ".join(filter(None, (prefix, *parts))))


def format_role(*, at_home: bool, reclaimable: bool) -> str:
    """Return whether a run is at home or a guest, and whether work at home can stop it."""
    if at_home:
        return "home"
    return "reclaimable guest" if reclaimable else "guest"
