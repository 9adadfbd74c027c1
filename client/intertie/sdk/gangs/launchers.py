"""Refuse a gang whose command would run a separate job on each node.

Such a task succeeds, so nothing else reveals the mistake. It has one of two causes:

- A launcher has options that keep it on one node.
- A program starts without a launcher, and nothing shows that it asks for its rank.

Both are guesses, which `gang.independent` overrules. The client checks, because the federation
sees neither the task's scripts nor the command of a restricted task. See docs/tasks/gangs.md.
"""

import re
import shlex
import sys
from collections.abc import Iterator, Sequence

from intertie.errors import invalid
from intertie.model.launchers import MPI_LAUNCHER, launch_options
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.variants import variant_specs
from intertie.sdk.gangs.commands import ReadFile, ScriptCommand, ScriptReader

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
_OTHER_LAUNCHERS = frozenset({"intertie-launch", "ray", "tune"})
"""Their options are not checked. `tune` is torchtune's wrapper of torchrun."""
_TRAINERS = frozenset({"trl", "axolotl", "llamafactory-cli", "swift", "litgpt", "yolo"})
_INTERPRETERS = frozenset({"Rscript", "julia"})
_TOOL_MODULES = frozenset({"pip", "ensurepip", *sys.stdlib_module_names})
_MODULE = re.compile(r"[A-Za-z_][\w.]*")
_NEEDS_LAUNCHER = re.compile(
    r"""["'](WORLD_SIZE|RANK|LOCAL_RANK)["']|init_process_group|(Accelerator|TrainingArguments)\b"""
    r"|\b(from|import) (trl|mpi4py)\b"
)
_KNOWS_GANG = re.compile(
    r"NODE_RANK|INTERTIE_(NODES|NODE_ADDRESSES|HOSTFILE)|num[_-]nodes|\bWORLD_SIZE="
    r"""|["'](torchrun|intertie-launch)["' ]|elastic_launch"""
)
"""A program that finds the other nodes by itself, as Lightning does, or that starts a launcher."""
_KNOWS_RANK_0 = re.compile(r"MASTER_ADDR")
"""Enough for a program with its own protocol. One that needs a launcher also reads this."""


def check_launchers(spec: TaskSpec, read_file: ReadFile | None) -> None:
    """Raise INVALID_FIELD if the command of a gang would not span its nodes.

    Args:
        spec: The task.
        read_file: Reads its files, or None if they were uploaded earlier. A program then gets the
            benefit of the doubt, because the submission that uploaded it has read it.
    """
    for index, each in enumerate(variant_specs(spec)):
        gang = each.gang
        if gang is None or gang.nodes < 2 or gang.independent:
            continue
        if launch_options(each.run, gang.nodes) is not None:
            continue
        has_own_gang = spec.run.variants and spec.run.variants[index].gang
        section = f"run.variants[{index}].gang" if has_own_gang else "gang"
        for program, remedy in _separate_jobs(each.run, read_file):
            raise invalid(
                "run.command",
                f"`{program[:80]}` would run a separate job on each of the {gang.nodes} nodes",
                remedy=f"{remedy}. If the ranks are independent, or find each other by themselves, "
                f"set {section}.independent: true (docs/tasks/gangs.md).",
            )


def _separate_jobs(run: RunSpec, read_file: ReadFile | None) -> Iterator[tuple[str, str]]:
    """Yield each program that would stay on its node, with the remedy."""
    reader = ScriptReader(read_file or (lambda _: None), run.cwd)
    script = " ".join(run.command) if run.shell else shlex.join([*run.entrypoint, *run.command])
    commands = list(reader.commands(script))
    for command in commands:
        if remedy := _remedy(command.name, command.arguments):
            yield _LAUNCHERS.get(command.name, command.name), remedy
    programs = [command for command in commands if _is_program(command, reader)]
    if read_file is None or not programs or any(map(_is_launcher, commands)):
        return
    texts = [script, run.setup, *(f"{name}={value}" for name, value in run.env.items())]
    texts += [" ".join((*each.prefix, each.program, *each.arguments)) for each in commands]
    texts += [source for program in programs for source in reader.sources(program)]
    text = "\n".join(texts)
    if _KNOWS_GANG.search(text):
        return
    if _NEEDS_LAUNCHER.search(text) or not _KNOWS_RANK_0.search(text):
        remedy = "Start it with a launcher, such as `torchrun` in place of `python`, or `mpiexec`"
        yield programs[-1].program, remedy


def _is_launcher(command: ScriptCommand) -> bool:
    if command.name == "accelerate" and "launch" not in command.arguments:
        return False
    is_known = command.name in _LAUNCHERS or command.name in _OTHER_LAUNCHERS
    return is_known and not {"--version", "--help"} & set(command.arguments)


def _is_program(command: ScriptCommand, reader: ScriptReader) -> bool:
    """Return whether a command does the task's work. Tools such as `nvidia-smi` do not."""
    program = command.program
    if "$" in command.name:
        return False
    if command.name in _TRAINERS or command.name in _INTERPRETERS:
        return True
    if not command.is_python:
        return "/" in program and reader.text(program) is not None and not reader.is_shell(command)
    if "-c" in command.prefix:
        return bool(_NEEDS_LAUNCHER.search(program))
    if program.endswith(".py"):
        return True
    return bool(_MODULE.fullmatch(program)) and program.partition(".")[0] not in _TOOL_MODULES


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
