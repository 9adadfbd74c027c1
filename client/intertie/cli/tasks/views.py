"""Table columns for tasks, runs, events and outputs."""

from collections.abc import Mapping

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.printing import Column, View
from intertie.formats.run_status import format_condition, format_role, format_status
from intertie.formats.task_record import current_spec
from intertie.formats.text import (
    format_accelerators,
    format_age,
    format_duration,
    format_number,
    format_size,
    format_time,
    with_due_time,
)
from intertie.model.arrays import format_summary, parameters_of
from intertie.model.dependencies import own_spec, upstreams_of
from intertie.model.disconnect import disconnect_policy, is_autonomous
from intertie.model.move_cost import format_move_cost
from intertie.model.outputs import TaskOutput
from intertie.model.result_runs import result_runs
from intertie.model.schedules import next_times
from intertie.model.snapshot_choice import older_copy_notice, snapshot_notices
from intertie.model.states import OnDisconnect, TaskState
from intertie.model.stored_items import ItemKind
from intertie.model.task import Run, Task, TaskEvent
from intertie.model.variants import variant_name
from intertie.sdk.protojson import json_of

_ACTIVE_STATES = frozenset({TaskState.ASSIGNED, TaskState.RUNNING})


def _on_disconnect(task: Task) -> str:
    if task.spec is None:
        return ""
    run = task.run
    if run is None or not is_autonomous(task.spec, at_home=run.at_home):
        return disconnect_policy(task.spec)
    policy = disconnect_policy(task.spec, run.default_on_disconnect)
    return f"move within {run.region}" if policy is OnDisconnect.MOVE else policy


def state_reason(task: Task) -> str:
    """Describe why a task is waiting or how it ended. For an array, start with its summary."""
    summary = format_summary(task.members, task.state) if task.members else ""
    if task.members and task.is_service:
        summary = f"replicas: {task.members.running} running, {task.members.pending} pending"
    return "; ".join(filter(None, dict.fromkeys((summary, _own_reason(task)))))


def _own_reason(task: Task) -> str:
    if task.wait is not None:
        return f"{task.wait.reason}: {task.wait.detail}" if task.wait.detail else task.wait.reason
    if task.state is TaskState.RUNNING and task.run is not None and len(task.run.nodes) > 1:
        return task.run.message  # It says if a rank has already ended.
    if task.state in _ACTIVE_STATES:
        return ""
    if task.state is TaskState.CANCELLED:
        return task.cancel_reason
    if task.failure_class is not None:
        return f"{task.failure_class}: {task.message}" if task.message else task.failure_class
    return task.message


def _status(task: Task) -> str:
    """Return the conditions and the progress of the live run, and then the reason."""
    run = task.live_run
    status = format_status(run.conditions, run.progress) if run else ""
    return "; ".join(filter(None, (status, state_reason(task))))


def _conditions(task: Task) -> str:
    conditions = task.run.conditions if task.run else ()
    return "\n".join(f"{format_condition(c)} (since {format_time(c.since_ms)})" for c in conditions)


def _next(task: Task) -> str:
    if task.wait is None or not task.wait.next:
        return ""
    return with_due_time(task.wait.next, task.wait.next_ms)


def _schedule(task: Task) -> str:
    schedule = task.spec.schedule if task.spec and not task.group else None
    if schedule is None:
        return ""
    return f"{schedule.cron} ({schedule.time_zone or 'UTC'})" + ", paused" * schedule.paused


def _next_times(task: Task) -> str:
    return "\n".join(next_times(task, SystemClock().now().utc_ms))


def _upstreams(task: Task) -> str:
    return ", ".join(upstreams_of(own_spec(task))) if task.spec else ""


def _node(task: Task) -> str:
    return task.run.node_names if task.run else ""


def _role(run: Run) -> str:
    return format_role(at_home=run.at_home, reclaimable=run.reclaimable)


def _current_role(task: Task) -> str:
    if task.live_run is not None and task.live_run.reclaimable:
        return f"{_role(task.live_run)}: the region can stop it for its own projects"
    return _role(task.run) if task.run else ""


def _variant(task: Task) -> str:
    return variant_name(task.spec, task.run.variant) if task.spec and task.run else ""


def _failed(task: Task) -> str:
    """Describe the failures that caused a task to be held."""
    failures = task.held.failures if task.held else ()
    return "; ".join(
        f"run {f.run} at {f.region}/{f.node}: {f.signature or f.outcome}" for f in failures
    )


def _payload_regions(task: Task) -> str:
    return ", ".join(task.spec.payload.regions) if task.spec and task.spec.payload else ""


def _checkpoint(task: Task) -> str:
    checkpoint = task.checkpoint
    if checkpoint is None:
        return ""
    text = f"snapshot {checkpoint.step}, {format_size(checkpoint.size)}"
    return ". ".join(filter(None, (text, older_copy_notice(task))))


