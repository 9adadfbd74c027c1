"""`intertie server upgrade`: install another bundle beside the current one, and change to it.

A version's directory never changes, so running tasks keep their files. The link `bin` moves only
after all units have started with the new version. Until then they follow the link `trial`, which
counts only while this command holds its lock (tools/bundle/intertie.sh).
"""

import hashlib
import json
import os
import signal
import subprocess
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.programs import bundle_directory
from intertie.base.removal import delete_tree
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_notice, print_result
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.sdk.membership import systemd
from serverlib.store.lock import StateDirLock

_UNCHANGED = "The installation is unchanged."


def upgrade(
    archive: Annotated[Path, typer.Argument(metavar="ARCHIVE", help="A bundle, as .tar.gz.")],
    output: Output = Format.TABLE,
) -> None:
    """Upgrade this host from a bundle, and restart its systemd units. Tasks keep running.

    If a unit does not start with the new version, all units return to the old one.

    Example: intertie server upgrade intertie-0.5.1-linux-x86_64.tar.gz
    """
    top = _own_installation()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as with nohup
            signal.signal(number, signal.default_int_handler)
    units = systemd.running_units(top / "bin" / "intertie")
    try:
        lock = StateDirLock(top)
        (top / "trial").unlink(missing_ok=True)
        old = (top / "bin").resolve().parent
        new = _unpack(archive, top / "versions")
        _change_version(top, new, units)
    except OSError as exc:
        raise error(Reason.WRONG_STATE, f"The upgrade failed: {exc}.", remedy=_UNCHANGED) from None
    lock.release()
    lines = [f"{top} now has version {new.name}", *(f"restarted {unit.name}" for unit in units)]
    if old != new:
        lines.append(f"kept {old} for running tasks; you can delete it after the next reboot")
        if added := " ".join(sorted(_added_packages(old) - _added_packages(new))):
            print_notice(f"warning: add your own packages to the new version again: {added}")
    lines.append("next: restart any service that runs without systemd, or as another user")
    fields = {"version": new.name, "previous": old.name, "units": [unit.name for unit in units]}
    print_result(fields, output, lines)


def _own_installation() -> Path:
    top = bundle_directory()
    if top is None or not (top / "bin").is_symlink():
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
        if not version.exists():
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
    if expected.exists():
        with archive.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        if digest.encode() not in expected.read_bytes():
            raise invalid("ARCHIVE", f"does not match {expected}.", remedy="Copy both files again.")


def _run(problem: str, *command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        cause = "; ".join(done.stderr.strip().splitlines()[-3:]) or f"status {done.returncode}"
        raise invalid("ARCHIVE", f"{problem}: {cause}", remedy=_UNCHANGED)


def _change_version(top: Path, new: Path, units: list[Path]) -> None:
    trial = top / "trial"
    trial.symlink_to(new.relative_to(top) / "bin")
    tried = []
    try:
        for unit in units:
            print_notice(f"Restarting {unit.name}.")
            tried.append(unit)
            systemd.restart_and_wait(unit)
        trial.replace(top / "bin")
    except (IntertieError, OSError, KeyboardInterrupt) as exc:
        trial.unlink()
        cause = str(exc) or "The upgrade was interrupted."
        raise error(Reason.WRONG_STATE, cause, remedy=_roll_back(tried)) from None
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
