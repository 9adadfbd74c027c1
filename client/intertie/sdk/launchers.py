"""Warn about a launcher that would run a separate job on each node of a gang.

Such a task succeeds, so nothing else reveals the mistake. The client checks, because the federation
sees neither the task's scripts nor the command of a restricted task. See docs/tasks/gangs.md.
"""

import logging
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from intertie.model.entrypoints import entrypoint_warning
from intertie.model.launchers import MPI_LAUNCHER, launch_options
from intertie.model.spec import TaskSpec
from intertie.model.variants import max_nodes, variant_specs

_LAUNCHERS = {
    "torchrun": "torchrun",
    "torch.distributed.run": "torchrun",
    "torch.distributed.launch": "torchrun",
    "accelerate": "accelerate launch",
    "accelerate-launch": "accelerate launch",
    "accelerate.commands.launch": "accelerate launch",
    "deepspeed": "deepspeed",
    "deepspeed.launcher.runner": "deepspeed",
}
_ENTRYPOINTS = {"vllm/vllm-openai": ("vllm", "serve"), "ollama/ollama": ("ollama",)}
"""The client contacts no registry. For other images, the node warns in the task's log."""
_SHELLS = frozenset({"sh", "bash", "dash", "zsh", "source"})
_PREFIX = re.compile(
    r"\w+=.*|-.*|\d+[smhd]?|[{!]|if|then|else|do|exec|env|time|timeout|nice|nohup|stdbuf"
    r"|(.*/)?python[\d.]*|uv|poetry|pixi|hatch|run"
)
"""Words that can precede the name of the program that a command runs."""
_NEEDS_LAUNCHER = re.compile(
    r"""["'](WORLD_SIZE|RANK|LOCAL_RANK)["']|init_process_group|(Accelerator|TrainingArguments)\b"""
    r"|\b(from|import) trl\b"
)
_KNOWS_GANG = re.compile(r"NODE_RANK|INTERTIE_(NODES|HOST)|num_nodes|\bWORLD_SIZE=")
"""A program that finds the other nodes by itself, as Lightning does, needs no launcher."""
_OPERATORS = ";&|\n"
_MAX_SCRIPT_BYTES = 256 << 10
_MAX_DEPTH = 3

_log = logging.getLogger("intertie.launchers")


def log_launcher_warnings(spec: TaskSpec, base: Path | None) -> None:
    """Log the result of `launcher_warnings`."""
    for warning in launcher_warnings(spec, base):
        _log.warning("%s", warning)


def launcher_warnings(spec: TaskSpec, base: Path | None) -> tuple[str, ...]:
    """Return a warning for each such launcher in the commands and the local scripts of a task.

    A command that repeats the entrypoint of a well-known image also gets one.
    `base` is the directory that `run.workdir` is relative to.
    """
    workdir = spec.run.workdir
    # The console submits from the federation's host, and names neither.
    directory = (base or Path()) / workdir if base or workdir else None
    warnings = []
    for each in variant_specs(spec):
        run, nodes = each.run, max_nodes(each)
        known = next((words for name, words in _ENTRYPOINTS.items() if name in run.image), ())
        if not run.shell and (text := entrypoint_warning(run.entrypoint or known, run.command)):
            warnings.append(text)
        if nodes < 2 or launch_options(run, nodes) is not None:
            continue
        script = " ".join(run.command) if run.shell else shlex.join([*run.entrypoint, *run.command])
        commands = list(_commands(script, directory, _MAX_DEPTH))
        names = [PurePosixPath(words[0]).name for words in commands]
        has_launcher = any(name in _LAUNCHERS for name in names) or "WORLD_SIZE" in run.env
        for name, (path, *arguments) in zip(names, commands, strict=True):
            remedy = _remedy(name, arguments)
            if not has_launcher and _needs_launcher(path, script, directory):
                remedy = "Start it with `torchrun` instead of `python`, or each node trains alone"
            if remedy:
                warnings.append(
                    f"run.command: `{_LAUNCHERS.get(name, name)}` will not span the "
                    f"{nodes} nodes of the gang. {remedy} (docs/tasks/gangs.md)."
                )
    return tuple(dict.fromkeys(warnings))


def _needs_launcher(program: str, command: str, directory: Path | None) -> bool:
    """Return whether a local Python file or module expects the variables that torchrun sets."""
    file = program if program.endswith(".py") else f"{program.replace('.', '/')}.py"
    source = _read_script(directory, file)
    return bool(_NEEDS_LAUNCHER.search(source)) and not _KNOWS_GANG.search(f"{command}\n{source}")


def _remedy(name: str, arguments: Sequence[str]) -> str:
    """Return how to make a command span the gang, or "" if it does or is not a launcher."""
    text = " ".join(arguments).replace("_", "-")

    def has(option: str) -> bool:
        return re.search(rf"(^| )--({option})([ =]|$)", text) is not None

    if has("version|help") or (name == "accelerate" and "launch" not in arguments):
        return ""
    if MPI_LAUNCHER.fullmatch(name):
        return f"Write `intertie-launch {name} ...`"
    launcher = _LAUNCHERS.get(name)
    if launcher == "torchrun" and has("standalone|nnodes[ =]1(:1)?"):
        return "Remove --standalone and --nnodes"
    # A configuration file is the same on all nodes, so it cannot supply the rank.
    if launcher == "accelerate launch" and not (
        has("machine-rank|rdzv-backend[ =]c10d")
        and has("config-file|multi-gpu|use-(fsdp|deepspeed|megatron-lm)")
        and has("config-file|num-machines")
        and not has("num-machines[ =]1")
    ):
        return "Use `torchrun`, or pass --multi_gpu, --num_machines, --machine_rank and the address"
    if launcher == "deepspeed" and not has("no-ssh"):
        return "Use `torchrun`, or pass --hostfile, --no_ssh, --node_rank and the address"
    return ""


def _commands(script: str, directory: Path | None, depth: int) -> Iterator[list[str]]:
    """Yield the program and arguments of each command, also those of scripts that it runs."""
    for words in _split(script):
        while words and (not words[0] or _PREFIX.fullmatch(words[0])):
            del words[0]
        if not words:
            continue
        name = PurePosixPath(words[0]).name
        yield words
        if depth and (name in _SHELLS or name.endswith(".sh")):
            for word in words:
                inner = word if re.search(r"\s", word) else _read_script(directory, word)
                yield from _commands(inner, directory, depth - 1)


def _split(script: str) -> list[list[str]]:
    """Split a shell script into the words of its commands, up to the first unbalanced quote."""
    # shlex would drop the end of the line together with a comment.
    text = re.sub(r"(?m)(^|[ \t])#.*", "", script.replace("\\\n", " "))
    lexer = shlex.shlex(text, posix=True, punctuation_chars=_OPERATORS)
    lexer.whitespace = " \t\r()"
    lexer.whitespace_split = True
    lexer.commenters = ""
    commands: list[list[str]] = [[]]
    with suppress(ValueError):
        for word in lexer:
            if word and not word.strip(_OPERATORS):
                commands.append([])
            else:
                commands[-1].append(word)
    return commands


def _read_script(directory: Path | None, name: str) -> str:
    """Return the text of a small file below `directory`, or "" if there is none."""
    if directory is None:
        return ""
    with suppress(OSError, ValueError, RuntimeError):
        path = (directory / name).resolve()
        is_local = path.is_relative_to(directory.resolve()) and path.is_file()
        if is_local and path.stat().st_size <= _MAX_SCRIPT_BYTES:
            return path.read_text(encoding="utf-8")
    return ""
