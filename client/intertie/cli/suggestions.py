"""Suggest the command or option that a user meant, also from Slurm, SkyPilot or kubectl."""

from collections.abc import Collection, Sequence
from difflib import get_close_matches

_WORDS_BY_COMMAND = {
    "submit": "run launch sbatch srun apply create submit",
    "task list": "list ls ps jobs job queue squeue tasks get",
    "task show": "show describe inspect info status",
    "task logs": "logs log tail attach",
    "task cancel": "cancel stop kill scancel",
    "task delete": "delete rm",
    "task retry": "retry restart rerun resume",
    "task outputs": "outputs download results",
    "task ssh": "ssh shell",
    "region list": "gpus show-gpus nodes sinfo",
    "service deploy": "deploy serve",
    "workspace create": "notebook jupyter",
    "bill usage": "cost usage sacct",
    "auth whoami": "whoami",
    "auth logout": "logout",
    "auth context": "context config",
    "--help": "help",
    **{f"task {name}": name for name in ("cp", "exec", "explain", "top", "wait", "watch")},
}
_SYNONYMS = (
    ("list", "ls", "ps"),
    ("show", "list", "get", "describe", "status"),
    ("delete", "remove", "revoke", "rm", "stop", "down"),
    ("create", "set", "deploy", "add", "new", "up", "update"),
    ("open", "ssh", "connect", "shell"),
)
_OPTIONS_BY_FIELD = {
    "run.timeout=8h": "--time --time-limit",
    "resources.accelerators=1": "--gpus --gres",
    "'placement.only=[REGION]'": "--region --partition",
    "checkpoint.max_requeues=10": "--requeue",
    "'placement.only_nodes=[NODE]'": "--nodelist --node",
    "'placement.never_nodes=[NODE]'": "--exclude",
    "array=10": "--array",
    "priority=CLASS": "--priority",
    "run.env.NAME=VALUE": "--env",
    "run.python=requirements.txt": "--requirements --python --pip",
    "tolerance.interruptible=true": "--use-spot --interruptible",
}


def suggest_option(word: str, flags: Collection[str]) -> str:
    """Return what to write instead of a word that is not among a command's `flags`, or ""."""
    if word in ("--context", "--traceback", "--retry-timeout"):
        return f"Write it before the command: intertie {word} ..."
    for field, options in _OPTIONS_BY_FIELD.items():
        if "--set" in flags and word in options.split():
            return f"Use --set {field}"
    return ""


def suggest_command(group: str, word: str, names: Sequence[str]) -> str:
    """Return the command line that an unknown word may stand for, or "".

    Args:
        group: The words between `intertie` and `word`.
        word: The unknown command.
        names: The commands of the group.
    """
    if group in ("", "task"):
        for command, words in _WORDS_BY_COMMAND.items():
            if word in words.split():
                return f"intertie {command}"
    similar = [name for words in _SYNONYMS if word in words for name in words if name in names]
    similar += get_close_matches(word, names)
    return " ".join(filter(None, ("intertie", group, similar[0]))) if similar else ""
