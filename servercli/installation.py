"""Install another bundle beside the current one, and change to it.

A version's directory never changes, so running tasks keep their files. The link `bin` moves only
after all units have started with the new version. Until then they follow the link `trial`, which
counts only while the upgrade holds its lock (tools/bundle/intertie.sh).
"""

import hashlib
import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

from intertie.base import lookup
from intertie.base.programs import bundle_directory
from intertie.base.removal import delete_tree
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.sdk.membership.config_file import read_config
from servercli import systemd
from serverlib.store.lock import LOCK_NAME, StateDirLock

_UNCHANGED = "The installation is unchanged."
_LOCAL_FILE_SYSTEMS = ("btrfs", "ext2/ext3", "f2fs", "overlayfs", "tmpfs", "xfs", "zfs")

UnitCheck = Callable[[list[Path]], None]
"""Gets the units that run a new version on trial, and raises IntertieError to reject it."""


@dataclass(frozen=True, slots=True)
class VersionChange:
    """The directories of the old and the new version, and the units that were restarted."""

    old: Path
    new: Path
    units: list[Path]

    def describe(self) -> list[str]:
        """Return lines for the user."""
        restarts = (f"restarted {unit.name}" for unit in self.units)
        return [f"{self.new.parents[1]} now has version {self.new.name}", *restarts]


def install(archive: Path, check: UnitCheck = lambda _: None) -> VersionChange:
    """Unpack a bundle, and change to it if the running units start with it and pass `check`.

    Raises:
        IntertieError: INVALID_FIELD for the archive; STATE_DIR_IN_USE during another upgrade;
            WRONG_STATE after a return to the old version.
    """
    top = own_installation()
    units = systemd.running_units(top / "bin" / "intertie")
    try:
        lock = StateDirLock(top)
        (top / "trial").unlink(missing_ok=True)
        old = (top / "bin").resolve().parent
        new = _unpack(archive, top / "versions")
        _change_version(top, new, units, check)
    except OSError as exc:
        raise error(Reason.WRONG_STATE, f"The upgrade failed: {exc}.", remedy=_UNCHANGED) from None
    if added := " ".join(sorted(_added_packages(old) - _added_packages(new))):
        print_notice(f"warning: add your own packages to the new version again: {added}")
    lock.release()
    return VersionChange(old, new, units)


def remove_unused_versions() -> None:
    """Delete the versions that no process and no cached environment of a task uses."""
    top = own_installation()
    if len(list(top.glob("versions/*"))) == 1 or not _sees_all_users_of(top):
        return
    lock = StateDirLock(top)
    unused = set(top.glob("versions/[!.]*")) - {(top / "bin").resolve().parent}
    for file in _possible_references():
        if not unused:
            break
        with suppress(OSError):  # The process has ended.
            content = os.fsencode(file.readlink()) if lookup.is_symlink(file) else file.read_bytes()
            unused = {each for each in unused if f"/versions/{each.name}".encode() not in content}
    scratch = top / "versions" / ".unfinished"
    delete_tree(scratch)
    for version in unused:
        if not (lookup.exists(version / "components.json") and _added_packages(version)):
            delete_tree(version.rename(scratch))  # No half of a version may keep its name.
            print_notice(f"Removed the unused version {version.name}.")
    lock.release()


def _sees_all_users_of(top: Path) -> bool:
    """Other hosts may run a version from a shared file system, and only root sees all processes."""
    command = ["stat", "--file-system", "--format=%T", str(top)]
    kind = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    return os.geteuid() == 0 and kind in _LOCAL_FILE_SYSTEMS


def _possible_references() -> Iterator[Path]:
    for config in filter(lookup.exists, systemd.configs_of("agent")):
        state = Path(read_config(config)["state_dir"])
        # A task has built these, so only the text of a link is read.
        yield from filter(lookup.is_symlink, state.glob("trees/*/content/venv/bin/python*"))
    for name in ("maps", "environ", "mountinfo"):
        yield from (each / name for each in Path("/proc").iterdir() if each.name.isdigit())


def check_digest(archive: Path, expected: Sequence[str]) -> str:
    """Return a file's SHA-256. Raises INVALID_FIELD if digests are expected, and it has another."""
    with archive.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    if expected and digest not in map(str.lower, expected):
        remedy = "Do not use it. Get the archive again from its source."
        raise invalid("--sha256", f"an archive has another digest: {digest}.", remedy=remedy)
    return digest


