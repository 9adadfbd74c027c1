"""A sweep with good and hostile metrics, and a git repository for a task's code."""

import json
import subprocess
from pathlib import Path

from intertie.formats.specfile import spec_from_dict
from intertie.model.spec import TaskSpec

HOSTILE_NAME = "=<img src=x onerror=alert(1)>"
_HOSTILE = json.dumps({"loss": float("nan"), HOSTILE_NAME: 1, "\x1b[2J": 2, "state": 3})
_SCRIPT = f"""if [ "$LR" = hostile ]; then printf %s '{_HOSTILE}'
else printf '{{"loss": %s}}' "$LR"; fi > metrics.json"""


def sweep_spec() -> TaskSpec:
    """Return an array whose first two members report their `LR` as their loss."""
    return spec_from_dict(
        {
            "name": "compare",
            "matrix": {"LR": ["-2.5", "10", "hostile", "broken"]},
            "run": {"command": ["sh", "-c", _SCRIPT]},
            "resources": {"cpu": "0.1", "memory": "64MiB"},
        }
    )


def commit_all(directory: Path) -> str:
    """Commit the files of a directory to a new repository, and return the commit."""
    git = ("git", "-C", str(directory), "-c", "user.name=Ann", "-c", "user.email=ann@example.org")
    for arguments in ("init -q", "add .", "commit -q --no-gpg-sign -m first"):
        subprocess.run([*git, *arguments.split()], check=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()
