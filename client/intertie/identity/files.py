"""Read and write files that only their owner may access.

Operators run commands with sudo on the files of a service that has its own user. What root creates
there belongs to that user, so that the service can still read it. Root can also *provide*
files: it keeps them, and the service's group may read them.
"""

import os
import stat
from pathlib import Path

from intertie.base import lookup
from intertie.base.interfaces import IdSource
from intertie.errors import IntertieError, Reason, error

PRIVATE = 0o600
PROVIDED_FILE = 0o640
PROVIDED_DIRECTORY = 0o2750
"""All that root creates in its own directory with this mode is provided to the same group."""
SECRET_BYTES = 32
MAX_FILE_BYTES = 1024 * 1024
FEDERATION_KEYS = ("witness", "grant", "token", "principal", "secret")
"""The secrets that all replicas share, each in a file NAME.key."""
_MARKERS = ("config.toml", "trust.pem", "root.pem")
"""The directory of a server, an identity or a CA has one of these files."""


def write_private(path: Path, data: bytes, *, replace: bool = True) -> None:
    """Atomically write a file with mode 0600.

    Raises:
        IntertieError: ALREADY_EXISTS if the file exists and `replace` is False.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    temporary.unlink(missing_ok=True)
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE)
    try:
        with os.fdopen(fd, "wb") as file:
            _give_to_service(fd, temporary, replaces=path.name)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        if replace:
            temporary.replace(path)
        else:
            _publish_new(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def make_private_directory(path: Path) -> None:
    """Create a directory with mode 0700, and its parents. An existing one is not changed."""
    missing = [each for each in (path, *path.parents) if not lookup.exists(each)]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for created in reversed(missing):
        fd = os.open(created, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            _give_to_service(fd, created)
        finally:
            os.close(fd)


def open_lock_file(path: Path) -> int:
    """Open or create a file with mode 0600, and return its descriptor.

    Raises:
        OSError: Also for a symbolic link, through which root would write to any file.
    """
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, PRIVATE)
    except FileExistsError:
        return os.open(path, os.O_RDWR | os.O_NOFOLLOW)
    _give_to_service(fd, path)
    return fd


def _give_to_service(fd: int, path: Path, replaces: str = "") -> None:
    """As root, give a new file the owner of its service's directory, or of the file it replaces."""
    if os.geteuid() != 0:
        return
    markers = (parent / name for parent in path.absolute().parents[:2] for name in _MARKERS)
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        # The service's user may have redirected the path while `fd` was opened.
        if not os.path.samestat(os.fstat(fd), os.lstat(path.name, dir_fd=directory)):
            return
        owner = os.fstat(directory)
        if owner.st_mode & stat.S_IWOTH:  # Anyone could have planted a file to receive the secret.
            return
        if _is_provided(owner):
            _provide(fd, owner.st_gid)
            return
        if owner.st_uid == 0 or not any(lookup.exists(marker) for marker in markers):
            owner = os.lstat(replaces or path.name, dir_fd=directory)
    except FileNotFoundError:
        return
    finally:
        os.close(directory)
    if owner.st_uid not in (0, os.fstat(fd).st_uid):
        os.fchown(fd, owner.st_uid, owner.st_gid)
    elif _is_provided(owner):
        _provide(fd, owner.st_gid)


def _is_provided(status: os.stat_result) -> bool:
    mode = PROVIDED_DIRECTORY if stat.S_ISDIR(status.st_mode) else PROVIDED_FILE
    return status.st_uid == 0 and status.st_gid != 0 and stat.S_IMODE(status.st_mode) == mode


def _provide(fd: int, gid: int) -> None:
    os.fchown(fd, 0, gid)
    os.fchmod(fd, PROVIDED_DIRECTORY if stat.S_ISDIR(os.fstat(fd).st_mode) else PROVIDED_FILE)


def make_replacement_directory(path: Path, original: Path) -> None:
    """Create a private directory. If root provides `original` to a group, it provides this too."""
    make_private_directory(path)
    if _is_provided(status := original.stat()):
        os.chown(path, 0, status.st_gid)
        path.chmod(PROVIDED_DIRECTORY)


def read_private(path: Path) -> bytes:
    """Read a secret file.

    As in PostgreSQL, the group may read a file that root provides for another user. Kubernetes
    mounts Secrets in that way.

    Raises:
        IntertieError: CONFIG_INVALID if it is missing, too large, or accessible to group or others.
    """
    data, status = _read(path)
    mode = status.st_mode
    is_provided = status.st_uid == 0 and (os.geteuid() != 0 or _is_provided(path.parent.stat()))
    if mode & (0o037 if is_provided else 0o077):
        description = f"has mode {stat.S_IMODE(mode):04o}, so others can read it"
        raise file_error(path, description, f"Run chmod 600 {path}.")
    return data


def load_or_create_secret(
    path: Path, ids: IdSource, remedy: str = "Restore it from a backup."
) -> bytes:
    """Return the 32-byte secret in a hex file, creating the file if it is missing.

    Raises:
        IntertieError: CONFIG_INVALID, with `remedy`, if the file is malformed.
    """
    if not lookup.exists(path):
        try:
            write_private(path, ids.token_hex(SECRET_BYTES).encode() + b"\n", replace=False)
        except IntertieError as exc:
            # Two replicas may start at once. Both use the file that was written first.
            if exc.reason is not Reason.ALREADY_EXISTS:
                raise
    try:
        secret = bytes.fromhex(read_private(path).decode())
    except ValueError:
        secret = b""
    if len(secret) != SECRET_BYTES:
        raise file_error(path, "holds no key of 32 bytes in hex", remedy)
    return secret


def read_public(path: Path) -> bytes:
    """Like `read_private`, but without checking the mode."""
    return _read(path)[0]


def file_error(path: Path, description: str, remedy: str) -> IntertieError:
    """Return the CONFIG_INVALID error for a file."""
    return error(Reason.CONFIG_INVALID, f"{path} {description}.", remedy=remedy)


def _read(path: Path) -> tuple[bytes, os.stat_result]:
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            data = file.read(MAX_FILE_BYTES + 1)
    except FileNotFoundError as exc:
        raise file_error(
            path, "does not exist", "Issue the identity (intertie admin ca issue) or join."
        ) from exc
    except OSError as exc:
        raise file_error(
            path, f"cannot be read: {exc.strerror}", "Check its owner and mode."
        ) from exc
    if len(data) > MAX_FILE_BYTES:
        raise file_error(
            path, f"has over {MAX_FILE_BYTES} bytes", "Check that it is the correct file."
        )
    return data, status


def _publish_new(temporary: Path, path: Path) -> None:
    # link() fails if the target exists, while rename() would replace a key that is in use.
    try:
        os.link(temporary, path)
    except FileExistsError as exc:
        raise error(
            Reason.ALREADY_EXISTS,
            f"{path} already exists.",
            remedy="To replace it, move it away first.",
        ) from exc