def _last_moves(task: Task) -> str:
    costs = [run.move_cost for run in task.runs if run.move_cost is not None]
    return "\n".join(map(format_move_cost, costs[-3:]))


def _copies(task: Task) -> str:
    """Describe the complete copies of the checkpoint, newest first."""
    held = [(c.checkpoint, c.region) for c in task.copies if c.checkpoint and not c.is_abandoned]
    held.sort(key=lambda pair: (pair[0].token, pair[0].step), reverse=True)
    texts = [
        f"{region} (snapshot {ref.step}, saved {format_age(ref.committed_ms)} ago)"
        for ref, region in held
    ]
    is_in_s3 = task.spec and task.spec.checkpoint and task.spec.checkpoint.uri
    if texts or not task.checkpoint or is_in_s3:
        return ", ".join(texts)
    problems = (item.problem for item in task.items if item.kind is ItemKind.CHECKPOINT)
    return "; ".join(["none", *filter(None, problems)])


def _result_copies(task: Task) -> str:
    """Say for each run how many regions have its logs and outputs, and why not more."""
    runs = {run.n for run in (*result_runs(task), *task.runs[-1:])}
    items = [item for item in task.items if item.kind is ItemKind.RESULTS and item.run in runs]
    lines = []
    for item in items:
        regions = item.intact_regions
        line = f"run {item.run}: " if len(task.runs) > 1 else ""
        line += f"{len(regions)} ({', '.join(regions)})" if regions else "0"
        if item.problem or item.lacks_copy:
            line += f"; {item.problem or 'another is being made'}"
        lines.append(line)
    return "\n".join(lines)


def _links(task: Task) -> str:
    links = task.spec.connect if task.spec else ()
    return ", ".join(f"{link.task}:{link.port} on port {link.listen_port}" for link in links)


def _pairs(values: Mapping[str, str]) -> str:
    return " ".join(f"{name}={value}" for name, value in values.items())


def _parameters(task: Task) -> str:
    return _pairs(parameters_of(task.spec, task.index)) if task.group and task.spec else ""


TASKS: View[Task] = View(
    "tasks",
    (
        Column("NAME", lambda task: task.display_name),
        Column("ID", lambda task: task.id),
        Column("STATE", lambda task: task.state),
        Column(
            "REGION", lambda task: ",".join(task.members.regions) if task.members else task.region
        ),
        Column(
            "DEVICES", lambda task: format_accelerators(current_spec(task)) if task.spec else ""
        ),
        Column("AGE", lambda task: format_age(task.created_ms)),
        Column("EXIT", lambda task: format_number(task.exit_code), wide=True),
        Column("REASON", _status, brief=True),
        Column("NODE", _node, wide=True),
        Column("ATTEMPTS", lambda task: str(task.attempts), wide=True),
        Column("CHECKPOINT", _checkpoint, wide=True),
        Column("CREATED", lambda task: format_time(task.created_ms), wide=True),
        Column("ENDED", lambda task: format_time(task.ended_ms), wide=True),
        Column("GROUP", lambda task: task.group, wide=True),
        Column("USER", lambda task: task.user, wide=True),
    ),
    lambda task: str(task.name),
    json_of,
)

TASK: View[Task] = View(
    "tasks",
    (
        Column("task", lambda task: str(task.name)),
        Column("display name", lambda task: task.display_name),
        Column("user", lambda task: task.user),
        Column("shared with", lambda task: ", ".join(task.shared_with)),
        Column("state", lambda task: task.state),
        Column("reason", state_reason),
        Column("conditions", _conditions),
        Column("progress", lambda task: format_status((), task.run.progress) if task.run else ""),
        Column("next", _next),
        Column("schedule", _schedule),
        Column("next times", _next_times),
        Column("start time", lambda task: format_time(task.scheduled_ms)),
        Column("last update", lambda task: task.update.describe() if task.update else ""),
        Column("region", lambda task: task.region),
        Column("role", _current_role),
        Column("node", _node),
        Column("variant", _variant),
        Column("payload at", _payload_regions),
        Column("relayed through", lambda task: ", ".join(task.relays)),
        Column("exit code", lambda task: format_number(task.exit_code)),
        Column("attempts", lambda task: str(task.attempts)),
        Column("requeues", lambda task: format_number(task.requeues or None)),
        Column("free attempts", lambda task: format_number(task.free_attempts or None)),
        Column("on disconnect", _on_disconnect),
        Column("excluded", lambda task: ", ".join(task.excluded)),
        Column("failed", _failed),
        Column("remedy", lambda task: task.held.remedy if task.held else ""),
        Column("checkpoint", _checkpoint),
        Column("snapshots", lambda task: "\n".join(text for _, text in snapshot_notices(task))),
        Column("slow saves", lambda task: task.live_run.save_warning if task.live_run else ""),
        Column("last moves", _last_moves),
        Column("checkpoint copies", _copies),
        Column("submitted from", lambda task: task.submitted_from),
        Column("submit limit", lambda task: str(task.submit_limit or "")),
        Column("checkpoint writers", lambda task: ", ".join(task.writers)),
        Column("result copies", _result_copies),
        Column("created", lambda task: format_time(task.created_ms)),
        Column("updated", lambda task: format_time(task.updated_ms)),
        Column("ended", lambda task: format_time(task.ended_ms)),
        Column("array", lambda task: task.group),
        Column("parameters", _parameters),
        Column("connects to", _links),
        Column("depends on", _upstreams),
        Column("labels", lambda task: _pairs(task.spec.labels if task.spec else {})),
        Column("cancel reason", lambda task: task.cancel_reason),
        # It can have warnings, such as a disk that was not saved.
        Column("last message", lambda task: task.message if task.cancel_reason else ""),
    ),
    lambda task: str(task.name),
    json_of,
)


