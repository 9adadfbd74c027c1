"""A FUSE mount whose server never responds, like a file server that is down."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from edge_agent.supervisor.container import fuse


@contextmanager
def silent_mount(path: Path) -> Iterator[None]:
    """Cover a directory for the duration of the context, or skip the test."""
    try:
        device = fuse.mount(str(path))
    except OSError as exc:
        pytest.skip(f"cannot mount FUSE: {exc}")
    try:
        yield
    finally:
        os.close(device)
        subprocess.run(["umount", "--lazy", "--no-canonicalize", path], check=True)
