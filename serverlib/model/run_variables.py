"""The environment variables of a run that only the federation knows."""

import re
from collections.abc import Mapping

from intertie.base.wall_times import format_iso_time
from intertie.model.spec import RunIf
from intertie.model.states import TaskState
from intertie.model.task import Task

SCHEDULED_TIME = "INTERTIE_SCHEDULED_TIME"
UPSTREAM_STATE = "INTERTIE_UPSTREAM_STATE"
UPSTREAM_EXIT_CODE = "INTERTIE_UPSTREAM_EXIT_CODE"

_VALUE = re.compile(r"[A-Z0-9:-]{0,32}")


def run_variables(task: Task) -> dict[str, str]:
    """Return a task's time, and the worst outcome of the tasks before it."""
    variables = {SCHEDULED_TIME: format_iso_time(task.scheduled_ms)} if task.scheduled_ms else {}
    if task.spec is None or task.spec.run_if is RunIf.SUCCESS:
        return variables
    for state in (TaskState.FAILED, TaskState.CANCELLED):
        for producer in task.producers:
            if producer.unsuccessful_state is state:
                code = str(producer.exit_code or "")
                return {**variables, UPSTREAM_STATE: state.value, UPSTREAM_EXIT_CODE: code}
    return {**variables, UPSTREAM_STATE: TaskState.SUCCEEDED.value, UPSTREAM_EXIT_CODE: "0"}


def are_run_variables(variables: Mapping[str, str]) -> bool:
    """Return whether `run_variables` can have returned them. A region sets no others."""
    names = {SCHEDULED_TIME, UPSTREAM_STATE, UPSTREAM_EXIT_CODE}
    return names.issuperset(variables) and all(map(_VALUE.fullmatch, variables.values()))
