"""Give a sandbox the host's settings for NCCL and RCCL, and the files that they name.

Source: NCCL User Guide, "Environment Variables".
"""

import os
import re
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path

from edge_agent.node_disk.steps import Mount
from edge_agent.sandbox.host import read_text
from edge_agent.sandbox.image import resolve
from edge_agent.supervisor.container.layers import Layers
from intertie.base.logs import logger
from intertie.errors import invalid
from intertie.model.spec import RunSpec

_SETTINGS = ("/etc/nccl.conf", "/etc/rccl.conf")
_DEFAULT_TOPOLOGY = "/var/run/nvidia-topologyd/virtualTopology.xml"
_NAMED_FILE = re.compile(r"^NCCL_(?:TOPO|GRAPH|CONF|TUNER_CONFIG)_FILE=(/.*\S)", re.MULTILINE)
_HOST_NETWORK = re.compile(r"^NCCL_(SOCKET_IFNAME|NET)=.*\n?", re.MULTILINE)
"""NCCL fails, even on one node, if it lacks the interface or the transport that these name."""
_VERBS = "libibverbs.so.1"
_LIBRARY_DIRECTORIES = (
    "/usr/lib64",
    "/usr/lib",
    "/usr/local/lib",
    f"/usr/lib/{os.uname().machine}-linux-gnu",
)
_log = logger(__name__)


def settings(paths: Sequence[str] = _SETTINGS, *, on_host_network: bool) -> dict[str, str]:
    """Return the content of the settings files that the host has, by path."""
    return {
        path: text if on_host_network else _HOST_NETWORK.sub("", text)
        for path in paths
        if _is_public(path) and (text := read_text(path))
    }


def mounts(files: Mapping[str, str], env: Mapping[str, str], *, has_image: bool) -> list[Mount]:
    """Return the files that `settings` or the operator's variables name. Never pass a task's."""
    texts = [*files.values(), *(f"{name}={value}" for name, value in env.items())]
    texts.append(read_text(env.get("NCCL_CONF_FILE", "")))
    paths = {_DEFAULT_TOPOLOGY, *_NAMED_FILE.findall("\n".join(texts))} - files.keys()
    return [
        Mount(source=source, target=path)
        for path in sorted(paths)
        if _is_public(source := os.path.realpath(path))
        if has_image or not path.startswith("/usr/")  # Without an image, it has the node's /usr.
    ]


def require_rdma(run: RunSpec, root: Layers, env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that keep NCCL from using TCP in silence, as it does without verbs.

    Args:
        run: The `run` section of a task with `gang.rdma`.
        root: The layers of its image, or the host's root directory.
        env: Its variables. With NCCL_NET, NCCL itself fails if that transport is missing.

    Raises:
        CallerError: The library is missing, and nothing in the task could install it.
    """
    if "NCCL_NET" in env:
        return {}
    directories = (*_LIBRARY_DIRECTORIES, *env.get("LD_LIBRARY_PATH", "").split(":")[:100])
    has_library = any(resolve(root, f"{each}/{_VERBS}").is_file() for each in directories)
    if has_library and resolve(root, "/etc/libibverbs.d").is_dir():
        return {}  # NCCL may prefer a plug-in, such as that for SHARP or EFA.
    if has_library or run.setup or (run.python and run.python.is_conda):
        return {"NCCL_NET": "IB"}
    raise invalid(
        "gang.rdma",
        f"the {'image' if run.image else 'node'} lacks {_VERBS}, so NCCL would use TCP; use an "
        "image with ibverbs-providers (Debian, Ubuntu) or libibverbs (RHEL), or set NCCL_NET",
    )


def _is_public(path: str) -> bool:
    """The agent can read files that a task must not get, and a link can lead to one."""
    try:
        mode = Path(path).stat().st_mode
    except OSError:
        return False
    if not mode & stat.S_IROTH:
        _log.warning("tasks do not get a file for NCCL until all users may read it", path=path)
        return False
    return stat.S_ISREG(mode)
