"""Let a container write to directories of the node's cache, without changing them.

Each gets an overlay (Linux, Documentation/filesystems/overlayfs.rst). Its upper directory holds
whole files at their own paths, so the agent can read it like any other directory.
"""

import os

from edge_agent.supervisor.container import rootfs
from edge_agent.supervisor.container.id_ranges import ImageIdMap
from edge_agent.supervisor.container.spec import ContainerSpec, OverlayMount


def mount_all(spec: ContainerSpec, owner: int) -> None:
    """Mount `spec.layers` in the current directory, and make `spec.config` use them.

    Where the kernel or the file system has no such overlay, an input stays read-only and a cache
    starts empty. `owner` is the container's user on the host. Raises OSError.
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
        try:
            _mount(layer, name, f"{spec.state_dir}/{name}", owner)
        except OSError as error:
            if layer.is_cache:
                problem = f"this node cannot mount an overlay ({error.strerror})"
                os.write(2, f"warning: run.caches: {layer.target!a} is empty: {problem}\n".encode())
            continue
        mount = mounts[layer.target]
        mount["source"] = f"{spec.mount_dir}/{name}"
        mount["options"] = ["bind", "nosuid", "nodev", "rw"]


def _mount(layer: OverlayMount, name: str, work: str, owner: int) -> None:
    os.mkdir(name)
    os.mkdir(work)
    # Overlay options cannot hold every path, so they name these links.
    os.symlink(work, f"{name}.work")
    os.symlink(layer.upper, f"{name}.upper")
    lower = {f"{name}.lower-{number}": source for number, source in enumerate(layer.lower)}
    for alias, source in lower.items():
        if owner == 0:
            os.symlink(source, alias)
        else:
            os.mkdir(alias)
            status = os.stat(source)
            users = ImageIdMap([{"hostID": owner}], status.st_uid)
            groups = ImageIdMap([{"hostID": owner}], status.st_gid)
            rootfs.mount_idmapped(source, alias, users, groups)
    directories = f"lowerdir={':'.join(lower)},upperdir={name}.upper,workdir={name}.work"
    # `userxattr` also turns off redirects and copies without data.
    rootfs.mount_overlay(f"{directories},userxattr,index=off,xino=off", name)
