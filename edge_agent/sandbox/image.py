"""Read the files of an unpacked image. The image is untrusted, so no link may lead out of it."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from edge_agent.sandbox.host import read_text
from edge_agent.supervisor.container.layers import Layers, follow, names_in
from intertie.base.programs import SYSTEM_PATH
from intertie.errors import invalid

_MAX_GROUPS = 1024
_MAX_ID = 2**32 - 2


class ImageError(ValueError):
    """The configuration of an image is unusable. The message is for the user."""


@dataclass(frozen=True, slots=True)
class SandboxUser:
    """The user inside a sandbox. `home` is empty if the user has no directory of its own."""

    name: str
    uid: int
    gid: int
    home: str = ""
    groups: tuple[int, ...] = ()
    """The groups that list the user as a member."""


def locate(rootfs: Layers, path: str) -> tuple[list[str], Layers]:
    """Return the components of the real path in the image, and its paths on the host.

    Raises:
        CallerError: The path cannot be resolved.
    """
    try:
        return follow(rootfs, path)
    except OSError as error:
        raise invalid("run.image", f"cannot read {path[:200]!r}: {error.strerror}") from None


def resolve(rootfs: Layers, path: str) -> Path:
    """Return where a file of the image is on the host, or the null device if it is missing."""
    _, paths = locate(rootfs, path)
    return Path(paths[0] if paths else os.devnull)


def list_directory(rootfs: Layers, path: str) -> Iterator[str]:
    """Yield the names in a directory of the image. Raises OSError for another kind of file."""
    return names_in(locate(rootfs, path)[1])


def read_file(rootfs: Layers, path: str) -> str:
    """Return the text of a regular file of the image, or "" if there is none."""
    file = resolve(rootfs, path)
    return read_text(file) if file.is_file() else ""


def find_shell(rootfs: Layers) -> str:
    """Return the path of bash in the image, or else that of sh."""
    candidates = (f"{directory}/bash" for directory in SYSTEM_PATH.split(":"))
    return next((path for path in candidates if resolve(rootfs, path).is_file()), "/bin/sh")


def find_user(rootfs: Layers, text: str) -> SandboxUser:
    """Resolve an image's `User`, which is `USER[:GROUP]` by name or number, or empty for root.

    Raises:
        ImageError: The image has no such user or group, or its entry is invalid.
    """
    name, _, group = (text or "0").partition(":")
    entry = _find_entry(rootfs, "/etc/passwd", name or "0")
    login, _password, uid_text, gid_text, _comment, home, *_ = entry
    uid = _parse_id(uid_text)
    if group:
        _name, _password, gid_text, *_ = _find_entry(rootfs, "/etc/group", group)
    gid = _parse_id(gid_text if group else gid_text or "0")
    if home and not resolve(rootfs, home).is_dir():
        home = ""
    groups = _groups_of(rootfs, login) if login and not group else ()
    return SandboxUser(login or (f"intertie-{uid}" if uid else "root"), uid, gid, home, groups)


def _groups_of(rootfs: Layers, login: str) -> tuple[int, ...]:
    pattern = r"^[^:\n]*+:[^:\n]*+:([0-9]{1,10}):(.+)$"
    entries = re.findall(pattern, read_file(rootfs, "/etc/group"), re.MULTILINE)
    groups = {int(gid) for gid, members in entries if login in members.split(",")}
    if len(groups) > _MAX_GROUPS:
        raise ImageError(f"the image's user is in more than {_MAX_GROUPS} groups")
    return tuple(sorted(groups))


def _parse_id(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,10}", text) or int(text) > _MAX_ID:
        raise ImageError(f"the image's user has the invalid user or group ID {text[:40]!r}")
    return int(text)


def _find_entry(rootfs: Layers, path: str, key: str) -> list[str]:
    skipped_fields = r"[^:\n]*+:[^:\n]*+:" if key.isdigit() else ""
    pattern = rf"^{skipped_fields}{re.escape(key)}(?::.*)?$"
    if found := re.search(pattern, read_file(rootfs, path), re.MULTILINE):
        if "\0" in found[0]:
            raise ImageError(f"the entry of {key!r} in the image's {path} contains a NUL byte")
        return (found[0].removesuffix("\r") + ":" * 6).split(":", 6)
    if key.isdigit() or key == "root":
        return ["", "", key.replace("root", "0"), "", "", ""]
    raise ImageError(f"the image runs as {key!r}, which is not in its {path}")
