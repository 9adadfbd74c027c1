"""Real podman with private storage, and layers with real Debian programs."""

import functools
import gzip
import hashlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.support.guest.image import DEFAULT_MIRROR
from tests.support.registry import Layer, layer

_DEBIAN = Path(__file__).parents[2] / ".tools" / "debian-redis.tar"
_RUN = (
    *("run", "--rm", "--quiet", "--tls-verify=false", "--network=none", "--http-proxy=false"),
    *("--ulimit=nofile=1024:1024", "--ulimit=nproc=4096:4096"),  # The defaults need a capability.
)


class Podman:
    """Runs containers as root. `directory` must have a short path."""

    def __init__(self, directory: Path, driver: str = "vfs") -> None:
        self._namespace = ("unshare", "-m") if driver == "overlay" else ()
        self._command = (
            *("podman", f"--root={directory}/root", f"--runroot={directory}/run"),
            *(f"--tmpdir={directory}/tmp", f"--storage-driver={driver}", "--events-backend=none"),
            *("--runtime=runc", "--cgroup-manager=cgroupfs"),  # crun refuses hybrid cgroups.
        )

    def pull(self, image: str) -> None:
        """Download and unpack an image."""
        pull = ("pull", "--quiet", "--tls-verify=false", image)
        # The overlay driver leaves a mount behind.
        subprocess.run(("unshare", "-m", *self._command, *pull), capture_output=True, check=True)

    def build(self, directory: Path, name: str) -> None:
        """Build the Containerfile of a directory, with the host's network."""
        options = ("--tls-verify=false", "--network=host", "--layers=false", *_RUN[-2:])
        command = ("unshare", "-m", *self._command, "build", *options, "-t", name, directory)
        subprocess.run(command, check=True)

    def run(self, *arguments: str, stop: bool = False) -> tuple[int, str, str]:
        """Return the exit code, stdout and stderr. With `stop`, stop it after its first line."""
        command = (*self._namespace, *self._command, *_RUN, "--name=test", "--replace", *arguments)
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, bufsize=0) as process:
            assert process.stdout is not None
            first = process.stdout.readline() if stop else b""
            if stop:
                subprocess.run((*self._command, "stop", "test"), capture_output=True, check=False)
            stdout, stderr = process.communicate()
        return process.returncode, (first + stdout).decode(), stderr.decode()


@functools.cache
def program_layer(name: str) -> Layer:
    """A program of this machine in /usr/bin, with its libraries."""
    program = Path(shutil.which(name) or f"/usr/sbin/{name}")
    needed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    libraries = {path[1:]: Path(path) for path in re.findall(r"(/\S+) \(0x", needed)}
    return layer(host_files={f"usr/bin/{name}": program, **libraries})


@functools.cache
def debian_layer() -> Layer:
    """Debian with apt, gosu and Redis. The first call downloads it into `.tools`."""
    if not _DEBIAN.exists():
        unfinished = _DEBIAN.with_suffix(f".{os.getpid()}.tar")
        options = ("--variant=apt", "--include=gosu,redis-server", "--quiet")
        subprocess.run(
            ["unshare", "--mount", "mmdebstrap", *options, "bookworm", unfinished, DEFAULT_MIRROR],
            stdin=subprocess.DEVNULL,
            check=True,
        )
        unfinished.rename(_DEBIAN)
    data = _DEBIAN.read_bytes()
    return Layer(gzip.compress(data, 1, mtime=0), f"sha256:{hashlib.sha256(data).hexdigest()}")
