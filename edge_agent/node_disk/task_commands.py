"""Install the commands that every task finds at the end of its PATH."""

from importlib.resources import files
from pathlib import Path

from intertie.model.run_identity import NOT_ALLOWED, NOT_ALLOWED_REMEDY, SOCKET_VARIABLE

_SCRIPTS = {
    # Debian and Ubuntu have `python3` but no `python`, which most task files name.
    "python": 'exec python3 "$@"',
    "intertie": (
        f'[ -z "${SOCKET_VARIABLE}" ] || exec "${{{SOCKET_VARIABLE}%/*}}/client/intertie" "$@"\n'
        f"printf 'error: %s\\n%s\\n' '{NOT_ALLOWED}' '{NOT_ALLOWED_REMEDY}' >&2; exit 2"
    ),
    "intertie-launch": (
        "command -v python3 >/dev/null || {\n"
        '  echo "intertie-launch needs python3. Add it to the image." >&2; exit 127\n'
        "}\n"
        'exec python3 -I -S "${0%/*}/launch.d/launch.py" launch "$@"'
    ),
    "launch.d/ssh": 'exec python3 -I -S "${0%/*}/launch.py" ssh "$@"',
}


def install_task_commands(directory: Path) -> None:
    """Write the commands. Each is replaced atomically, because tasks outlive their agent."""
    texts = {name: f"#!/bin/sh\n{script}\n" for name, script in _SCRIPTS.items()}
    texts["launch.d/launch.py"] = (files("edge_agent.node_disk") / "launch.py").read_text("utf-8")
    (directory / "launch.d").mkdir(exist_ok=True)
    (directory / "launch.d").chmod(0o755)
    for name, text in texts.items():
        unfinished = directory / ".new"
        unfinished.write_text(text, encoding="utf-8")
        unfinished.chmod(0o755)
        unfinished.replace(directory / name)
