"""Build the two wheels, and install them as a laptop and a server have them.

The result is cached in `.tools/sites/` until a source file changes. The dependencies are those that
the wheels declare, linked from the checkout's environment instead of downloaded.
"""

import compileall
import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterable
from importlib import metadata
from importlib.util import cache_from_source
from pathlib import Path

from packaging.requirements import Requirement

from tools.environment import PACKAGES, ROOT, TOOLS

CACHE = TOOLS / "sites"
_KEPT = 4
"""Older installations are removed. A session that is still running may use a recent one."""
_PROJECTS = (ROOT / "client", ROOT)


@functools.cache
def installed() -> Path:
    """Return a directory with the environments `client` and `server`. The second has all extras."""
    CACHE.mkdir(parents=True, exist_ok=True)
    target = CACHE / f"installed-{_source_digest()}"
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (target / "complete").exists():
            shutil.rmtree(target, ignore_errors=True)
            client, server = _build_wheels(target / "wheels")
            _install(target / "client", [client], {"intertie": ()})
            extras = {"intertie": (), "intertie-server": ("examples", "postgres")}
            _install(target / "server", [client, server], extras)
            (target / "complete").touch()
        target.touch()
        for old in sorted(CACHE.glob("installed-*"), key=os.path.getmtime)[:-_KEPT]:
            shutil.rmtree(old)
    return target


def _source_digest() -> str:
    files = [project / "pyproject.toml" for project in _PROJECTS]
    files += [Path(__file__), Path(sysconfig.get_path("purelib"))]
    for package in PACKAGES.values():
        files += [p for p in package.rglob("*") if "__pycache__" not in p.parts and p.is_file()]
    versions = sorted((str(path), path.stat().st_mtime_ns) for path in files)
    return hashlib.sha256(repr(versions).encode()).hexdigest()[:12]


def _build_wheels(directory: Path) -> list[Path]:
    """Return the client's wheel and the server's. A kept build backend saves most of the time."""
    backend = CACHE / "backend"
    if not backend.exists():
        partial = CACHE / "backend.partial"
        _run(sys.executable, "-m", "pip", "install", "--upgrade", "--target", partial, "hatchling")
        partial.rename(backend)
    for project in _PROJECTS:
        build = (sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory)
        _run("env", f"--chdir={project}", f"PYTHONPATH={backend}", *build)
    return sorted(directory.glob("*.whl"))


def _install(directory: Path, wheels: list[Path], extras: dict[str, tuple[str, ...]]) -> None:
    venv.create(directory, symlinks=True)
    options = ("--no-deps", "--offline", "--no-cache", "--python", directory / "bin" / "python")
    _run(sys.executable, "-m", "uv", "pip", "install", *options, *wheels)
    (packages,) = directory.glob("lib/python*/site-packages")
    _copy_bytecode(packages)
    compileall.compile_dir(packages, quiet=1)  # as pip does; a sandbox cannot write bytecode
    own = {each.name: each for each in metadata.distributions(path=[str(packages)])}
    needed = _dependencies((own[name], wanted) for name, wanted in extras.items())
    entries = set()
    for distribution in needed:
        record = (distribution.read_text("RECORD") or "").splitlines()
        tops = {line.partition(",")[0].partition("/")[0] for line in record}
        entries |= {str(distribution.locate_file(top)) for top in tops - {"..", "__pycache__"}}
    _link(sorted(entries), packages)
    if "intertie-server" in own:
        _link([str(Path(sysconfig.get_path("scripts"), "uv"))], directory / "bin")


def _copy_bytecode(packages: Path) -> None:
    """Reuse the checkout's bytecode for equal files. Python validates it by the source's mtime."""
    for package in PACKAGES.values():
        for file in (packages / package.name).rglob("*.py"):
            source = package.parent / file.relative_to(packages)
            bytecode = Path(cache_from_source(str(source)))
            if bytecode.exists() and source.read_bytes() == file.read_bytes():
                status = source.stat()
                os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
                cache = file.with_name("__pycache__")
                cache.mkdir(exist_ok=True)
                shutil.copyfile(bytecode, cache / bytecode.name)


def _dependencies(
    roots: Iterable[tuple[metadata.Distribution, Iterable[str]]],
) -> list[metadata.Distribution]:
    """Return all third-party distributions that the given ones require with the given extras."""
    found: dict[tuple[str, frozenset[str]], metadata.Distribution] = {}
    pending = list(roots)
    while pending:
        distribution, extras = pending.pop()
        for each in map(Requirement, distribution.requires or ()):
            key = (each.name, frozenset(each.extras))
            applies = not each.marker or any(
                each.marker.evaluate({"extra": extra}) for extra in ("", *extras)
            )
            if applies and key not in found and not each.name.startswith("intertie"):
                found[key] = metadata.distribution(each.name)
                pending.append((found[key], each.extras))
    return list(found.values())


def _link(sources: list[str], directory: Path) -> None:
    same_disk = Path(sources[0]).stat().st_dev == directory.stat().st_dev
    _run("cp", "-al" if same_disk else "-a", *sources, directory)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
