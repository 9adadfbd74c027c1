"""A short TMPDIR for a run: a symbolic link to its scratch directory.

Programs create Unix sockets in TMPDIR, and a socket's path holds at most 107 bytes (unix(7)). The
link is named by the run's random mark, so that no other user can create it first.
A run in a sandbox needs no link, because its paths are short.
"""

import contextlib
import os
from typing import Final

from edge_agent.supervisor.protocol import SHARED_TMP

_PARENTS: Final = ("/run", *reversed(SHARED_TMP))
"""Ordered so that directories the host cleans least come first, since a run may last for weeks."""


def create_link(mark: str, target: str) -> str:
    """Return a short path to `target`, or `target` itself if no shared directory is writable."""
    for path in _paths(mark):
        with contextlib.suppress(OSError):
            os.symlink(target, path)
            return path
    return target


def remove_link(mark: str) -> None:
    """Remove the link of a run, if it has one."""
    for path in _paths(mark):
        with contextlib.suppress(OSError):
            os.unlink(path)


def remove_links_into(directory: str) -> None:
    """Remove the links of all runs below a directory."""
    for parent in filter(os.path.isdir, _PARENTS):
        for name in os.listdir(parent):
            path = f"{parent}/{name}"
            with contextlib.suppress(OSError):
                if name.startswith("intertie-") and os.readlink(path).startswith(f"{directory}/"):
                    os.unlink(path)


def _paths(mark: str) -> list[str]:
    return [f"{parent}/intertie-{mark}" for parent in _PARENTS]
