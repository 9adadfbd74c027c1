"""Find the package directories of an untrusted image or environment. All calls block."""

from collections.abc import Iterator, Mapping
from itertools import islice

from edge_agent.sandbox.image import list_directory, locate
from edge_agent.supervisor.container.layers import Layers
from intertie.base.programs import SYSTEM_PATH
from intertie.errors import IntertieError

_MAX_PATH_ENTRIES = 32
_MAX_PYTHON_VERSIONS = 4
_MAX_NAMES = 5_000


def image_prefixes(rootfs: Layers, env: Mapping[str, str]) -> tuple[str, ...]:
    """Return the installation prefixes of the first Python in an image's PATH."""
    path = env.get("PATH", SYSTEM_PATH).split(":")[:_MAX_PATH_ENTRIES]
    with_python = (each for each in path if "python3" in list_names(rootfs, each))
    programs = next(with_python, "/usr/bin")
    return ("/usr/local", "/usr") if programs in SYSTEM_PATH.split(":") else (f"{programs}/..",)


def site_directories(root: Layers, prefix: str) -> Iterator[str]:
    """Yield the directories below a prefix that can have Python packages."""
    versions = [name for name in list_names(root, f"{prefix}/lib") if name.startswith("python3")]
    # An image can have several versions. The one that `python3` starts goes first.
    programs = (f"{prefix}/bin/python3", "/usr/bin/python3")
    linked = (real_path(root, program).rpartition("/")[2] for program in programs)
    default = next((name for name in linked if name in versions and name != "python3"), "")
    versions.sort(key=lambda name: (name == default, len(name), name), reverse=True)
    for version in versions[:_MAX_PYTHON_VERSIONS]:
        for site in ("site-packages", "dist-packages"):
            yield f"{prefix}/lib/{version}/{site}"


def list_names(root: Layers, path: str) -> list[str]:
    """An unreadable directory counts as empty: a tenant's files must not count against the node."""
    try:
        return sorted(islice(list_directory(root, path), _MAX_NAMES))
    except OSError, IntertieError:
        return []


def real_path(root: Layers, path: str) -> str:
    """Resolve the links of a path, or return it unchanged if that fails."""
    try:
        return "/".join(locate(root, path)[0])
    except IntertieError:
        return path
