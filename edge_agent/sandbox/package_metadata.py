"""Read the names and versions of installed packages, without running their code. All calls block.

See "Recording installed projects" in the Python Packaging User Guide, and PEP 610.
"""

import re
from collections.abc import Collection, Iterator
from urllib.parse import unquote, urlsplit

import msgspec

from edge_agent.sandbox.image import resolve
from edge_agent.sandbox.python_paths import list_names, site_directories
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.masking import mask_text
from intertie.base.values import Value
from intertie.errors import IntertieError
from intertie.model.run_record import InstalledPackage, PackageOrigin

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


def environment_packages(
    root: Layers, prefix: str, secrets: Collection[str]
) -> Iterator[InstalledPackage]:
    """Yield the Python and conda packages of the environment of `run.python`."""
    for site in site_directories(root, prefix):
        yield from python_packages(root, site, PackageOrigin.ENVIRONMENT, secrets)
    yield from conda_packages(root, prefix, PackageOrigin.ENVIRONMENT)


def python_packages(
    root: Layers, site: str, origin: PackageOrigin, secrets: Collection[str]
) -> Iterator[InstalledPackage]:
    """Yield the packages of a site directory, except those that conda has installed."""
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


def conda_packages(root: Layers, prefix: str, origin: PackageOrigin) -> Iterator[InstalledPackage]:
    """Yield the conda packages of an installation prefix."""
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
    except OSError, IntertieError:
        return b""


def _public_url(direct_url: bytes, secrets: Collection[str]) -> str:
    """Return pip's form of a remote source, without its user, password, query and secrets."""
    try:
        source: _DirectUrl = msgspec.json.decode(direct_url, type=_DirectUrl)
        parts = urlsplit(source.url)
    except ValueError, RecursionError, msgspec.DecodeError:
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
