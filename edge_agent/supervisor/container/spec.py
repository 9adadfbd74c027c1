"""The description of a container. The agent builds it (`edge_agent.sandbox`)."""

import signal
from collections.abc import Sequence
from typing import NamedTuple

from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.protocol import Body

NAME = "sandbox"
"""The container's ID. Each container has its own runtime state directory."""
WRITABLE_LAYER = "upper"
STOP_SIGNAL = "org.opencontainers.image.stopSignal"
"""The annotation with the number of the image's stop signal."""
EXTERNAL = "intertie.external"
"""`Mount.is_external` in an OCI mount. Runtimes ignore properties that they do not know."""


class OverlayMount(NamedTuple):
    """Turns the mount at `target` into an overlay. A new cache has no `lower` directory."""

    target: str
    lower: Sequence[str]
    """The read-only directories, topmost first."""
    upper: str
    is_cache: bool = False


class MountServer(NamedTuple):
    """A FUSE server for the mount at `target`. Its `env` has secrets, and is never stored."""

    target: str
    container: Body
    """The fields of its own `ContainerSpec`."""
    argv: Sequence[str]
    env: dict[str, str]


class SharingSpec(NamedTuple):
    """The helper for the shared directories of a gang. `sharing.py` connects it."""

    helper: MountServer
    """It arrives as a plain list, and has no `target`."""
    host: str
    port: int
    """The address of rank 0's helper."""
    mount_points: Sequence[str]
    """The directories in the rank's container. Rank 0 has none."""
    gate: str
    """A file that exists until rank 0 has restored its disk. Empty if that precedes the start."""
    outlives_command: bool
    """Whether a successful command leaves the helper time to finish."""


class ContainerSpec(NamedTuple):
    """Everything about a container except the command, its environment and its directory."""

    runtime: str
    """Path of crun."""
    config: Body
    """The OCI runtime configuration. Its process is the init process. It is written to disk."""
    state_dir: str
    """A private directory for the runtime's state and the image's writable layer."""
    mount_dir: str
    """An empty directory. The bundle, with its root at `rootfs`, is mounted on it in a private
    mount namespace, so containers can share it."""
    image: Layers | None
    """The unpacked image, or None for an empty root."""
    files: dict[str, str]
    """Text files to add to the root, by absolute path."""
    links: dict[str, str]
    """Symbolic links to add to the root, by absolute path."""
    network: list[str]
    """The slirp4netns command without its descriptors and target, or empty."""
    firewall: list[str]
    """The command that installs the egress rules in the container's network namespace."""
    directories: Sequence[str] = ()
    """Directories of the image's writable layer. Those that the image lacks belong to the task."""
    layers: Sequence[OverlayMount] = ()
    servers: Sequence[MountServer] = ()
    """The entries of both arrive as plain lists."""

    @property
    def stop_signal(self) -> int:
        """The signal that asks the container's processes to stop."""
        return int(self.config.get("annotations", {}).get(STOP_SIGNAL, signal.SIGTERM))

    @property
    def confines_processes(self) -> bool:
        """Whether all its processes die with its init process (pid_namespaces(7)).

        A hook can run outside the PID namespace, and leave a process there.
        """
        namespaces = self.config.get("linux", {}).get("namespaces", ())
        return {"type": "pid"} in namespaces and not self.config.get("hooks")

    @property
    def writable_layer(self) -> str:
        """The directory that receives the container's changes to its image."""
        return f"{self.state_dir}/{WRITABLE_LAYER}"


def runtime_command(runtime: str, state_dir: str) -> list[str]:
    """Return the start of a crun command line. The supervisor manages the cgroups itself."""
    return [runtime, "--root", f"{state_dir}/runtime", "--cgroup-manager=disabled"]
