"""Install packages into a new virtual environment. This script runs inside the build's sandbox.

It runs with the environment's own Python, so it uses only the standard library of Python 3.8. Its
input is the JSON object that `builder.py` describes, and it prints a `BuildReport`.

Packages that are built from the task's directories go into a separate prefix, the project layer.
After a change of the code, only that layer is built again.

With `inherit`, the packages of the image's Python stay importable and count as installed. uv does
not look at them by itself, and would download PyTorch again on top of a PyTorch image.
"""

from __future__ import annotations

import compileall
import errno
import hashlib
import json
import multiprocessing
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import warnings
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from importlib import metadata
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

_QUERY = "import json, sys; print(json.dumps([sys.version_info[:2], sys.path]))"
_PLACEHOLDER = "INTERTIE_PLACEHOLDER"
_ADD_LAYER = (
    "import os, site; site.addsitedir("
    "os.path.dirname(os.environ.get('INTERTIE_WORK_DIR', {work!r})) + {path!r})"
)
"""Without a sandbox, each run has its link to the layer at another path."""
_SCRIPT = """#!{python}
import sys
from importlib.metadata import EntryPoint
if __name__ == "__main__":
    sys.exit(EntryPoint({name!r}, {value!r}, "console_scripts").load()())
"""


def _image_directories() -> list[str]:
    """Return the package directories of the image's Python, if it has this Python's version."""
    python = shutil.which("python3") or shutil.which("python")
    if python is None:
        return []
    version, path = json.loads(subprocess.check_output([python, "-c", _QUERY]).splitlines()[-1])
    if tuple(version) != sys.version_info[:2]:
        return []
    return [each for each in path if each.endswith(("site-packages", "dist-packages"))]


def _inherit(directories: list[str], site: Path) -> None:
    """Give each package of the image a placeholder that uv sees, and commands that run here."""
    seen = set()
    for package in metadata.distributions(path=directories):
        text = package.read_text("METADATA") or package.read_text("PKG-INFO")
        name = re.sub(r"[-_.]+", "_", package.metadata["Name"]).lower() if text else ""
        if not text or name in seen or not re.match(r"\d[\w.!+]*$", package.version):
            continue
        seen.add(name)
        info = site / f"{name}-{package.version}.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(text, encoding="utf-8")
        (info / _PLACEHOLDER).touch()
        record = (f"{info.name}/{each},,\n" for each in ("METADATA", _PLACEHOLDER, "RECORD"))
        (info / "RECORD").write_text("".join(record), encoding="utf-8")
        # The image's own `torchrun` would start the image's Python, without the new packages.
        for point in package.entry_points:
            script = Path(sys.executable).with_name(Path(point.name).name)
            if point.group == "console_scripts" and not script.exists():
                source = _SCRIPT.format(python=sys.executable, name=point.name, value=point.value)
                script.write_text(source, encoding="utf-8")
                script.chmod(0o755)


def _local_packages(site: Path) -> dict[str, metadata.Distribution]:
    """Return the packages from the task's directories by requirement. See PEP 610."""
    found = {}
    for package in metadata.distributions(path=[str(site)]):
        origin = json.loads(package.read_text("direct_url.json") or "{}")
        if "dir_info" in origin:
            path = os.path.relpath(Path(unquote(urlsplit(origin["url"]).path)).resolve())
            if path.partition("/")[0] != "..":
                option = "-e " if origin["dir_info"].get("editable") else ""
                found[f"{option}./{path}"] = package
    return found


def _move(package: metadata.Distribution, layer: Path) -> None:
    for file in package.files or ():
        path = os.path.normpath(file.locate())
        for each in (path, cache_from_source(path)) if file.suffix == ".py" else (path,):
            if os.path.lexists(each):
                os.renames(each, layer / os.path.relpath(each, sys.prefix))


def _source_times() -> dict[str, int]:
    times = {}
    for directory, children, names in os.walk("."):
        children[:] = [each for each in children if not each.endswith(("__pycache__", ".egg-info"))]
        for name in names:
            path = Path(directory, name)
            times[str(path)] = path.lstat().st_mtime_ns
    return times


def _keep_generated(before: dict[str, int], target: Path) -> None:
    """Keep what an editable build wrote beside its sources, such as extension modules."""
    for name, time in _source_times().items():
        if before.get(name) != time:
            copy = target / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(name, copy, follow_symlinks=False)
            if not copy.is_symlink():
                copy.chmod(copy.stat().st_mode | 0o644)


def _delete_tree(path: Path) -> None:
    """Fail at a mount, like `intertie.base.removal`, which this script cannot import."""
    try:
        path.rmdir()
    except NotADirectoryError:
        path.unlink()
    except OSError as exc:
        if exc.errno != errno.ENOTEMPTY:
            raise
        for child in list(path.iterdir()):
            _delete_tree(child)
        path.rmdir()


