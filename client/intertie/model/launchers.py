"""Decide whether a gang's command is a launcher that the nodes configure (docs/tasks/gangs.md).

The agent applies this rule, and the client checks the launchers that it does not cover.
"""

import re
import shlex
from collections.abc import Sequence

from intertie.model.spec import RunSpec

MPI_LAUNCHER = re.compile(r"(mpiexec|mpirun|orterun|prterun)(\.(hydra|mpich|openmpi))?")
_MPI_CONFLICT = re.compile(r"H|f|hosts?|hostlist|(default-host|host|machine|rank|config)file|app")
_ACCELERATE_CONFLICT = re.compile(
    r"num-machines|machine-rank|main-process-.*|rdzv-.*|config-file|.*hostfile|gpu-ids|cpu|tpu"
    r"|use-deepspeed"
)
_WITHOUT_VALUE = re.compile(
    r"[lmqv]|quiet|verbose|debug|module|no-python|multi-gpu|same-network|(dynamo-)?use-.*|enable-.*"
    r"|allow-run-as-root|oversubscribe|.*-output|display-.*|report-bindings|prepend-rank|g?envall"
)
_WITH_TWO_VALUES = re.compile(r".*mca|g?env")
_QUOTED_OR_COMMENT = re.compile(r"""(?s)\\.|'[^']*'|"(\\.|[^"\\])*"|(?<=\s)#[^\n]*|>&""")
_COUNT = re.compile(r"\d{1,9}", re.ASCII)
_VARIABLE = re.compile(r"\$\w+|\$\{\w+\}")


def launch_options(run: RunSpec, nodes: int) -> tuple[str, ...] | None:
    """Return the options with which `intertie-launch` runs the command, or None to run it as it is.

    The options need no quoting. For a shell script, they can refer to variables.
    """
    words = _single_command(run) if nodes > 1 and not any(run.entrypoint) else ()
    name = words[0].rpartition("/")[2] if words else ""
    if name == "accelerate" and words[1:2] == ("launch",):
        options = _leading_options(words[2:])
        count = options.get("num-processes", str(nodes))
        is_even = _COUNT.fullmatch(count) and int(count) % nodes == 0
        if is_even and not any(map(_ACCELERATE_CONFLICT.fullmatch, options)):
            return ("--accelerate",)
    if MPI_LAUNCHER.fullmatch(name) and ":" not in words:
        return _mpi_options(_leading_options(words[1:]), nodes, is_script=run.shell)
    return None


def _mpi_options(options: dict[str, str], nodes: int, *, is_script: bool) -> tuple[str, ...] | None:
    if any(map(_MPI_CONFLICT.fullmatch, options)):
        return None
    for name, count in options.items():
        if name in ("n", "np", "c"):
            is_enough = _COUNT.fullmatch(count) and int(count) >= nodes
            is_variable = (is_script or count.startswith("${")) and _VARIABLE.fullmatch(count)
            return (f"--processes={count}",) if is_enough or is_variable else None
    return ()


def _single_command(run: RunSpec) -> tuple[str, ...]:
    """Return the words of the command. Empty for a script with several commands."""
    if not run.shell:
        return run.command
    script = " ".join(run.command).replace("\\\n", "").strip()
    try:
        words = tuple(shlex.split(script, comments=True))
    except ValueError:
        return ()
    has_operator = re.search(r"[;&|\n]", _QUOTED_OR_COMMENT.sub("", script))
    return () if has_operator or re.match(r"\w+=", script) else words


def _leading_options(arguments: Sequence[str]) -> dict[str, str]:
    """Return the launcher's options without their dashes. Those after the program are its own."""
    options = {}
    rest = list(reversed(arguments))
    while rest and rest[-1].startswith("-") and rest[-1] != "--":
        name, equals, value = rest.pop().lstrip("-").partition("=")
        name = name.replace("_", "-")
        if not equals and not _WITHOUT_VALUE.fullmatch(name):
            for _ in range(2 if _WITH_TWO_VALUES.fullmatch(name) else 1):
                if rest and not rest[-1].startswith("-") and "=" not in value:
                    value = rest.pop()
        options[name] = value
    return options
