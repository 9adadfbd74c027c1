"""The users of `bench.consortium` run the commands that Intertie prints, exactly as printed."""

import os
import re
import subprocess
import time
from typing import Any

from bench.consortium_sites import Consortium
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host

WAIT_FOR_SITE_S = 60
"""Users give a site up after this time."""
_REMEDIES = (
    "intertie submit",
    "intertie task fence",
    "intertie task retry",
    "intertie workspace start",
)
_NO_PLACEHOLDER = r"(?!TASK\.yaml|FILE)"
_COMMAND = re.compile(f"(?:^|`)((?:{'|'.join(_REMEDIES)}) {_NO_PLACEHOLDER}[^`]+)")


def follow_advice(sites: Consortium, user: Host, task: dict[str, Any]) -> None:
    """Run the command that `task show` gives for a hold, or for a wait for the lost site."""
    if held := task.get("held"):
        if not _run_printed(sites, user, held["remedy"]):
            sites.count("wrong_results", f"{task['name']} is held without a command: {held}")
    elif wait := task.get("wait"):
        give_up_lost_site(sites, user, f"{wait.get('detail', '')}: {wait.get('next', '')}")


def give_up_lost_site(sites: Consortium, user: Host, message: str, task_file: str = "") -> None:
    """Run the first command in a message about the lost site, if the user has waited enough.

    `task_file` replaces the placeholder in a command that submits the task again.
    """
    if task_file:
        message = message.replace("TASK.yaml", task_file)
    if sites.names_lost_site(message) and time.perf_counter() > sites.lost_at_s + WAIT_FOR_SITE_S:
        _run_printed(sites, user, message)


def _run_printed(sites: Consortium, user: Host, message: str) -> bool:
    """Return whether the message has a command."""
    if not (found := _COMMAND.search(message)):
        return False
    _run_and_confirm(user, found[1])
    # The time keeps repetitions apart, because equal descriptions count once.
    sites.count("user_commands", f"{time.strftime('%X')} {user.name}: {found[1]}, after: {message}")
    return True


def _run_and_confirm(user: Host, command: str) -> None:
    """Run a command in a terminal, and answer yes if it asks."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"y\n")
        process = user.popen(
            command, stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        printed, _ = process.communicate(timeout=COMMAND_TIMEOUT_S)
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert process.returncode == 0, f"{user.name}: {command} has failed:\n{printed}"
