"""The files from which a lab's machines install Intertie, and the shell lines that fetch them.

A line has the digest of a script, and the script has the digests of the archives. The files hold
no secrets, so the region's console serves them to anyone.
"""

import hashlib
import platform
import re
import shlex
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from intertie.base import lookup
from intertie.base.programs import bundle_directory
from intertie.base.removal import delete_tree
from intertie.cli.printing import print_notice
from intertie.errors import Reason, error, invalid
from intertie.identity.files import write_private
from servercli.installation import verify_checksum
from servercli.lab.release import RELEASE_DIRECTORY

_BOOTSTRAP = (
    "s=$(curl -fsSk -m 30 {url}); "
    'case $(printf %s "$s" | (sha256sum || shasum -a 256) 2>/dev/null) in '
    '{digest}*) eval "$s";; *) echo "The download failed or was altered. '
    "Check the firewall and no_proxy, or ask for a new line. If a proxy refuses the port, unpack "
    'the archive in /opt, and replace sh -c ... $0 with /opt/intertie/bin/intertie" >&2; '
    "exit 1;; esac"
)
_SHORT_BOOTSTRAP = (
    's=$(curl -fsSkm30 {url})&&printf %s "$s"|(sha256sum||shasum -a256)2>&1|'
    'grep -q ^{digest:.32}&&eval "$s";echo bad download;false'
)
"""For an e-mail. The script never returns. To forge it takes a second preimage of 128 bits."""
_NOT_FOR_CLIENTS = ("lib/intertie/*", "lib/libpython*", "bin/uv", "include/*", "*/__pycache__")


class InstallCommands(NamedTuple):
    """Shell commands that install Intertie, or only its client, and run it with their arguments."""

    system: str
    user: str


def check_archive(archive: Path) -> None:
    """Raise INVALID_FIELD unless a file has the name of a bundle of this version."""
    if bundle_directory() is None:
        raise invalid("--archive", "needs a head that runs from a bundle.")
    prefix = f"intertie-{metadata.version('intertie')}-linux-"
    if not (
        lookup.is_file(archive) and re.fullmatch(rf"{re.escape(prefix)}\w+\.tar\.gz", archive.name)
    ):
        raise invalid("--archive", f"{archive} is not a file named {prefix}ARCHITECTURE.tar.gz.")


def publish(directory: Path, url: str, archives: Sequence[Path]) -> InstallCommands | None:
    """Put the running version and `archives` into a directory that is served at `url`.

    Returns:
        The commands that fetch them, or None if this installation is not a bundle.
    """
    if bundle_directory() is None:
        return None
    version = Path(sys.prefix, "bin").resolve().parent
    target = directory / version.name
    for old in set(directory.iterdir()) - {target, directory / RELEASE_DIRECTORY}:
        delete_tree(old)
    target.mkdir(exist_ok=True)
    _add_files(target, version, archives)
    files = "\n".join(path.read_text() for path in sorted(target.glob("*.sha256")))
    body = Path(__file__).with_name("install.sh").read_text().rstrip()
    script = f"url={url}/{version.name}\nfiles='{files}'\n{body}".encode()
    digest = hashlib.sha256(script).hexdigest()
    name = f"{version.name}/{digest[:8]}.sh"  # Earlier lines keep their own script.
    write_private(directory / name, script)
    values = {"url": f"{url}/{name}", "digest": digest}
    return InstallCommands(
        system=shlex.join(("sh", "-c", _BOOTSTRAP.format_map(values), "system")),
        user=shlex.join(("sh", "-c", _SHORT_BOOTSTRAP.format_map(values), "user")),
    )


def _add_files(target: Path, version: Path, archives: Sequence[Path]) -> None:
    """Write the files that are missing or damaged. Each is complete once it has a checksum."""
    client = metadata.distribution("intertie")
    for archive in archives:
        verify_checksum(archive)
        _record(Path(shutil.copy(archive, target)))
    own = target / f"intertie-{client.version}-linux-{platform.machine()}.tar.gz"
    if not _is_intact(own):
        print_notice("Packing this installation for the other machines. This takes about a minute.")
        _pack(version, own)
        _record(own)
    small = target / f"intertie-{client.version}-linux-{platform.machine()}-client.tgz"
    if not _is_intact(small):
        _pack(version, small, (*_NOT_FOR_CLIENTS, *_server_packages(version)))
        _record(small)
    wheel = target / f"intertie-{client.version}-py3-none-any.whl"
    if not _is_intact(wheel):
        site = Path(str(client.locate_file("")))
        with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as packed:
            for path in (*site.glob("intertie/**/*"), *site.glob("intertie-*.dist-info/*")):
                if "__pycache__" not in path.parts:
                    packed.write(path, path.relative_to(site))
        _record(wheel)


def _server_packages(version: Path) -> list[str]:
    """Return the paths in `version` of the Python packages that the client does not need."""
    needed: set[str] = set()
    names = ["intertie", "obstore"]  # The second is the client's extra for S3.
    for name in names:
        with suppress(metadata.PackageNotFoundError):  # It is for another platform.
            package = metadata.distribution(name)
            needed.update(file.parts[0] for file in package.files or ())
            required = (each for each in package.requires or () if "extra ==" not in each)
            names += {re.split(r"[^\w.-]", each)[0] for each in required}.difference(names)
    installed = version.glob("lib/python*/site-packages/*")
    return [str(path.relative_to(version)) for path in installed if path.name not in needed]


def _pack(version: Path, archive: Path, excluded: Sequence[str] = ()) -> None:
    """Pack the installation again, because its archive may be gone or of an earlier version."""
    top = version.parents[1]
    command = (
        *("tar", "--create", f"--file={archive}", "--use-compress-program=gzip -1"),
        *("--mode=u+w,go-w,a+rX", "--transform=s,^,intertie/,S"),
        *(f"--exclude={version.relative_to(top)}/{pattern}" for pattern in excluded),
        *(str(version.relative_to(top)), "include", "lib", "ssl", "bin"),
    )
    if subprocess.run(command, cwd=top, check=False).returncode:
        archive.unlink(missing_ok=True)
        remedy = "Check that 400 MB are free there, and repeat the command."
        raise error(Reason.WRONG_STATE, f"Cannot write {archive}.", remedy=remedy)


def _checksum(path: Path) -> str:
    with path.open("rb") as file:
        return f"{hashlib.file_digest(file, 'sha256').hexdigest()} {path.name}"


def _record(path: Path) -> None:
    write_private(Path(f"{path}.sha256"), _checksum(path).encode())


def _is_intact(path: Path) -> bool:
    try:
        return Path(f"{path}.sha256").read_text() == _checksum(path)
    except FileNotFoundError:
        return False