def own_installation() -> Path:
    """Return the directory of this user's bundle. Raises WRONG_STATE or PERMISSION_DENIED."""
    top = bundle_directory()
    if top is None or not lookup.is_symlink(top / "bin"):
        remedy = "Upgrade it with pip, or unpack a bundle with tar (docs/operate/upgrade.md)."
        raise error(Reason.WRONG_STATE, "This installation is not a bundle.", remedy=remedy)
    if (owner := top.stat().st_uid) != os.geteuid():
        message = f"{top} belongs to the user with ID {owner}."
        raise error(Reason.PERMISSION_DENIED, message, remedy="Run the command as that user.")
    return top


def _unpack(archive: Path, versions: Path) -> Path:
    """Add the archive's version if it is complete and runs here, and return its directory."""
    verify_checksum(archive)
    scratch = versions / ".unfinished"
    with suppress(OSError):
        delete_tree(scratch)
    scratch.mkdir(mode=0o700)
    try:
        print_notice(f"Unpacking {archive}.")
        options = ("--no-same-owner", "--same-permissions", "--directory", scratch)
        _run("cannot be unpacked", "tar", "-xf", archive.absolute(), *options)
        found = list(scratch.glob("intertie/versions/*"))
        if len(found) != 1:
            raise invalid("ARCHIVE", "is not a bundle of Intertie.", remedy=_UNCHANGED)
        _run("does not run on this host", found[0] / "bin" / "intertie", "server", "--help")
        version = versions / found[0].name
        if not lookup.exists(version):
            _run("cannot be written", "sync", "--file-system", scratch)
            found[0].rename(version)
        _run("is installed, but damaged", version / "bin" / "intertie", "--help")
        return version
    finally:
        with suppress(OSError):
            delete_tree(scratch)


def verify_checksum(archive: Path) -> None:
    """Without the file beside the archive, only the checksum of gzip finds damage."""
    expected = Path(f"{archive}.sha256")
    if lookup.exists(expected):
        with archive.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        if digest.encode() not in expected.read_bytes():
            raise invalid("ARCHIVE", f"does not match {expected}.", remedy="Copy both files again.")


def _run(problem: str, *command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        cause = "; ".join(done.stderr.strip().splitlines()[-3:]) or f"status {done.returncode}"
        raise invalid("ARCHIVE", f"{problem}: {cause}", remedy=_UNCHANGED)


def _change_version(top: Path, new: Path, units: list[Path], check: UnitCheck) -> None:
    trial = top / "trial"
    trial.symlink_to(new.relative_to(top) / "bin")
    (top / LOCK_NAME).chmod(0o644)  # A confined server must be able to test the lock.
    tried = []
    try:
        for unit in units:
            print_notice(f"Restarting {unit.name}.")
            tried.append(unit)
            systemd.restart_and_wait(unit)
        check(units)
        trial.replace(top / "bin")
    except (IntertieError, OSError, KeyboardInterrupt) as exc:
        trial.unlink()
        cause = str(exc) or "The upgrade was interrupted."
        raise error(Reason.WRONG_STATE, cause, remedy=_roll_back(tried)) from None
    finally:
        (top / LOCK_NAME).chmod(0o600)
    subprocess.run(["sync", top], check=False)


def _roll_back(units: list[Path]) -> str:
    """Restart units with the old version, and describe the result. The terminal may be gone."""
    failed = []
    for unit in units:
        try:
            systemd.restart_and_wait(unit)
        except IntertieError:
            failed.append(unit.name)
    if not failed:
        return "The old version is running again."
    return (
        f"The old version does not start either in {', '.join(failed)}. If the new one has "
        "migrated its store, remove the cause and repeat the upgrade, or restore a backup."
    )


def _added_packages(version: Path) -> set[str]:
    """Return the Python packages that the owner has installed into a version."""
    shipped = {each["name"] for each in json.loads((version / "components.json").read_bytes())}
    path = [str(each) for each in version.glob("lib/python*/site-packages")]
    return {each.name for each in metadata.distributions(path=path)} - shipped
