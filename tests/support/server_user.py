"""Watch what root does in a server's directory, and functions for the child that works there."""

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

from intertie.identity.sudo import CHUNK_BYTES, RelativeName

IDLE_LIMIT_S = 4.0
_watches: list[tuple[int, list[str]]] = []


@contextmanager
def forbid_root_in_directories_of(uid: int) -> Iterator[None]:
    """Fail if this process opens, lists or changes anything in a directory of a user."""
    _install_hook()
    found: list[str] = []
    _watches.append((uid, found))
    try:
        yield
    finally:
        _watches.pop()
    assert not found, f"root has worked in a server's directory: {found}"


@cache
def _install_hook() -> None:
    sys.addaudithook(_audit)  # A hook cannot be removed (PEP 578).


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if not _watches or not event.startswith(("open", "os.", "shutil.", "sqlite3.connect")):
        return
    uid, found = _watches[-1]
    for argument in arguments[:2]:
        if isinstance(argument, str | Path):
            path = Path(str(argument).removeprefix("file:"))
            with suppress(OSError):
                if path.is_absolute() and any(each.stat().st_uid == uid for each in path.parents):
                    found.append(f"{event} {path}")


def work_for_long() -> list[int]:
    """Write for longer than the limit. Return the real, effective and saved user IDs."""
    with Path(os.devnull).open("wb") as file:
        for _ in range(int(IDLE_LIMIT_S) + 1):
            file.write(bytes(CHUNK_BYTES))
            time.sleep(1)
    return list(os.getresuid())


def stop_itself() -> None:
    os.kill(os.getpid(), signal.SIGSTOP)


def echo_name(name: Any) -> RelativeName:
    result: RelativeName = name
    return result
