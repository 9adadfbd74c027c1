"""Turn the changes of a container that has ended into a layer like those of an image.

See Documentation/filesystems/overlayfs.rst of Linux. The files are untrusted, so no link is
followed. All functions block and raise OSError.
"""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from edge_agent.node_disk.directories import has_entries
from edge_agent.sandbox.host import read_text
from edge_agent.supervisor.container import layers
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.container.rootfs import with_parents
from edge_agent.supervisor.container.spec import ContainerSpec


def finish_layer(root: Path, container: ContainerSpec, uid: int | None) -> None:
    """Finish the writable layer at `root`. `uid` is the host ID of the container's root."""
    assert container.image is not None, "only an image has a writable layer"
    # The launcher derives the IDs of a whole image from the owner of its top layer.
    os.chown(root, uid or -1, uid or -1)
    root.chmod(0o755)
    _remove_overlay_state(root, container.image, "trusted.overlay." if uid else "user.overlay.")
    _remove_sandbox_entries(root, container, container.image)


def _remove_overlay_state(root: Path, image: Layers, prefix: str) -> None:
    """Replace opaque directories with whiteouts, and remove the sockets of ended daemons."""
    pending = [(root, image, False)]
    while pending:
        directory, lower, is_opaque = pending.pop()
        with _writable(directory):
            for attribute in _attributes(directory, prefix):
                is_opaque |= attribute == f"{prefix}opaque"
                os.removexattr(directory, attribute)
            hidden = set(layers.names_in(lower)) if is_opaque else set()
            for path in list(directory.iterdir()):
                hidden.discard(path.name)
                mode = path.lstat().st_mode
                if stat.S_ISDIR(mode):
                    below, status = layers.child(lower, path.name)
                    is_merged = status is not None and stat.S_ISDIR(status.st_mode)
                    pending.append((path, below if is_merged else (), is_opaque))
                elif stat.S_ISSOCK(mode):
                    path.unlink()
            for name in hidden:
                os.mknod(directory / name, stat.S_IFCHR)


def _attributes(directory: Path, prefix: str) -> list[str]:
    try:
        return [name for name in os.listxattr(directory) if name.startswith(prefix)]
    except OSError as exc:
        if exc.errno != errno.ENOTSUP:
            raise
        return []


def _remove_sandbox_entries(root: Path, container: ContainerSpec, image: Layers) -> None:
    """Remove the mount points and the files that the sandbox has added, unless they were used."""
    mount_points = {mount["destination"] for mount in container.config["mounts"]}
    for name in sorted(with_parents({*mount_points, *container.files}), reverse=True):
        status = layers.status_of((str(root),), name)
        if status is None:
            continue
        path = root / name.lstrip("/")
        is_new = layers.status_of(image, name) is None
        with _writable(path.parent):
            if stat.S_ISDIR(status.st_mode):
                if is_new and not has_entries(str(path)):
                    path.rmdir()
            elif stat.S_ISREG(status.st_mode) and (
                name in mount_points or read_text(path) == container.files.get(name)
            ):
                path.unlink()


@contextmanager
def _writable(directory: Path) -> Iterator[None]:
    """Let an agent that is not root change a directory. As in an image, it stays readable."""
    before = directory.lstat()
    directory.chmod(before.st_mode | stat.S_IRWXU)
    yield
    directory.chmod(before.st_mode | stat.S_IRUSR | stat.S_IXUSR)
    os.utime(directory, ns=(before.st_atime_ns, before.st_mtime_ns))
