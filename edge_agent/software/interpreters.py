"""Identify the Python that uv has downloaded. A project can choose or forge it (ADR 37)."""

import hashlib
from pathlib import Path

from intertie.errors import invalid


def content_digest(root: Path) -> str:
    """Return a digest of the names, links and file contents below a directory. Blocks.

    No process may be writing to it.

    Raises:
        CallerError: A file cannot be read.
    """
    digest = hashlib.sha256()
    pending = [root]
    try:
        while pending:
            path = pending.pop()
            content = ""
            if path.is_symlink():
                content = str(path.readlink())
            elif path.is_dir():
                pending += sorted(path.iterdir())
            elif path.is_file():
                with path.open("rb") as file:
                    content = hashlib.file_digest(file, "sha256").hexdigest()
            digest.update(ascii((path.relative_to(root), path.lstat().st_mode, content)).encode())
    except OSError as exc:
        raise invalid("run.python", f"the interpreter cannot be read: {exc.strerror}") from None
    return digest.hexdigest()
