"""Build a bundle, its checksum and its list of components.

It needs Debian or Ubuntu of either architecture, with micromamba, but not root. The archive has:

    intertie/bin                            a link to the bin directory of the current version
    intertie/versions/NAME/                 a Python installation
    intertie/versions/NAME/lib/intertie/    the external programs
    intertie/versions/NAME/docs/            the documentation, with the runbooks
    intertie/versions/NAME/deploy/          the alerts for Prometheus, and the Grafana dashboard
"""

import argparse
import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tools.bundle import debian, python
from tools.environment import DEBIAN_KEYRING, ROOT


def build(architecture: str, out: Path) -> Path:
    """Write the three files to `out`, and return the archive. Exit if a program is missing."""
    tools = ("apt-get", "micromamba", "readelf", f"{architecture}-linux-gnu-strip")
    if not all(map(shutil.which, tools)) or not DEBIAN_KEYRING.exists():
        packages = f"binutils binutils-{architecture.replace('_', '-')}-linux-gnu"
        sys.exit(f"Install micromamba, and run: apt-get install {packages} debian-archive-keyring")
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    archive = out / f"intertie-{version}-linux-{architecture}.tar.gz"
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="intertie-bundle-") as directory:
        scratch = Path(directory).resolve()
        root = scratch / "intertie" / "versions" / "new"
        _fill(root, architecture, scratch)
        shutil.copy(root / "components.json", f"{archive}.components.json")
        # Two builds of one version may differ, and an upgrade must tell them apart.
        root = root.rename(root.with_name(f"{version}-{_digest(root)[:8]}"))
        python.compile_bytecode(root, scratch)
        _pack(root, archive)
    with archive.open("rb") as file:
        checksum = hashlib.file_digest(file, "sha256").hexdigest()
    Path(f"{archive}.sha256").write_text(f"{checksum}  {archive.name}\n")
    return archive


def _fill(root: Path, architecture: str, scratch: Path) -> None:
    describe = ["git", "describe", "--always", "--dirty"]
    commit = subprocess.run(describe, cwd=ROOT, capture_output=True, text=True).stdout.strip()
    components = [
        *python.add_python(root, architecture),
        *python.add_packages(root, architecture, scratch, f"Intertie's repository {commit}"),
        *debian.add_programs(root, architecture, scratch),
    ]
    python.strip(root, architecture)
    for name in ("micromamba", "py-spy"):
        (root / "bin" / name).rename(root / "lib/intertie/bin" / name)
    script = Path(__file__).with_name("intertie.sh").read_text()
    (root / "bin/intertie").write_text(script.replace("@ARCHITECTURE@", architecture))
    (root / "bin/intertie").chmod(0o755)
    shutil.copy(ROOT / "LICENSE", root)
    _add_documents(root)
    listing = json.dumps([each._asdict() for each in components], indent=2)
    (root / "components.json").write_text(f"{listing}\n")


def _add_documents(root: Path) -> None:
    """Copy the files that messages and runbooks name, at their paths in the repository."""
    for directory in ("docs", "deploy/prometheus", "deploy/grafana"):
        shutil.copytree(ROOT / directory, root / directory)


def _digest(root: Path) -> str:
    digest = hashlib.sha256()
    for path in sorted(root.rglob("*")):
        if path.is_file() and not path.is_symlink():
            digest.update(bytes(path.relative_to(root)) + path.read_bytes())
    return digest.hexdigest()


def _pack(root: Path, archive: Path) -> None:
    """Use gzip, which every host has. What makes an installation usable comes last."""
    top = root.parents[1]
    last = [root / "components.json", top / "bin"]
    (top / "bin").symlink_to(root.relative_to(top) / "bin")
    for name in ("include", "lib", "ssl"):  # Python does not resolve the link in bin/python3.
        (top / name).symlink_to(f"bin/../{name}")
    paths = [top, *sorted(set(top.rglob("*")) - set(last)), *last]
    names = b"\0".join(bytes(path.relative_to(top.parent)) for path in paths)
    command = (
        *("tar", "--create", "--gzip", f"--file={archive.absolute()}"),
        *("--owner=0", "--group=0", "--numeric-owner", "--mode=u+w,go-w,a+rX"),
        *("--no-recursion", "--null", "--files-from=-"),
    )
    subprocess.run(command, input=names, cwd=top.parent, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.bundle")
    parser.add_argument("--arch", choices=("x86_64", "aarch64"), default=platform.machine())
    parser.add_argument("--out", type=Path, default=ROOT / "dist")
    options = parser.parse_args()
    os.umask(0o022)
    archive = build(options.arch, options.out)
    print(f"{archive}: {archive.stat().st_size / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