def _format_attestation(run: Run) -> str:
    attestation = run.attestation
    return (
        f"{attestation.by} at {format_time(attestation.at_ms)}: {attestation.reason}"
        if attestation
        else ""
    )


def _ended(run: Run) -> str:
    return run.outcome.value if run.outcome else ""


def _staging(run: Run) -> str:
    billed = f" ({format_duration(run.billed_staging_ms)} billed)" if run.billed_staging_ms else ""
    return format_duration(run.staging_ms) + billed


RUNS: View[Run] = View(
    "runs",
    (
        Column("RUN", lambda run: str(run.n)),
        Column("STATE", lambda run: run.state),
        Column("OUTCOME", _ended),
        Column("REGION", lambda run: run.region),
        Column("NODE", lambda run: run.node_names),
        Column("EXIT", lambda run: format_number(run.exit_code)),
        Column("STAGING", _staging),
        Column("USEFUL", lambda run: format_duration(run.useful_ms)),
        Column("LOST", lambda run: format_duration(run.lost_ms)),
        Column("RESTORED", lambda run: f"snapshot {run.resumed_step}" if run.resumed_step else ""),
        Column("REASON", lambda run: _run_reason(run), brief=True),
        Column("ROLE", _role, wide=True),
        Column("TOKEN", lambda run: str(run.token), wide=True),
        Column("PLACEMENTS", lambda run: str(run.placements), wide=True),
        Column("JURISDICTION", lambda run: run.jurisdiction, wide=True),
        Column("STARTED", lambda run: format_time(run.started_ms), wide=True),
        Column("ENDED", lambda run: format_time(run.ended_ms), wide=True),
        Column("EXCLUDED", lambda run: ", ".join(run.excluded), wide=True),
        Column("ATTESTED BY", _format_attestation, wide=True),
    ),
    lambda run: str(run.n),
    json_of,
)


def _run_reason(run: Run) -> str:
    parts = [run.failure_class.value if run.failure_class else "", run.cause, run.message]
    reason = ": ".join(part for part in parts if part)
    return "; ".join(filter(None, (reason, format_status(run.conditions, run.progress))))


def _event_message(event: TaskEvent) -> str:
    return "; ".join(filter(None, (event.message, format_status(event.conditions, event.progress))))


EVENTS: View[TaskEvent] = View(
    "events",
    (
        Column("TIME", lambda event: format_time(event.at_ms, precise=True)),
        Column("FROM", lambda event: event.before.value if event.before else "", wide=True),
        Column("TO", lambda event: event.after),
        Column("RUN", lambda event: format_number(event.run or None)),
        Column(
            "RUN STATE", lambda event: event.run_state.value if event.run_state else "", wide=True
        ),
        Column("REASON", lambda event: event.reason),
        Column("MESSAGE", lambda event: " ".join(_event_message(event).splitlines())),
        Column("ACTOR", lambda event: event.actor, wide=True),
    ),
    lambda event: event.after.value,
    json_of,
)


def _output_type(output: TaskOutput) -> str:
    if output.symlink:
        return f"link to {output.symlink}"
    return "directory" if output.directory else "file"


OUTPUTS: View[TaskOutput] = View(
    "outputs",
    (
        Column("PATH", lambda output: output.path),
        Column("SIZE", lambda output: format_size(output.size)),
        Column("TYPE", _output_type),
        Column("RUN", lambda output: str(output.run)),
        Column("RANK", lambda output: str(output.rank), wide=True),
        Column("SHA256", lambda output: output.sha256, wide=True),
    ),
    lambda output: output.path,
    lambda output: json_of(changed(output, extents=())),
)


def event_line(event: TaskEvent) -> str:
    """Format an event as one line for `task watch`."""
    run = f" run {event.run}" if event.run else ""
    inner = f" ({event.run_state.lower()})" if event.run_state else ""
    rest = " ".join(part for part in (event.reason, _event_message(event)) if part)
    task = event.task.rpartition("/")[2]
    return f"{format_time(event.at_ms)}  {task}  {event.after}{run}{inner}  {rest}".rstrip()
