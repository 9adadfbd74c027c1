"""Add conda-forge's Python, and the pinned packages. Nothing of the target architecture runs."""

import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path

from intertie.base.system_trust import SYSTEM_BUNDLES
from tools.bundle.components import Component
from tools.environment import ROOT

VERSION = "3.15"
GLIBC = "2.28"
_LIBRARY = f"lib/python{VERSION}"
_EXTRAS = "postgres,stacks,twin"
_PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_COMPILED_PREFIX = "/opt/intertie"
"""Libraries look for their configuration here, so only root may be able to create it."""
_UNUSED = (
    *("conda-meta", "etc", "man", "sbin", "compiler_compat", "*-conda*-linux-gnu"),
    *("share/doc", "share/info", "share/man", "share/terminfo", "lib/terminfo"),
    *("lib/*.a", "lib/cmake", "lib/pkgconfig", "lib/python3.1", "include/unicode"),
    "lib/libgomp*",  # It would replace the one that PyTorch brings.
    *(f"{_LIBRARY}/idlelib", f"{_LIBRARY}/**/__pycache__"),
)
_UNUSED_IN_PACKAGES = (
    *("pyarrow/*flight*", "pyarrow/include", "pyarrow/tests", "numpy/*/tests", "matplotlib/tests"),
    "pycountry/locales",
    "babel/locale-data/[!erz]*.dat",  # The consoles need only en, root and zh.
    "fontTools/**/*.so",  # Each has a Python version.
    "fontTools/**/*.c",
)
_WITH_DEBUG_DATA = (
    *(f"bin/python{VERSION}", "lib/libpython*.so.*", "lib/libstdc++.so.6.*"),
    f"{_LIBRARY}/lib-dynload/*.so",
    *(f"{_LIBRARY}/site-packages/{name}/**/*.so" for name in ("asyncpg", "uvloop")),
)
_RELOCATIONS = {
    "ssl.py": f"""
# Added for Intertie's bundle: OpenSSL's compiled-in path does not exist.
for _path in (*{SYSTEM_BUNDLES!r}, sys.base_prefix + "/ssl/cacert.pem"):
    if os.path.isfile(_path):
        os.environ.setdefault("SSL_CERT_FILE", _path)
""",
    "_sysconfigdata_*.py": f"""
# Added for Intertie's bundle, which runs from any directory.
import sys
for _name, _value in build_time_vars.items():
    if str(_value).startswith({_COMPILED_PREFIX!r}):
        build_time_vars[_name] = _value.replace({_COMPILED_PREFIX!r}, sys.base_prefix)
""",
}


def add_python(root: Path, architecture: str) -> list[Component]:
    """Create `root` as a Python installation with micromamba."""
    options = ("--always-copy", f"--relocate-prefix={_COMPILED_PREFIX}")
    # The build 0 of micromamba is the static one, which also runs in a task's image.
    _create(root, architecture, *options, "libstdcxx", "micromamba=2.*=0")
    components = [_describe_conda(path, root) for path in sorted(root.glob("conda-meta/*.json"))]
    kept = ("python", "python3", f"python{VERSION}", "micromamba")
    for path in list((root / "bin").iterdir()):
        if path.name not in kept:
            path.unlink()
    _remove(root, _UNUSED)
    for pattern, addition in _RELOCATIONS.items():
        for path in (root / _LIBRARY).glob(pattern):
            path.write_text(path.read_text() + addition)
    return components


def add_packages(root: Path, architecture: str, scratch: Path, source: str) -> list[Component]:
    """Install Intertie and its dependencies. `source` describes the checkout."""
    uv = (sys.executable, "-m", "uv", "--quiet", "--no-config")
    for project in (ROOT / "client", ROOT):
        subprocess.run([*uv, "build", "--wheel", f"--out-dir={scratch}", project], check=True)
    client, server = sorted(scratch.glob("intertie*.whl"))
    site = root / _LIBRARY / "site-packages"
    options = (
        *(f"--target={site}", "--only-binary=:all:", "--link-mode=copy"),
        f"--python={sys.executable}",
        f"--python-version={VERSION}",
        f"--python-platform={architecture}-manylinux_{GLIBC.replace('.', '_')}",
        "--constraint=tools/constraints.txt",
    )
    command = [*uv, "pip", "install", *options, str(client), f"{server}[{_EXTRAS}]"]
    subprocess.run(command, check=True, cwd=ROOT)
    (site / "bin" / "uv").rename(root / "bin" / "uv")
    (site / "bin" / "py-spy").rename(root / "bin" / "py-spy")
    _remove(site, ["bin", "*.dist-info/direct_url.json"])  # These name paths of this host.
    _remove(site, _UNUSED_IN_PACKAGES)
    return [_describe_wheel(path, root, source) for path in sorted(site.glob("*.dist-info"))]


def strip(root: Path, architecture: str) -> None:
    """Remove the largest debugging data. The symbols stay, because py-spy needs them."""
    paths = [path for pattern in _WITH_DEBUG_DATA for path in root.glob(pattern)]
    subprocess.run([f"{architecture}-linux-gnu-strip", "--strip-debug", *paths], check=True)


def compile_bytecode(root: Path, scratch: Path) -> None:
    """Compile all modules, so that a read-only copy with other file times also starts fast."""
    _create(scratch / "python", platform.machine())
    options = ("-q", "--invalidation-mode=unchecked-hash", "-x", "/tests?/", "-s", str(root))
    python = scratch / "python" / "bin" / "python3"
    subprocess.run([python, "-Wignore", "-m", "compileall", *options, root / _LIBRARY], check=True)


def _remove(directory: Path, patterns: Iterable[str]) -> None:
    for pattern in patterns:
        for path in list(directory.glob(pattern)):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()


def _create(prefix: Path, architecture: str, *arguments: str) -> None:
    command = (
        *("micromamba", "create", "--quiet", "--yes", "--no-pyc", f"--prefix={prefix}"),
        *("--override-channels", "--channel=conda-forge", f"--platform={_PLATFORMS[architecture]}"),
        *(*arguments, f"python={VERSION}"),
    )
    subprocess.run(command, check=True, env={**os.environ, "CONDA_OVERRIDE_GLIBC": GLIBC})


def _describe_conda(path: Path, root: Path) -> Component:
    """Return a package's entry, and copy its licence files into the bundle."""
    record = json.loads(path.read_text())
    texts = Path(record["extracted_package_dir"], "info", "licenses")
    target = f"licences/conda-{record['name']}" if texts.exists() else ""
    if target:
        shutil.copytree(texts, root / target)
    source = f"https://anaconda.org/conda-forge/{record['name']}/files?version={record['version']}"
    return Component(record["name"], record["version"], record["license"], source, target)


def _describe_wheel(path: Path, root: Path, checkout: str) -> Component:
    fields = metadata.PathDistribution(path).metadata
    name = fields["Name"]
    classifiers = [each for each in fields.get_all("Classifier", []) if each.startswith("License")]
    licences = (
        fields.get_all("License-Expression")
        or [each.rpartition(" :: ")[2] for each in classifiers]
        or [each.partition("\n")[0] for each in fields.get_all("License", [])]
    )
    published = f"https://pypi.org/project/{name}/{fields['Version']}/"
    return Component(
        name=name,
        version=fields["Version"],
        licence="; ".join(licences) or "see licence_files",
        source=checkout if name.startswith("intertie") else published,
        licence_files=str(path.relative_to(root)),
    )
