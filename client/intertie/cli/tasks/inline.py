"""Options of `submit` that describe a task on the command line, with or without a task file."""

import json
import os
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.lazy import command_of
from intertie.cli.printing import print_notice
from intertie.errors import invalid
from intertie.model.lists import parse_ids

_HOME_ENTRIES = (".ssh", ".aws", ".gnupg", ".config/intertie")

Gpus = Annotated[
    str, typer.Option("--gpus", metavar="MODEL:N", help="GPUs per node: H100:8, H100 or 8.")
]
Cpu = Annotated[
    str,
    typer.Option("--cpu", metavar="N", help="CPU cores per node. Default: 1, or more with GPUs."),
]
Memory = Annotated[
    str,
    typer.Option(
        "--memory", metavar="SIZE", help="Memory per node. Default: 512MiB, or more with GPUs."
    ),
]
Disk = Annotated[
    str,
    typer.Option("--disk", metavar="SIZE", help="Disk per node. Default: 1GiB, or more with GPUs."),
]
Nodes = Annotated[str, typer.Option("--nodes", metavar="N", help="Run as a gang on N nodes.")]
OnlyNodes = Annotated[
    list[str] | None,
    typer.Option("--only-nodes", metavar="NAME,...", help="Run only on these nodes of your home."),
]
NeverNodes = Annotated[
    list[str] | None,
    typer.Option("--never-nodes", metavar="NAME,...", help="Avoid these nodes of your home."),
]
Image = Annotated[str, typer.Option("--image", help="Container image.")]
Requirements = Annotated[
    str,
    typer.Option(
        "--requirements",
        metavar="FILE",
        help="Install the packages of a requirements.txt, uv.lock or environment.yml.",
    ),
]
Env = Annotated[
    list[str] | None,
    typer.Option("--env", metavar="NAME[=VALUE]", help="Set or pass on a variable. Repeatable."),
]
Secrets = Annotated[
    list[str] | None,
    typer.Option(
        "--secret",
        metavar="NAME",
        help="Pass a variable of your environment to the task as a secret. Repeatable.",
    ),
]
AllowSubmit = Annotated[
    bool,
    typer.Option(
        "--allow-submit", help="Let `intertie` submit tasks from inside, up to a spending limit."
    ),
]
Workdir = Annotated[
    str | None,
    typer.Option(
        "--workdir",
        metavar="DIR",
        help="Directory to upload; '' for none. Default without a task file: the current one.",
    ),
]


def inline_changes(
    ctx: typer.Context,
    file: str,
    fields: Mapping[str, str],
    env: Sequence[str],
    workdir: str | None,
) -> list[str]:
    """Translate the command line into `--set` overrides.

    Args:
        ctx: Has the command after `--`.
        file: The task file, or empty if there is none.
        fields: Option values by field path. Empty values are skipped.
        env: The `--env` options.
        workdir: The `--workdir` option, or None if it was not given.
    """
    command = command_of(ctx)
    if not (file or command or fields.get("run.image")):
        example = f"intertie {ctx.info_name} -- python train.py"
        ctx.fail(f"Give a task file, or a command after --: {example}")
    if "--follow" in command:
        print_notice("warning: --follow goes to your program. Write options of submit before --.")
    changes = [f"{path}={text}" for path, text in fields.items() if text]
    values: dict[str, str] = {}
    if command:
        values |= {"run.command": json.dumps(command), "run.shell": "false"}
    if workdir is not None:
        values["run.workdir"] = workdir and str(Path(workdir).absolute())
    elif not file:
        values["run.workdir"] = str(_project_directory())
    for text in env:
        name, equals, value = text.partition("=")
        if not name.isidentifier():
            raise invalid("--env", f"{name[:80]!r} is not a valid variable name")
        values[f"run.env.{name}"] = value if equals else from_environment("--env", name)
    return changes + [f"{path}={text}" for path, text in values.items()]


def node_lists(only: Sequence[str] | None, never: Sequence[str] | None) -> dict[str, str]:
    """Translate all uses of `--only-nodes` and `--never-nodes` into JSON lists, by field path."""
    options = {"only_nodes": only, "never_nodes": never}
    return {
        f"placement.{name}": json.dumps(parse_ids(values, f"--{name.replace('_', '-')}"))
        for name, values in options.items()
        if values
    }


def secret_values(names: Sequence[str]) -> dict[str, str]:
    """Read the values of the `--secret` options from the environment."""
    if any("=" in name for name in names):
        raise invalid(
            "--secret",
            "takes only a name, because other users can read a command line",
            remedy="Export the variable, then pass its name.",
        )
    return {name: from_environment("--secret", name) for name in names}


def from_environment(option: str, name: str) -> str:
    """Return a variable of the caller's environment, or raise an error that names `option`."""
    if name not in os.environ:
        remedy = "Export it first."
        if option == "--secret":
            remedy += " To use a stored secret, list its name in run.secrets instead."
        raise invalid(option, f"{name[:80]} is not set in your environment", remedy=remedy)
    return os.environ[name]


def _project_directory() -> Path:
    """Return the current directory, unless uploading it is almost certainly a mistake."""
    here, home = Path.cwd(), Path.home().resolve()
    private = [name for name in _HOME_ENTRIES if (here / name).is_dir()]
    if here == home or here in home.parents:
        why = "it contains your home directory" if here != home else "it is your home directory"
    elif here == Path(tempfile.gettempdir()).resolve():
        why = "it is the shared temporary directory"
    elif private:
        why = f"it contains {private[0]}"
    else:
        return here
    raise invalid(
        "--workdir",
        f"the current directory {here} is not uploaded, because {why}",
        remedy="Change to your project's directory, or pass --workdir DIR (--workdir '' for none).",
    )
