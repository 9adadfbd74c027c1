"""Volumes that a region declares for all its nodes (docs/operate/unix-accounts.md).

A task at home that names such a volume runs as the Unix account of its user, if the region maps
that user to one. A node offers these volumes only if its own configuration agrees.
"""

import posixpath
import re

from intertie.base.values import Value
from intertie.model.texts import text_error

ACCOUNT_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@\\-]{0,127}")
"""Also admits the names of directory services, such as `ann@example.org`."""
ACCOUNTS_SOFTWARE = "unix-accounts"
"""The software that a node lists if it has `account_directories`."""
NODE_OPTION = "--allow-accounts"
TRUST_NOTICE = (
    "the region's head, the federation's administrator and the project's managers can act as "
    "these Unix accounts"
)
_TEMPORARY = ("/tmp", "/var/tmp")  # noqa: S108 - mount points
_RESERVED = (
    *("/bin", "/boot", "/dev", "/etc", "/intertie", "/lib", "/lib32", "/lib64", "/proc", "/root"),
    *("/run", "/sbin", "/sys", "/usr", "/var/run"),
)
"""The sandbox has its own files there, or the host has the sockets of its users' processes."""


class RegionVolume(Value, frozen=True, kw_only=True):
    """A directory with the same path on all nodes and in their sandboxes. `*` is all projects."""

    name: str
    path: str
    projects: tuple[str, ...] = ()
    writable: bool = False


def volume_path_error(text: str) -> str:
    """Return why a directory cannot be mounted at its own path, or "". Does not access it."""
    is_plain = text.startswith("/") and not text.startswith("//") and not text_error(text)
    if not is_plain or text != posixpath.normpath(text):
        return f"{text[:80]!r} is not an absolute path without `..` or a final /, such as /home"
    covered = [each for each in (*_RESERVED, *_TEMPORARY) if _is_within(each, text)]
    covered += [each for each in _RESERVED if _is_within(text, each)]
    return f"a volume at {text} would overlap with the system's {covered[0]}" if covered else ""


def _is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")
