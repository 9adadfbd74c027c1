"""The options that describe the tasks of `submit` and `plan`."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import wraps
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.values import changed
from intertie.cli.options import reject_options
from intertie.cli.printing import print_notice
from intertie.cli.tasks import inline
from intertie.cli.tasks.local_checks import check_not_uploaded, warn_about_mistakes
from intertie.cli.tasks.specs import Changes, FromStep, TaskFile, read_tasks, select_steps
from intertie.formats.env_file import read_env_file
from intertie.model.sharing import describe_sharing
from intertie.model.spec import CheckpointSpec, TaskSpec

ResumeFrom = Annotated[
    str,
    typer.Option(
        "--resume-from",
        metavar="TASK",
        help="Start from this task's checkpoint. TASK@RUN, TASK@RUN:previous and "
        "TASK@RUN:last-disk select another snapshot.",
    ),
]
WithCheckpoint = Annotated[
    bool,
    typer.Option(
        "--checkpoint", help="Restore all its files after an interruption, like `checkpoint: {}`."
    ),
]
MaxRequeues = Annotated[
    str,
    typer.Option(
        "--max-requeues",
        metavar="N",
        help="At its time limit, save and queue again, up to N times. Implies --checkpoint.",
    ),
]
EnvFiles = Annotated[
    list[Path] | None,
    typer.Option(
        "--env-file",
        metavar="FILE",
        help="Set the variables of a .env file. Its credentials become secrets. Repeatable.",
    ),
]


@dataclass(frozen=True, slots=True)
class DescribedTasks:
    """The selected tasks, the directory that their paths are relative to, and their new secrets."""

    specs: list[TaskSpec]
    base: Path
    is_pipeline: bool
    secrets: Mapping[str, str] = field(repr=False)

    def without_secrets(self) -> list[TaskSpec]:
        """Return the specs without the names of `secrets`, for a call that stores no values."""
        specs = []
        for spec in self.specs:
            run = spec.run
            names = tuple(name for name in run.secrets if name not in self.secrets)
            pull_secret = "" if run.image_pull_secret in self.secrets else run.image_pull_secret
            run = changed(run, secrets=names, image_pull_secret=pull_secret)
            specs.append(changed(spec, run=run))
        return specs


@dataclass(frozen=True, slots=True)
class TaskOptions:
    """Each field is a parameter of the commands that have `with_task_options`."""

    file: TaskFile = ""
    changes: Changes = None
    gpus: inline.Gpus = ""
    cpu: inline.Cpu = ""
    memory: inline.Memory = ""
    disk: inline.Disk = ""
    nodes: inline.Nodes = ""
    only: inline.OnlyNodes = None
    never: inline.NeverNodes = None
    image: inline.Image = ""
    requirements: inline.Requirements = ""
    env: inline.Env = None
    env_files: EnvFiles = None
    secret: inline.Secrets = None
    workdir: inline.Workdir = None
    allow_submit: inline.AllowSubmit = False
    name: Annotated[str, typer.Option("--name", help="Override the display name.")] = ""
    checkpoint: WithCheckpoint = False
    max_requeues: MaxRequeues = ""
    resume_from: ResumeFrom = ""
    from_step: FromStep = ""

    def read(self, ctx: typer.Context) -> DescribedTasks:
        """Read the tasks, and warn about their likely mistakes. `--set` overrides other options."""
        env, secrets, secret_files = self._variables()
        options = inline.inline_changes(ctx, self.file, self._fields(), env, self.workdir)
        tasks, base = read_tasks(self.file, [*options, *(self.changes or ())])
        specs = select_steps(tasks, self.from_step, self.changes)
        if len(tasks) > 1:
            reject_options(ctx, "--name", "--resume-from", why="for a pipeline")
        check_not_uploaded(secret_files, specs, base)
        warn_about_mistakes(specs, base)
        for line in dict.fromkeys(line for spec in specs for line in describe_sharing(spec)):
            print_notice(line)
        specs = [self._with_resume_options(spec) for spec in specs]
        return DescribedTasks(specs, base, len(tasks) > 1, secrets)

    def _fields(self) -> dict[str, str]:
        return {
            "resources.accelerators": self.gpus,
            "resources.cpu": self.cpu,
            "resources.memory": self.memory,
            "resources.disk": self.disk,
            "gang.nodes": self.nodes,
            "run.image": self.image,
            "name": self.name,
            "allow_submit": "true" if self.allow_submit else "",
            "run.python.file": self.requirements,
            "checkpoint.max_requeues": self.max_requeues,
            **inline.node_lists(self.only, self.never),
        }

    def _variables(self) -> tuple[list[str], dict[str, str], Sequence[Path]]:
        """Return the variables in the form of `--env`, the secrets, and the files that have any.

        A later file overrides an earlier one. `--env` and `--secret` override all files.
        """
        given = inline.secret_values(self.secret or ())
        taken = {*given, *(text.partition("=")[0] for text in self.env or ())}
        variables: dict[str, str] = {}
        secrets: dict[str, str] = {}
        secret_files = []
        for path in reversed(self.env_files or ()):
            found = read_env_file(path)
            variables |= {n: value for n, value in found.variables.items() if n not in taken}
            secrets |= {n: value for n, value in found.secrets.items() if n not in taken}
            taken |= {*found.variables, *found.secrets}
            if found.secrets:
                secret_files.append(path)
        if secrets:
            print_notice(f"secrets from --env-file: {', '.join(secrets)}")
        env = [f"{name}={value}" for name, value in variables.items()]
        return [*env, *(self.env or ())], secrets | given, secret_files

    def _with_resume_options(self, spec: TaskSpec) -> TaskSpec:
        if self.checkpoint and spec.checkpoint is None:
            spec = changed(spec, checkpoint=CheckpointSpec())
        return changed(spec, resume_from=self.resume_from or spec.resume_from)


def with_task_options(command: Callable[..., None]) -> Callable[..., None]:
    """Show typer the fields of `TaskOptions` in place of a command's second parameter."""
    shared = inspect.signature(TaskOptions).parameters
    context, options, *others = inspect.signature(command).parameters.values()

    @wraps(command)
    def call(**values: object) -> None:
        given = {name: values.pop(name) for name in shared}
        command(**values, **{options.name: TaskOptions(**given)})  # type: ignore[arg-type]  # typer has converted them

    parameters = [context, *shared.values(), *others]
    call.__dict__["__signature__"] = inspect.Signature(parameters)
    call.__annotations__ = {each.name: each.annotation for each in parameters}
    return call
