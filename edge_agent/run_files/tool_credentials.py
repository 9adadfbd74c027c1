"""Recognize the files in which git and package managers have stored a credential."""

import os
import re
from contextlib import suppress

from edge_agent.run_files.disk import DiskEntry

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


def has_tool_credential(found: DiskEntry) -> bool:
    """Return whether an entry is such a file. Blocks, and raises OSError."""
    if not (found.entry.is_file and _TOOL_FILE.search(found.entry.path)):
        return False
    with suppress(FileNotFoundError):
        fd = os.open(found.name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=found.parent)
        try:
            return _CREDENTIAL.search(os.pread(fd, _MAX_BYTES, 0)) is not None
        finally:
            os.close(fd)
    return False
