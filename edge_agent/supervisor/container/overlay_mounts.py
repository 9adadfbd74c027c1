"""Let a container write to directories of the node's cache, without changing them.

Each gets an overlay (Linux, Documentation/filesystems/overlayfs.rst). Its upper directory holds
whole files at their own paths, so the agent can read it like any other directory.
"""

import os

from edge_agent.supervisor.container import rootfs
from edge_agent.supervisor.container.id_ranges import ImageIdMap
from edge_agent.supervisor.container.spec import ContainerSpec, OverlayMount


def mount_all(spec: ContainerSpec, owner: int) -> str:
    """Mount `spec.layers` in the current directory, and make `spec.config` use them.

    Where the kernel or the file system has no such overlay, an input stays read-only and a cache
    starts empty. `owner` is the container's user on the host. Raises OSError.

    Returns:
        Why the run cannot start without an overlay, or "".
    """
    mounts = {mount["destination"]: mount for mount in spec.config["mounts"]}
    for number, layer in enumerate(map(OverlayMount._make, spec.layers)):
        if layer.is_cache:
            os.makedirs(layer.upper, exist_ok=True)
            os.lchown(layer.upper, owner, owner)
            os.chmod(layer.upper, 0o777)  # noqa: S103 - an image may change its user
        if not layer.lower:
            continue
        name = f"layer-{number}"
        status = os.stat(layer.lower[0])
        users = ImageIdMap([{"hostID": owner}], status.st_uid)
        groups = ImageIdMap([{"hostID": owner}], status.st_gid)
        try:
            rootfs.mount_layers(
                name, tuple(layer.lower), layer.upper, spec.state_dir, users, groups
            )
        except OSError as error:
            problem = f"this node cannot mount an overlay ({error.strerror})"
            if not layer.is_cache and os.listdir(layer.upper):
                return f"data: {layer.target!a} has changes, but {problem}; set its `mode: copy`"
            field, effect = ("run.caches", "empty") if layer.is_cache else ("data", "read-only")
            os.write(2, f"warning: {field}: {layer.target!a} is {effect}: {problem}\n".encode())
            continue
        mount = mounts[layer.target]
        mount["source"] = f"{spec.mount_dir}/{name}"
        mount["options"] = ["bind", "nosuid", "nodev", "rw"]
    return ""
