"""Recognize the files in which git and package managers have stored a credential."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress

from intertie.model.spec import FileRef
from intertie.tree.reader import TreeReader

_TOOL_FILE = re.compile(
    r"\.git/(.*/)?(config|config\.worktree|FETCH_HEAD|logs/.*)$"
    r"|(^|/)(\.gitconfig|\.gitmodules|\.lfsconfig|\.?hgrc|\.dvc/config(\.local)?|pip\.conf|uv\.toml"
    r"|\.condarc|\.npmrc|\.yarnrc(\.yml)?|\.cargo/credentials(\.toml)?|direct_url\.json"
    r"|\.git-credentials|\.netrc|\.pypirc)$"
)
_CREDENTIAL = re.compile(
    rb"https?://[^/@\s$]{1,4096}@"
    rb"|(authorization:|(token|password|_auth|_key) ?[=:]|\spassword ) ?[\"']?[^\s$\"'=]",
    re.IGNORECASE,
)
"""The form is matched, not a secret's value, because tools also store it encoded.

`$` begins a reference to a variable, which is harmless.
"""
_MAX_BYTES = 256 << 10


def tool_credentials_among(tree: TreeReader, entries: Iterable[FileRef]) -> list[FileRef]:
    """Return such files of an ended run. Blocks, and raises as `TreeReader.read_ranges`."""
    found = []
    for entry in entries:
        if entry.is_file and entry.size and _TOOL_FILE.search(entry.path):
            head = b"".join(tree.read_ranges([(entry, 0, _MAX_BYTES)]))
            if _CREDENTIAL.search(head):
                found.append(entry)
    return found


def has_tool_credential(entry: FileRef, parent: int, name: str) -> bool:
    """Return whether `name` in the open directory `parent` is such a file. Raises OSError."""
    if not (entry.is_file and _TOOL_FILE.search(entry.path)):
        return False
    with suppress(FileNotFoundError):
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
        try:
            return _CREDENTIAL.search(os.pread(fd, _MAX_BYTES, 0)) is not None
        finally:
            os.close(fd)
    return False
