"""Run a vendor's command-line tool, and read numbers from its output."""

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from edge_agent.devices.plugin import NotInstalledError, PluginError

_DIRECTORIES = ("/usr/local/bin", "/usr/local/sbin", "/usr/local/neuware/bin")


def run_tool(name: str, *arguments: str, optional: bool = False) -> str:
    """Return a tool's output. A failure raises PluginError, or returns "" if `optional` is set."""
    path = shutil.which(name, path=os.pathsep.join((*os.get_exec_path(), *_DIRECTORIES)))
    if path is None:
        raise NotInstalledError(f"{name} is not installed")
    done = subprocess.run(
        [path, *arguments], stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if done.returncode and not optional:
        text = (done.stderr or done.stdout).decode(errors="replace").strip()[-200:]
        detail = f": {text}" if text else ""
        raise PluginError(f"{name} failed with exit status {done.returncode}{detail}")
    return "" if done.returncode else done.stdout.decode(errors="replace")


def script_variables(script: Path) -> dict[str, str]:
    """Return what a toolkit's script exports. It runs as its owner, who must not gain root."""
    status = script.stat()
    owner: dict[str, Any] = {"user": status.st_uid, "group": status.st_gid, "extra_groups": ()}
    command = [
        "bash",
        "-c",
        'source "$1" >&2; env -0 -u PWD -u OLDPWD -u SHLVL -u _',
        "-",
        str(script),
    ]
    done = subprocess.run(
        command,
        env={"PATH": os.defpath},
        cwd="/",
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
        **(owner if os.geteuid() == 0 else {}),
    )
    return dict(
        each.split("=", 1) for each in done.stdout.decode(errors="replace").split("\0")[:-1]
    )


def number(pattern: str, text: str, factor: int = 1) -> Any:  # noqa: ANN401 - fits any reading
    """Return the first group of a pattern times `factor`, or None if it is not a number."""
    match = re.search(pattern, text)
    return float(match[1]) * factor if match and re.fullmatch(r"\d+(\.\d+)?", match[1]) else None


def unknown_format(name: str, output: str) -> PluginError:
    """Return the error for output that the plug-in does not understand."""
    start = " ".join(re.sub(r"[-=+|]{2,}|\|", " ", output).split())[:120]
    return PluginError(f"this version of {name} is not supported: its output starts {start!r}")
