"""List the packages of a run from their metadata directories, without running any of its code.

The task controls these files. They are read only while it has no process, and links are resolved
inside the directory that contains them. See "Recording installed projects" in the Python Packaging
User Guide, and PEP 610.
"""

import re
from collections.abc import Collection, Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

import msgspec

from edge_agent.domain.run import needs_pip
from edge_agent.run_files.directories import INSIDE, RunDirectories
from edge_agent.run_files.steps import Prepared
from edge_agent.sandbox.image import resolve
from edge_agent.sandbox.python_paths import image_prefixes, list_names, real_path, site_directories
from edge_agent.software.builder import LAYER, LOCAL, ROOT, VENV
from edge_agent.software.python import LAYER_VENV, setup_venv_of
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.container.spec import WRITABLE_LAYER
from edge_agent.supervisor.masking import mask_text
from intertie.base.values import Value
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.run_record import InstalledPackage, InstalledSoftware, PackageOrigin

_MAX_FILE_BYTES = 8 << 10
_WHEEL = re.compile(r"(\w[\w.-]*?)-(\d[\w.!+]*)(?:-py[\d.]+)?\.(?:dist|egg)-info", re.ASCII)
_CONDA = re.compile(r"(\w[\w.-]*)-([\w.!+]+)-[\w.+]+\.json", re.ASCII)
_URL = re.compile(r"[a-z+]+://[!-~]{1,1000}")


class _VcsInfo(Value, frozen=True):
    vcs: str
    commit_id: str


class _DirectUrl(Value, frozen=True):
    url: str
    vcs_info: _VcsInfo | None = None
    subdirectory: str = ""


def installed_software(
    command: StartRun, directories: RunDirectories, secrets: Collection[str]
) -> InstalledSoftware | None:
    """Return the packages of a staged run. None for ranks after 0, or if it has none. Blocks."""
    if command.rank:
        return None
    python = ""
    found: dict[str, InstalledPackage] = {}
    for root, prefix, origin in _prefixes(command, directories):
        packages: list[InstalledPackage] = []
        for site in site_directories(root, prefix):
            version = re.search(r"/python(3\.[0-9]{1,2})t?/", site)
            if version and list_names(root, site):
                python = python or version[1]
                if version[1] != python:
                    continue  # An environment does not see the packages of another Python.
            packages += _python_packages(root, site, origin, secrets)
        for package in (*packages, *_conda_packages(root, prefix, origin)):
            found.setdefault(package.name, package)
    layer = Prepared.read(directories).layer
    if not (found or layer):
        return None
    return InstalledSoftware(python=python, packages=tuple(found.values()), layer=layer).bounded()


def _prefixes(
    command: StartRun, directories: RunDirectories
) -> Iterator[tuple[Layers, str, PackageOrigin]]:
    """Yield each installation prefix with its root on the host, in the order of `sys.path`."""
    prepared = Prepared.read(directories)
    if needs_pip(command):
        top, _, venv = setup_venv_of(command).removeprefix(f"{INSIDE.root}/").partition("/")
        yield (f"{directories.root}/{top}",), venv, PackageOrigin.SETUP
        yield (directories.work,), ".local", PackageOrigin.SETUP
    if prepared.image is not None and prepared.layer:
        yield prepared.image.rootfs, LAYER_VENV, PackageOrigin.IMAGE
    sources = {mount.target: mount.source for mount in prepared.mounts if not mount.is_external}
    if LOCAL in sources:
        yield (sources[LOCAL],), LAYER.removeprefix(LOCAL), PackageOrigin.PROJECT
    if ROOT in sources:
        yield (sources[ROOT],), VENV.removeprefix(ROOT), PackageOrigin.ENVIRONMENT
    python = command.execution.python
    if prepared.image is not None and not (python and python.is_conda):
        writable = str(Path(directories.sandbox, WRITABLE_LAYER))
        for prefix in image_prefixes(prepared.image.rootfs, prepared.image.env):
            real_prefix = real_path(prepared.image.rootfs, prefix)
            yield (writable,), real_prefix, PackageOrigin.SETUP
            yield (writable, *prepared.image.rootfs), prefix, PackageOrigin.IMAGE


def _python_packages(
    root: Layers, site: str, origin: PackageOrigin, secrets: Collection[str]
) -> Iterator[InstalledPackage]:
    for name in list_names(root, site):
        match = _WHEEL.fullmatch(name)
        if match is None:
            continue
        url = b""
        if origin is not PackageOrigin.IMAGE:  # Its digest identifies them, and it has many layers.
            if _read(root, f"{site}/{name}/INSTALLER").strip() == b"conda":
                continue  # conda-meta has it under the name that conda uses.
            url = _read(root, f"{site}/{name}/direct_url.json")
        is_local = origin is PackageOrigin.ENVIRONMENT and b'"file://' in url
        yield InstalledPackage(
            name=re.sub(r"[-_.]+", "-", match[1]).lower(),
            version=match[2],
            origin=PackageOrigin.PROJECT if is_local else origin,
            url=_public_url(url, secrets),
        )


def _conda_packages(root: Layers, prefix: str, origin: PackageOrigin) -> Iterator[InstalledPackage]:
    if origin is PackageOrigin.ENVIRONMENT:
        origin = PackageOrigin.CONDA
    for name in list_names(root, f"{prefix}/conda-meta"):
        if match := _CONDA.fullmatch(name):
            yield InstalledPackage(name=match[1], version=match[2], origin=origin)


def _read(root: Layers, path: str) -> bytes:
    try:
        file = resolve(root, path)
        if not file.is_file():
            return b""
        with file.open("rb") as stream:
            return stream.read(_MAX_FILE_BYTES)
    except (OSError, IntertieError):
        return b""


def _public_url(direct_url: bytes, secrets: Collection[str]) -> str:
    """Return pip's form of a remote source, without its user, password, query and secrets."""
    try:
        source: _DirectUrl = msgspec.json.decode(direct_url, type=_DirectUrl)
        parts = urlsplit(source.url)
    except (ValueError, RecursionError, msgspec.DecodeError):
        return ""
    if not parts.netloc:
        return ""
    user = "git@" if (parts.scheme, parts.username) == ("ssh", "git") else ""
    url = f"{parts.scheme}://{user}{parts.netloc.rpartition('@')[2]}{parts.path}"
    if source.vcs_info is not None:
        url = f"{source.vcs_info.vcs}+{url}@{source.vcs_info.commit_id}"
    if source.subdirectory:
        url += f"#subdirectory={source.subdirectory}"
    url = mask_text(url, secrets)
    if (decoded := mask_text(unquote(url), secrets)) != unquote(url):
        url = decoded
    return url if _URL.fullmatch(url) else ""
