"""The versions that a task's changeable names have resolved to (ADR 17).

A pin is a text with which a node gets the same input or the same packages as an earlier node.
Only nodes interpret it. Regions and the federation store it, and pass it on.
"""

import re

from intertie.errors import IntertieError, Reason, error
from intertie.model.inputs import HTTPS, HUB_SCHEMES, REMOTE
from intertie.model.spec import PythonSpec

PYTHON_FIELD = "run.python"
BUILD_FIELD = "run.build"
MAX_PIN_CHARS = 64 << 10
"""About 2,500 packages."""
MAX_ENCODED_PINS_CHARS = 256 << 10
"""For all pins of one run, as its region reports them."""
_COMMIT = re.compile(r"@[0-9a-f]{40}(/|$)")


def can_change(uri: str) -> bool:
    """Return whether a URI names a remote input, but none of its versions."""
    if uri.startswith(HTTPS):
        return "#sha256=" not in uri
    if uri.startswith(HUB_SCHEMES):
        return not _COMMIT.search(uri)
    return uri.startswith(REMOTE)


def is_locked(python: PythonSpec) -> bool:
    """Return whether an environment has only the packages of a lock file, or none."""
    return not python.requirements and (not python.file or python.file.endswith("uv.lock"))


def restart_remedy(task: str) -> str:
    """Return how to let a task resolve its names again. `task` is its full name."""
    command = f"intertie task retry {task.rpartition('/')[2]} --from-start"
    return f"To start again with the present version, run: {command}"


def changed_input_error(task: str, field: str) -> IntertieError:
    """Return the error for an input whose pinned version no source has."""
    return error(
        Reason.NOT_FOUND,
        f"{field}: it has changed since this task first read it, and its source no longer has "
        "that version.",
        remedy=f"Restore it. {restart_remedy(task)}",
    )
