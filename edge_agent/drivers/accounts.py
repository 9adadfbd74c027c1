"""Give a run's user ID a name, a group and a home directory, without editing the host's /etc.

whoami, ssh, git, Java and Node.js look their user up with getpwuid(3) and fail if there is none.
"""

import json
import os
import pwd
from dataclasses import dataclass
from pathlib import Path

from edge_agent.staging.directories import RunDirectories
from intertie.telemetry.logs import logger

USERDB = Path("/run/userdb")
"""Drop-in records that nss-systemd(8) reads, also where systemd is not running."""

_log = logger(__name__)


@dataclass(frozen=True, slots=True)
class Account:
    """A run's user name, and the directory with the `passwd` and `group` to mount, if any."""

    name: str
    etc_dir: str | None = None


def create_account(uid: int | None, directories: RunDirectories, *, can_mount: bool) -> Account:
    """Create the account that the run's programs find when they look up their user ID.

    Args:
        uid: The run's user and group ID, or None if it runs as the agent's user.
        directories: The run's directories. The work directory becomes the home directory.
        can_mount: Whether the run gets its own mount namespace.

    Raises:
        OSError: The run's directory cannot be written.
    """
    if uid is None:
        return Account(_host_name(os.geteuid()) or f"intertie-{os.geteuid()}")
    name = f"intertie-{uid}"
    if not can_mount:
        return Account(_register(name, uid, directories.work))
    entries = {
        "passwd": f"{name}:x:{uid}:{uid}:Intertie task:{directories.work}:/bin/sh\n",
        "group": f"{name}:x:{uid}:\n",
    }
    for file, entry in entries.items():
        _write(Path(directories.root, file), os.fsencode(entry) + Path("/etc", file).read_bytes())
    return Account(name, directories.root)


def _register(name: str, uid: int, home: str) -> str:
    """Publish a locked account on the host, and return the name that the user ID now has."""
    user = {"userName": name, "uid": uid, "gid": uid, "homeDirectory": home, "locked": True}
    records = {"user": user, "group": {"groupName": name, "gid": uid}}
    cause = "nss-systemd is not enabled"
    try:
        USERDB.mkdir(exist_ok=True)
        USERDB.chmod(0o755)
        for kind, record in records.items():
            for key in (name, uid):
                _write(USERDB / f"{key}.{kind}", json.dumps(record).encode())
    except OSError as error:
        cause = str(error)
    host_name = _host_name(uid)
    if host_name is None:
        remedy = "Let the agent mount, install libnss-systemd, or create accounts for its user IDs."
        _log.warning("a task's user ID has no name", uid=uid, why=cause, remedy=remedy)
    return host_name or name


def _host_name(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return None


def _write(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    path.chmod(0o644)
