"""The part of a spec that `task rerun --failed` can correct (docs/tasks/update-and-rerun.md)."""

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.run_record import GIT_COMMIT_VARIABLE, with_commit
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.task import Task

CODE_FIELDS = (
    *("command", "shell", "entrypoint", "setup", "workdir", "files", "cwd", "user", "env"),
    *("image", "python", "build", "caches", "public_env"),
)
"""The fields of `run` that give no access to anything, and that no limit depends on."""


def with_code(spec: TaskSpec, run: RunSpec) -> TaskSpec:
    """Return a spec with the `CODE_FIELDS` of `run`.

    A retry sends only this section. So `run.env` brings the git commit of new files.
    """
    code = {name: getattr(run, name) for name in CODE_FIELDS}
    new = changed(spec, run=changed(spec.run, **code))
    commit = run.env.get(GIT_COMMIT_VARIABLE, "")
    return new if run.files == spec.run.files else with_commit(new, commit)


def is_same_code(spec: TaskSpec, other: TaskSpec) -> bool:
    """Return whether two specs have the same `CODE_FIELDS`."""
    if spec.run is other.run:
        return True
    return all(getattr(spec.run, name) == getattr(other.run, name) for name in CODE_FIELDS)


def restricted_code_error(task: Task) -> IntertieError:
    """Return the refusal for a task whose payload regions store. All its runs share one payload."""
    return error(
        Reason.WRONG_STATE,
        f"The code of {task.display_name or task.id} cannot change, because only regions may "
        "store it.",
        remedy=f"Run the new code as a new task: intertie task rerun {task.id} --set KEY=VALUE",
    )
