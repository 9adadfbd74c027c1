"""Add Debian's builds of the external programs, with Debian's own loader and libraries.

A program names its loader by an absolute path. So a script starts the loader instead, which works
in any directory and leaves the programs unchanged. See ld.so(8).
"""

import email
import os
import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import quote

from tools.bundle.components import Component
from tools.environment import DEBIAN_KEYRING

SUITE = "bookworm"
PROGRAMS = {
    "busybox-static": ("busybox",),
    "catatonit": ("catatonit",),
    "crun": ("crun",),
    "dropbear-bin": ("dropbear",),
    "etcd-server": ("etcd",),
    "haproxy": ("haproxy",),
    "iproute2": ("bridge", "ip"),
    "libnss-wrapper": (),
    "nftables": ("nft",),
    "openssh-client": ("scp",),
    "openssh-sftp-server": ("sftp-server",),
    "rclone": ("rclone",),
    "rsync": ("rsync",),
    "skopeo": ("skopeo",),
    "slirp4netns": ("slirp4netns",),
    "sshfs": ("sshfs",),
    "util-linux": ("flock", "nsenter", "setpriv"),
}
"""The programs of each package."""
_LOADED_LATER = ("libnss_wrapper.so", "libgcc_s.so.1")
_FOR_PYTHON = ("libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1", "libutil.so.1")
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_SCRIPT = """\
#!/bin/sh
top=${{0%/bin/*}}
root=${{top%/lib/intertie}}
[ -d /etc/ssl/certs ] || export SSL_CERT_FILE="${{SSL_CERT_FILE:-$root/ssl/cacert.pem}}"
exec "$top/loaders/{name}" --library-path "$top/lib" {program} "$@"
"""


def add_programs(root: Path, architecture: str, scratch: Path) -> list[Component]:
    """Fill `lib/intertie` of a bundle."""
    files: dict[str, tuple[Path, Path]] = {}
    for package in _download(architecture, scratch / "apt"):
        tree = scratch / package.stem
        subprocess.run(["dpkg-deb", "--extract", package, tree], check=True)
        for path in sorted(tree.rglob("*")):
            # An absolute link would lead to a file of this host.
            if path.is_file() and path.resolve().is_relative_to(tree) and _is_elf(path):
                files[path.name] = (path, package)

    top = root / "lib" / "intertie"
    for name in ("bin", "lib", "loaders"):
        (top / name).mkdir(parents=True)
    programs = [name for names in PROGRAMS.values() for name in names]
    pending = [*programs, *_LOADED_LATER, *_FOR_PYTHON]
    used = set()
    while pending:
        path, package = files[pending.pop()]
        if not (top / "lib" / path.name).exists():
            shutil.copy(path, top / "lib")
            used.add(package)
            pending += _needed_libraries(path)

    for name in programs:
        if _needed_libraries(top / "lib" / name):
            # HAProxy reloads by executing its first argument.
            _write_script(top, name, f'--argv0 "$0" "$top/lib/{name}"')
        else:
            (top / "lib" / name).rename(top / "bin" / name)
    _write_script(top, "supervisor-python", '"$root/bin/python3"')
    shutil.copytree(next(scratch.glob("*/usr/share/common-licenses")), root / "licences/common")
    return [_describe(package, scratch, root) for package in sorted(used)]


def _download(architecture: str, cache: Path) -> list[Path]:
    """Download the packages and their dependencies with a private state of apt. Needs no root."""
    for name in ("lists/partial", "archives/partial", "empty"):
        (cache / name).mkdir(parents=True, exist_ok=True)
    mirror = os.environ.get("DEBIAN_MIRROR", "http://deb.debian.org/debian")
    (cache / "sources.list").write_text(
        f"deb [signed-by={DEBIAN_KEYRING}] {mirror} {SUITE} main\n"
        f"deb [signed-by={DEBIAN_KEYRING}] {mirror}-security {SUITE}-security main\n"
    )
    (cache / "status").touch()
    options = {
        "APT::Architecture": _ARCHITECTURES[architecture],
        "APT::Architectures": _ARCHITECTURES[architecture],
        "APT::Install-Recommends": "false",
        "APT::Sandbox::User": "root",  # Its own user cannot enter this directory.
        "APT::Update::Error-Mode": "any",
        "Acquire::Languages": "none",
        "Dir::Cache": cache,
        "Dir::State": cache,
        "Dir::State::status": cache / "status",
        "Dir::Etc::SourceList": cache / "sources.list",
        "Dir::Etc::SourceParts": cache / "empty",
        "Dir::Etc::PreferencesParts": cache / "empty",
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "install", "--download-only", "base-files", *PROGRAMS], check=True)
    return sorted(cache.glob("archives/*.deb"))


def _is_elf(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def _needed_libraries(path: Path) -> list[str]:
    listing = subprocess.check_output(["readelf", "--dynamic", path], text=True)
    return re.findall(r"\(NEEDED\).*\[(.*)\]", listing)


def _write_script(top: Path, name: str, program: str) -> None:
    (loader,) = top.glob("lib/ld-*")
    (top / "loaders" / name).symlink_to(f"../lib/{loader.name}")  # ps(1) shows this name.
    (top / "bin" / name).write_text(_SCRIPT.format(name=name, program=program))
    (top / "bin" / name).chmod(0o755)


def _describe(package: Path, scratch: Path, root: Path) -> Component:
    """Return a package's entry, and copy its copyright file into the bundle."""
    fields = email.message_from_bytes(subprocess.check_output(["dpkg-deb", "--field", package]))
    name = fields["Package"]
    source, _, source_version = fields.get("Source", name).partition(" ")
    source_version = source_version.strip("()") or fields["Version"]
    # The directory may be a link to that of another package.
    owner = (scratch / package.stem / "usr/share/doc" / name).resolve().name
    text = next(scratch.glob(f"*/usr/share/doc/{owner}/copyright")).read_text(errors="replace")
    target = f"licences/debian-{name}"
    (root / target).write_text(text)
    licences = re.findall(r"^License: *(\S.*)", text, re.MULTILINE)
    licences = licences or re.findall(r"common-licenses/([\w.-]*\w)", text)
    return Component(
        name=name,
        version=fields["Version"],
        licence="; ".join(dict.fromkeys(licences)) or "see licence_files",
        source=f"https://snapshot.debian.org/package/{source}/{quote(source_version)}/",
        licence_files=target,
        built_using=fields.get("Built-Using", ""),
    )