def _remove_stale_builds(cache: Path, toolchain: str) -> None:
    """Remove what uv would wrongly reuse, because all tasks and images have the same paths."""
    patterns = ["sdists-*/path", "sdists-*/editable", "interpreter-*", "builds-*"]
    marker = cache / f"toolchain-{toolchain}"
    if not marker.exists():
        patterns += ["toolchain-*", "sdists-*", "git-*/checkouts"]
    for pattern in patterns:
        for path in list(cache.glob(pattern)):
            _delete_tree(path)
    marker.mkdir(parents=True, exist_ok=True)


def _compile(site: Path, store: Path, workers: int) -> None:
    """Add bytecode, and keep links to it in `store`. uv would compile all modules each time."""
    store.mkdir(exist_ok=True)
    missing = {}
    for directory, _, names in os.walk(site):
        modules = [f"{directory}/{name}" for name in names if name.endswith(".py")]
        if modules:
            with suppress(FileExistsError):
                Path(directory, "__pycache__").mkdir()
        for module in modules:
            status = os.lstat(module)
            if status.st_nlink == 1:  # It is from conda, or from a file system without links.
                continue
            identity = (sys.version, module, status.st_ino, status.st_mtime_ns)
            stored = f"{store}/{hashlib.sha256(repr(identity).encode()).hexdigest()}"
            try:
                os.link(stored, cache_from_source(module))
            except OSError:
                missing[module] = stored
    warnings.simplefilter("ignore")
    with ProcessPoolExecutor(workers, multiprocessing.get_context("fork")) as pool:
        list(pool.map(_compile_module, missing, missing.values(), chunksize=16))


def _compile_module(module: str, stored: str) -> None:
    # Many packages have modules with invalid syntax as test data, which pip also accepts.
    if compileall.compile_file(module, quiet=2):
        with suppress(OSError):
            os.link(cache_from_source(module), stored)


def _run_commands(request: dict[str, Any]) -> None:
    for arguments, changes in request["commands"]:
        env = {name: value for name, value in {**os.environ, **changes}.items() if value}
        if code := subprocess.call([request["uv"], *arguments], env=env, stdout=subprocess.DEVNULL):
            sys.exit(code)


def _build_environment(request: dict[str, Any], site: Path, layer: Path) -> None:
    inherited = _image_directories() if request["inherit"] else []
    _inherit(inherited, site)
    _run_commands(request)
    for marker in list(site.glob(f"*.dist-info/{_PLACEHOLDER}")):
        _delete_tree(marker.parent)
    path = f"{request['layer_in_run']}/{site.relative_to(sys.prefix)}"
    lines = [_ADD_LAYER.format(work=str(Path.cwd()), path=path)]
    lines += [f"import site; site.addsitedir({each!r})" for each in inherited]
    (site / "intertie.pth").write_text("\n".join(lines), encoding="utf-8")
    if workers := request["compile_workers"]:
        _compile(site, Path(os.environ["UV_CACHE_DIR"]).with_name("bytecode"), workers)
    for package in _local_packages(site).values():
        _move(package, layer)


def main() -> None:
    """Build the environment or only its project layer. Exit as the first command that fails."""
    request = json.load(sys.stdin)
    site = Path(sysconfig.get_paths()["purelib"])
    _remove_stale_builds(Path(os.environ["UV_CACHE_DIR"]), request["toolchain"])
    layer = Path(request["layer"])
    times = Path.home() / "times.json"
    if not times.exists():  # A second try finds the files that the first has generated.
        times.write_text(json.dumps(_source_times()))
    if request["rebuild"]:
        lines = [(Path.home() / "sources.txt").read_text("utf-8"), *request["rebuild"]]
        (Path.home() / "local.txt").write_text("\n".join(lines), "utf-8")
        _run_commands(request)
    else:
        _build_environment(request, site, layer)
    local = _local_packages(layer / site.relative_to(sys.prefix))
    if any(each.startswith("-e") for each in local):
        _keep_generated(json.loads(times.read_text()), layer / "generated")
    needs = sorted((each.metadata["Name"], sorted(each.requires or ())) for each in local.values())
    installed = sorted(path.stem for path in site.glob("*.dist-info"))
    report = {
        "packages": [each for each in installed if re.match(request["reported_packages"], each)],
        "local": sorted(local),
        "dependencies": hashlib.sha256(json.dumps(needs).encode()).hexdigest(),
        "has_generated": (layer / "generated").exists(),
    }
    sys.stdout.write(f"\n{json.dumps(report)}")


if __name__ == "__main__":
    main()
