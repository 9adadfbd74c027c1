"""Describe what a task ran and what it used, for the command line and the console."""

import re
import shlex

from intertie.formats.text import format_accelerators, format_cores, format_size
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.model.variants import with_variant

_URL_USER = re.compile(r"(?<=://)(?!git@)[^/\s'\"]+@")


def current_spec(task: Task) -> TaskSpec:
    """Return a task's spec with the variant of its newest run."""
    assert task.spec is not None, "the API returns the spec"
    return with_variant(task.spec, task.run.variant) if task.run else task.spec


def has_details(spec: TaskSpec) -> bool:
    """Return whether a spec has its real command, and not the placeholder of a payload."""
    return spec.payload is None or bool(spec.payload.salt)


def format_command(spec: TaskSpec) -> str:
    """Format the command as for a shell, without the users and passwords of its URLs."""
    run = spec.run
    return _URL_USER.sub("***@", " ".join(run.command) if run.shell else shlex.join(run.command))


def format_resources(spec: TaskSpec) -> str:
    """Format the requested resources. Sizes that are still to be chosen are left out."""
    resources = spec.resources if spec.resources.can_grow else spec.resources.filled()
    parts = []
    if resources.cpu:
        parts.append(f"{format_cores(resources.cpu)} CPU")
    if resources.memory:
        parts.append(f"{format_size(resources.memory)} memory")
    if resources.disk:
        parts.append(f"{format_size(resources.disk)} disk")
    if devices := format_accelerators(TaskSpec(run=spec.run, resources=resources)):
        parts.append(f"accelerators {devices}")
    nodes = spec.gang.nodes if spec.gang else 1
    return ", ".join(parts) + (f", on each of {nodes} nodes" if nodes > 1 else "")


def run_time_ms(task: Task, now_ms: int) -> int:
    """Return the time of all runs of a task so far."""
    total = 0
    for run in task.runs:
        is_running = run.started_ms and not run.ended_ms
        total += max(0, now_ms - run.started_ms) if is_running else run.ran_ms
    return total
