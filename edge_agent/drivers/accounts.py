"""Give the user ID of a run without a sandbox a name, without editing the host's /etc.

whoami, ssh, git, Java and Node.js look their user up with getpwuid(3) and fail if there is none.
"""

import json
import os
import pwd
from contextlib import suppress
from pathlib import Path

from intertie.base.logs import logger

USERDB = Path("/run/userdb")
"""Drop-in records that nss-systemd(8) reads, also where systemd is not running."""

_log = logger(__name__)


def user_name(uid: int | None) -> str:
    """Return the name of a run's user. `uid` is None if the run has the agent's user."""
    if uid is None:
        return _host_name(os.geteuid()) or f"intertie-{os.geteuid()}"
    return f"intertie-{uid}"


def register_account(uid: int | None, home: str) -> str:
    """Publish a locked account on the host, and return the name that the user ID now has."""
    name = user_name(uid)
    if uid is None:
        return name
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
        remedy = "Enable the sandbox, install libnss-systemd, or create accounts for its user IDs."
        _log.warning("a task's user ID has no name", uid=uid, why=cause, remedy=remedy)
    return host_name or name


def remove_accounts(state: Path) -> None:
    """Delete the accounts whose last run was below an agent's state directory."""
    for path in USERDB.glob("intertie-*.user"):
        with suppress(FileNotFoundError, ValueError):  # Another agent is changing its own.
            user = json.loads(path.read_bytes())
            if Path(user["homeDirectory"]).is_relative_to(state):
                for key in (user["uid"], user["userName"]):
                    for kind in ("group", "user"):
                        (USERDB / f"{key}.{kind}").unlink(missing_ok=True)


def _host_name(uid: int) -> str | None:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return None


def _write(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    path.chmod(0o644)
