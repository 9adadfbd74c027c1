"""Turn the output of a build into progress and warnings. No I/O.

The task's code can print anything here, so all that is kept has a limit and is only shown.
"""

import re
from collections.abc import Collection, Iterable

from edge_agent.supervisor.masking import mask_text

_MAX_ACTIVE = 64
_MAX_WARNINGS_CHARS = 8_000
_ACTIVITY = re.compile(
    r" {0,12}(Downloading|Downloaded|Building|Built|Prepared|Installed) ([\w.-]{1,80})(?=$|[ =])"
    r"( \([\d.]{1,8}\w{1,3}\))?"
)
_WARNING = re.compile(r"^warning: (.*(?:\n +(?:cause|hint|Caused by): .*)*)", re.MULTILINE)
_REMEDIES = {
    "unable to detect version": (
        ".git is not uploaded by default. Set SETUPTOOLS_SCM_PRETEND_VERSION in run.env."
    ),
    "ModuleNotFoundError": (
        "If a package needs another one to build, as flash-attn needs torch, move it from "
        "run.python to run.build, or to run.setup if the task has no image: `pip install "
        "--no-build-isolation PACKAGE`. Keep what it needs in run.python, with setuptools."
    ),
}


class BuildProgress:
    """Follows what uv is doing. `secrets` are the values that no text may contain."""

    def __init__(self, secrets: Collection[str]) -> None:
        self._secrets = secrets
        self._phase = "resolving packages"
        self._active: dict[str, str] = {}

    def begin(self, phase: str) -> None:
        """Name a step that reports no progress of its own."""
        self._phase = phase

    def on_line(self, line: str) -> None:
        """Take a line of uv's output."""
        if not (match := _ACTIVITY.match(line)):
            return
        verb, package, size = match.groups("")
        if verb in ("Prepared", "Installed"):
            self._active.clear()
            self._phase = "installing and compiling packages"
        elif verb in ("Downloaded", "Built"):
            self._active.pop(package, None)
            self._phase = f"{verb.lower()} {package}"
        elif len(self._active) < _MAX_ACTIVE:
            self._active[package] = f"{verb.lower()} {package}{size}"

    def text(self) -> str:
        """Describe the oldest activity, as in `downloading torch (176.2MiB) and 2 more`."""
        text = next(iter(self._active.values()), self._phase)
        if len(self._active) > 1:
            text += f" and {len(self._active) - 1} more"
        return mask_text(text, self._secrets)


def remedies_for(output: str) -> list[str]:
    """Return what to change in the task file after a failed build. uv's hints name its options."""
    return [remedy for symptom, remedy in _REMEDIES.items() if symptom in output]


def warnings_in(output: str, secrets: Collection[str]) -> tuple[str, ...]:
    """Return uv's warnings, each once, without the values of secrets."""
    kept: list[str] = []
    left = _MAX_WARNINGS_CHARS
    for warning in dict.fromkeys(_WARNING.findall(mask_text(output, secrets))):
        if warning.endswith("does not contain any dependencies"):
            continue  # About a file that the planner has made.
        left -= len(warning) + 1
        if left < 0:
            return (*kept, "further warnings are omitted")
        kept.append(warning)
    return tuple(kept)


def format_warnings(warnings: Iterable[str]) -> str:
    """Return lines for the task's log, which are also valid as the value of a variable."""
    text = "".join(f"run.python: warning: {each}\n" for each in dict.fromkeys(warnings))
    if len(text) > 2 * _MAX_WARNINGS_CHARS:
        text = f"{text[: 2 * _MAX_WARNINGS_CHARS]} [...]\n"
    return text.replace("\0", "")
