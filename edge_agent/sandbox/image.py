"""Read the files of an unpacked image. The image is untrusted, so no link may lead out of it."""

import errno
import os
from dataclasses import dataclass
from pathlib import Path

from edge_agent.sandbox.host import read_text
from intertie.errors import invalid

_MAX_STEPS = 1000


@dataclass(frozen=True, slots=True)
class User:
    """The user inside a sandbox. `home` is empty if the user has no directory of its own."""

    name: str
    uid: int
    gid: int
    home: str = ""


def resolve(rootfs: str, path: str) -> Path:
    """Return where a path of the image is on the host, following links as the container would.

    Raises:
        CallerError: The path cannot be resolved.
    """
    pending, resolved = path.split("/")[::-1], Path("/")
    for _ in range(_MAX_STEPS):
        if not pending:
            return Path(rootfs + str(resolved))
        step = Path(os.path.normpath(resolved / pending.pop()))
        try:
            target = str(Path(rootfs + str(step)).readlink())
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
                raise invalid(
                    "run.image", f"cannot read {path[:200]!r}: {error.strerror}"
                ) from None
            resolved = step
            continue
        pending += target.split("/")[::-1]
        resolved = Path("/") if target.startswith("/") else resolved
    raise invalid("run.image", f"{path[:200]!r} has too many symbolic links")


def read_file(rootfs: str, path: str) -> str:
    """Return the text of a regular file of the image, or "" if there is none."""
    file = resolve(rootfs, path)
    return read_text(file) if file.is_file() else ""


def find_user(rootfs: str, text: str) -> User:
    """Resolve an image's `User`, which is `USER[:GROUP]` by name or number, or empty for root.

    Raises:
        ValueError: The image has no such user or group.
    """
    name, _, group = (text or "0").partition(":")
    entry = _find_entry(rootfs, "/etc/passwd", name or "0")
    uid = int(entry[2])
    gid = int(_find_entry(rootfs, "/etc/group", group)[2] if group else entry[3] or 0)
    if not (0 <= uid < 2**32 - 1 and 0 <= gid < 2**32 - 1):
        raise ValueError(f"the image's user {text!r} is out of range")
    home = entry[5] if entry[5] and resolve(rootfs, entry[5]).is_dir() else ""
    return User(entry[0] or (f"intertie-{uid}" if uid else "root"), uid, gid, home)


def _find_entry(rootfs: str, path: str, key: str) -> list[str]:
    for line in read_file(rootfs, path).splitlines():
        fields = (line + ":" * 6).split(":")
        if key == fields[2 if key.isdigit() else 0]:
            return fields
    if key.isdigit() or key == "root":
        return ["", "", key.replace("root", "0"), "", "", ""]
    raise ValueError(f"the image runs as {key!r}, which is not in its {path}")
