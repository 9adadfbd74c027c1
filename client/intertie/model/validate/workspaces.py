"""Validation of `kind: workspace` and the `workspace` section."""

from intertie.errors import invalid
from intertie.model.builds import is_within
from intertie.model.dependencies import TASK
from intertie.model.names import SERVICE
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    IfUnavailable,
    Kind,
    TaskSpec,
    WorkspaceSpec,
)
from intertie.model.validate.requests import resource_requests
from intertie.model.validate.task import check_duration
from intertie.model.validate.violations import Violations


def check_workspace(spec: TaskSpec, violations: Violations) -> None:
    """Check the `workspace` section, and that no other field puts the home at risk."""
    if spec.kind is not Kind.WORKSPACE:
        if spec.workspace is not None:
            violations.contradiction("workspace", "needs kind: workspace")
        return
    if not SERVICE.fullmatch(spec.name):
        violations.add(
            "name",
            f"{spec.name[:80]!r} is not a valid workspace name: use up to 40 of a-z, 0-9 and -, "
            "starting with a letter",
        )
    checkpoint = spec.checkpoint or CheckpointSpec()
    only_for_tasks = {
        "array": spec.array or spec.indexes or spec.matrix,
        "gang": any(request.nodes > 1 for request in resource_requests(spec)),
        "depends_on": spec.depends_on,
        "outputs": spec.outputs,
        "checkpoint.uri": checkpoint.uri,
        "checkpoint.settle": checkpoint.settle,
        "checkpoint.max_requeues": checkpoint.max_requeues,
        "checkpoint.ignore": checkpoint.ignore,
        "checkpoint.if_unavailable": checkpoint.if_unavailable is IfUnavailable.RESTART,
        "run.variants": spec.run.variants,  # They would override the resources of each start.
        "run.cwd": spec.run.cwd,
        "run.env.HOME": "HOME" in spec.run.env,
        "tolerance.deadline": spec.tolerance.deadline,
    }
    for field in (field for field, is_set in only_for_tasks.items() if is_set):
        violations.contradiction(field, "does not apply to a workspace", remedy=f"Remove {field}.")
    copy = "Copy the files into the workspace with `intertie task cp` or rsync."
    # The file of an environment is uploaded in `run.files`, and may include other files.
    pythons = (spec.run.python, *(variant.python for variant in spec.run.variants))
    has_python_file = any(python and python.file for python in pythons)
    build_files = spec.run.build.files if spec.run.build else ()
    has_other_files = any(not is_within(file.path, build_files) for file in spec.run.files)
    if spec.run.workdir or (has_other_files and not has_python_file):
        violations.contradiction("run.workdir", "would be outside the saved home", remedy=copy)
    settings = spec.workspace or WorkspaceSpec()
    check_duration("workspace.idle_timeout", settings.idle_timeout, violations)
    check_duration("workspace.retention", settings.retention, violations)
    if not settings.retention:
        violations.add("workspace.retention", "must be greater than 0, and at most 366d")


def check_new_inputs(old: TaskSpec, new: TaskSpec) -> None:
    """Raise INVALID_FIELD unless an existing workspace can take the `data` of `new`."""

    def others(spec: TaskSpec) -> list[DataItem]:
        return [item for item in spec.data if not item.uri.startswith(TASK)]

    def classes(spec: TaskSpec) -> set[str]:
        return {spec.residency.data_class, *(item.data_class for item in spec.data)} - {""}

    remedy = f"Create a workspace with this data and --set resume_from={old.name}."
    if others(old) != others(new):
        raise invalid("data", "a start can change only task: inputs", remedy=remedy)
    if (old.residency, classes(old)) != (new.residency, classes(new)):
        raise invalid("data", "would change the residency of the home", remedy=remedy)
    if (old.payload is None) != (new.payload is None):
        raise invalid("payload", "cannot move between regions and the federation", remedy=remedy)
