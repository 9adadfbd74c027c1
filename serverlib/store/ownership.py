"""Mark a directory or a bucket prefix as belonging to one service.

A service deletes what it does not recognize below the names that it uses. It may therefore take a
location only if none of those names holds anything, and no other service has taken it.
"""

from collections.abc import Iterable
from pathlib import Path

from intertie.base import lookup
from intertie.errors import Reason, error
from intertie.identity.files import file_error, make_private_directory, write_private
from serverlib.store.durable import sync_directory

OWNER_FILE = "intertie-owner"
LAST_ROOT = "blob-root"
"""A file in the state directory that names the blob root. Like the blobs, it is not in backups."""


def claim_directory(setting: str, directory: Path, owner: str, names: Iterable[str]) -> None:
    """Create the directory if needed, and record that `names` in it belong to `owner`. Blocks.

    Raises:
        IntertieError: CONFIG_INVALID, which names `setting`. A refused directory is unchanged.
    """
    try:
        recorded = read_owner(directory)
        used = (name for name in names if _has_content(directory / name))
        check_claim(f"{setting}: {directory}", owner, recorded, used)
        if not recorded:
            make_private_directory(directory)
            write_private(directory / OWNER_FILE, f"{owner}\n".encode())
            sync_directory(directory)
    except OSError as exc:
        raise file_error(directory, f"is unusable: {exc.strerror}", f"Check {setting}.") from exc


def check_mounted(root: Path, owner: str, state_dir: Path) -> None:
    """Raise CONFIG_INVALID if the blob root of the last start has lost its mark. Blocks."""
    last = state_dir / LAST_ROOT
    if lookup.exists(last) and Path(last.read_text()) == root and not read_owner(root):
        message = f"blobs: {root} no longer has the data of the {owner}."
        remedy = f"Mount its disk. If the data is lost, delete {last} to start without it."
        raise error(Reason.CONFIG_INVALID, message, remedy=remedy)


def remember_root(url: str, state_dir: Path) -> None:
    """Record the blob root for `check_mounted`. Blocks."""
    last = state_dir / LAST_ROOT
    if not lookup.exists(last) or last.read_text() != url:
        write_private(last, url.encode())


def read_owner(directory: Path) -> str:
    """Return the service that has claimed a directory, or "". Raises OSError."""
    try:
        return (directory / OWNER_FILE).read_text(errors="replace").strip()
    except FileNotFoundError:
        return ""


def check_claim(location: str, owner: str, recorded: str, used: Iterable[str]) -> None:
    """Raise CONFIG_INVALID if another owner is `recorded`, or none is and a name is `used`."""
    if recorded == owner:
        return
    if recorded:
        message = f"{location} belongs to the {recorded}, as its file {OWNER_FILE} says."
        raise error(Reason.CONFIG_INVALID, message, remedy=f"Give the {owner} its own location.")
    if found := ", ".join(sorted(used)[:10]):
        message = f"{location} already has {found}, which the {owner} could delete or overwrite."
        remedy = (
            "Choose an empty location. If this is its own data, "
            f"write `{owner}` to the file {OWNER_FILE} there."
        )
        raise error(Reason.CONFIG_INVALID, message, remedy=remedy)


def _has_content(path: Path) -> bool:
    if lookup.is_dir(path):  # The operator may have mounted a new disk there.
        return any(each.name != "lost+found" for each in path.iterdir())
    return lookup.exists(path)
