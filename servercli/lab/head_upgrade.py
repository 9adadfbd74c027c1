"""The head's side of an upgrade: confirm the archives, back up, upgrade, and release them.

The old version installs the new one, and then runs the same command with it. So the command can
be repeated at any point, and the new version writes the lab's units.
"""

import os
import platform
import re
import shutil
import sys
import tarfile
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from intertie.base.programs import intertie_command, running_build
from intertie.base.removal import delete_tree
from intertie.cli.clients import run
from intertie.cli.options import Format, confirm
from intertie.cli.printing import print_lines, print_notice, print_result, progress_to_stderr
from intertie.errors import invalid
from intertie.transport.versions import release_number
from servercli import installation
from servercli.lab import backups, rollout
from servercli.lab.reconcile import publish_installers, reconcile
from servercli.lab.release import LabRelease, ReleasedArchive
from servercli.lab.steps import LabSettings
from serverlib.store.backup.workspace import workspace
from serverlib.store.lock import StateDirLock

_LAUNCHER = re.compile(r"intertie/versions/(\d[\w.+-]*)/bin/intertie")


def upgrade_lab(
    lab: LabSettings, files: Sequence[Path], digests: Sequence[str], output: Format, *, yes: bool
) -> None:
    """Upgrade the head and its workers. `digests` confirm the `files`; otherwise the user does."""
    lock = StateDirLock(lab.directory)
    with progress_to_stderr(output), workspace(lab.directory) as work:
        archives, copies = _copy_archives(files, digests, work)
        own = LabRelease(serial=0, archives=archives).archive_for(
            platform.machine(), running_build()
        )
        if not digests:
            for architecture, each in archives.items():
                print_notice(f"{each.build} for {architecture} has the SHA-256 {each.sha256}")
            confirm("Run this as root on the head and on all workers that follow it?", yes=yes)
        rollout.release_file(lab).unlink(missing_ok=True)
        is_installed = own.build == running_build()
        if is_installed:
            lab = reconcile(lab)
            _publish(lab, archives, copies)
        else:
            _back_up(lab, own.build)
            print_lines(installation.install(copies[platform.machine()]).describe())
    if not is_installed:
        options = [f"--sha256={each.sha256}" for each in archives.values()]
        command = [*intertie_command(), "server", "upgrade", *options, "-o", output.value, "--"]
        command += map(str, files)
        lock.release()
        sys.stdout.flush()
        os.execv(command[0], command)  # noqa: S606 - the version that was just installed
    with progress_to_stderr(output):
        installation.remove_unused_versions()
        workers = run(rollout.roll_out(lab, archives))
    lock.release()
    lines = [f"the head and {len(workers)} of its workers have version {own.build}"]
    print_result({"version": own.build, "workers": workers}, output, lines)


def _copy_archives(
    files: Sequence[Path], digests: Sequence[str], work: Path
) -> tuple[dict[str, ReleasedArchive], dict[str, Path]]:
    """Describe private copies, which nobody can change after the confirmation. By architecture."""
    archives: dict[str, ReleasedArchive] = {}
    copies = {}
    for file in files:
        installation.verify_checksum(file)
        copy = Path(shutil.copyfile(file, work / "archive"))
        sha256 = installation.check_digest(copy, digests)
        build, architecture = _identify(copy)
        if architecture in archives:
            raise invalid(
                "ARCHIVE", f"two are for {architecture}.", remedy="Name only the new one."
            )
        if any(release_number(each.build) != release_number(build) for each in archives.values()):
            raise invalid("ARCHIVE", "all must have the same version.")
        size_bytes = copy.stat().st_size
        archives[architecture] = ReleasedArchive(build=build, sha256=sha256, size_bytes=size_bytes)
        name = f"intertie-{build.partition('-')[0]}-linux-{architecture}.tar.gz"
        copies[architecture] = copy.rename(work / name)
    return archives, copies


def _identify(archive: Path) -> tuple[str, str]:
    """Return the build and the architecture from the archive's launcher, without running it."""
    with suppress(tarfile.TarError, EOFError, zlib.error), tarfile.open(archive, "r|*") as tar:
        for member in tar:
            path = _LAUNCHER.fullmatch(member.name.removeprefix("./"))
            script = tar.extractfile(member) if path and member.isreg() else None
            if path and script and (found := re.search(rb'"\$machine" = (\w+)', script.read(8192))):
                return path[1], found[1].decode()
    raise invalid("ARCHIVE", "is damaged, or not a bundle of Intertie.", remedy="Copy it again.")


def _back_up(lab: LabSettings, build: str) -> None:
    """Nightly backups must not displace this one, which the old version can still restore."""
    directory = lab.directory / "backups" / f"before-{build}"
    location, _ = backups.back_up(lab, str(directory), with_files=False)
    for old in set(directory.parent.glob("before-*")) - {directory}:
        delete_tree(old)
    print_lines([f"saved the backup {location}"])


def _publish(
    lab: LabSettings, archives: Mapping[str, ReleasedArchive], copies: Mapping[str, Path]
) -> None:
    directory = rollout.release_file(lab).parent
    delete_tree(directory)
    directory.mkdir()
    for architecture, archive in archives.items():
        shutil.copyfile(copies[architecture], directory / archive.sha256)
    publish_installers(lab, list(copies.values()))
