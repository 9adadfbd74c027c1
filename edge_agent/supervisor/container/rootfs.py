"""Build a container's root file system in a new mount namespace of the calling process."""

import itertools
import os
import stat
from collections.abc import Iterable
from contextlib import suppress

from edge_agent.supervisor.container.id_ranges import ImageIdMap, has_range
from edge_agent.supervisor.container.layers import Layers, status_of
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.machine import linux, project_quota
from edge_agent.supervisor.machine.walk import chown_tree, for_each

HYBRID_CGROUPS = "/sys/fs/cgroup/unified"
_BINFMT = "/proc/sys/fs/binfmt_misc"
"""Its directory is always empty, so a mount on it hides nothing."""
_WHOLE_FILES = "metacopy=off,redirect_dir=off"
_ALIASES = itertools.count()


def enter_namespace(uid: int | None) -> None:
    """Enter a mount namespace. Without `uid`, first become root of a new user namespace."""
    if uid is None:
        user, group = os.geteuid(), os.getegid()
        linux.unshare(linux.CLONE_NEWUSER)
        write_file("/proc/self/setgroups", "deny")
        write_file("/proc/self/uid_map", f"0 {user} 1")
        write_file("/proc/self/gid_map", f"0 {group} 1")
    linux.unshare_mounts()
    if os.path.ismount(HYBRID_CGROUPS):  # crun refuses hybrid cgroups, even if it manages none.
        linux.mount("tmpfs", HYBRID_CGROUPS, "size=4k")


def build(spec: ContainerSpec, owner: int) -> None:
    """Mount the root at `rootfs` in `spec.mount_dir`. `owner` is its user on the host."""
    linux.mount("tmpfs", spec.mount_dir, "size=16m,mode=755")
    os.chdir(spec.mount_dir)
    if owner and covered_proc_paths():
        _mount_whole_proc()
    if spec.image is None:
        os.mkdir("rootfs")
        _add_files(spec, "rootfs")
        chown_tree("rootfs", owner, owner)
        return
    status = os.stat(spec.image[0])
    users = ImageIdMap(spec.config["linux"]["uidMappings"], status.st_uid)
    gids = spec.config["linux"]["gidMappings"]
    # The further groups of an account are those of the host, and not those of the image.
    groups = ImageIdMap(gids if has_range(spec.config) else gids[:1], status.st_gid)
    _fill_layer(spec, owner, users, groups)
    mount_layers("rootfs", spec.image, spec.writable_layer, spec.state_dir, users, groups)


def covered_proc_paths() -> list[str]:
    """Return the mounts that hide a part of /proc, as NVIDIA's container runtime makes them.

    Linux lets a user namespace mount a procfs only if it can already see a whole one.
    """
    return [path for path in linux.mounts() if path.startswith("/proc/") and path != _BINFMT]


def _mount_whole_proc() -> None:
    """Mount a procfs that only root can reach. Without the right to do so, crun says why."""
    os.mkdir("private", 0o700)
    os.mkdir("private/proc")
    with suppress(PermissionError):
        linux.mount("proc", "private/proc", "")


def mount_layers(
    name: str, lower: Layers, upper: str, state_dir: str, users: ImageIdMap, groups: ImageIdMap
) -> None:
    """Mount an overlay in which the files of the node's cache belong to the container's users.

    Args:
        name: The mount point to create in the current directory.
        lower: The read-only directories.
        upper: Receives only what the container changes, as whole files at their own paths.
        state_dir: A private directory on the file system of `upper`.
        users: Translates the user IDs of `lower`.
        groups: Translates its group IDs.

    Raises:
        OSError: The kernel or the file system has no such overlay.
    """
    work = f"{state_dir}/{name}.work"
    os.mkdir(name)
    if users.root == 0:  # The agent is not root, so its own user namespace maps the files.
        # `userxattr` (Linux 5.11) implies `_WHOLE_FILES`.
        _mount_overlay(name, lower, upper, work, "userxattr")
        return
    try:
        mapped = tuple(f"{name}.mapped-{index}" for index in range(len(lower)))
        for layer, target in zip(lower, mapped, strict=True):
            os.mkdir(target)
            _mount_idmapped(layer, target, users, groups)
        _mount_overlay(name, mapped, upper, work, _WHOLE_FILES)
    except OSError:  # Linux before 5.19.
        owned = f"{name}.owned"
        _mount_with_new_owners(owned, lower, f"{state_dir}/{owned}", users, groups)
        # A volatile mount that has failed can leave its work directory unusable.
        _mount_overlay(name, (owned,), upper, f"{work}-2", _WHOLE_FILES)


def _fill_layer(spec: ContainerSpec, owner: int, users: ImageIdMap, groups: ImageIdMap) -> None:
    """Add the sandbox's entries to the writable layer, with the owners and modes of the image.

    They replace what a snapshot has at their paths, so none of its links is followed. The mount
    points also hide links of the image, which could divert a mount that hides files.
    """
    layer = spec.writable_layer
    os.makedirs(layer, exist_ok=True)
    os.lchown(layer, users.root, groups.root)
    files = {*spec.files, *spec.links}
    mounts = (each["destination"] for each in spec.config["mounts"] if each["type"] != "bind")
    of_root = with_parents((*files, *mounts))
    paths = sorted(of_root | with_parents(spec.directories))
    for number, path in enumerate(paths):
        found = status_of((layer,), path)
        is_usable = found is not None and stat.S_ISDIR(found.st_mode) and path not in files
        if not is_usable and os.path.lexists(layer + path):
            os.rename(layer + path, f"{spec.state_dir}/replaced-{number}")
        if path not in files:
            os.makedirs(layer + path, exist_ok=True)
    _add_files(spec, layer)
    for path in paths:
        covered = status_of(spec.image or (), path)
        if covered and stat.S_IFMT(covered.st_mode) == stat.S_IFMT(os.lstat(layer + path).st_mode):
            os.lchown(
                layer + path, users.translate(covered.st_uid), groups.translate(covered.st_gid)
            )
            os.chmod(layer + path, stat.S_IMODE(covered.st_mode))
        elif path in of_root:
            os.lchown(layer + path, users.root, groups.root)
        else:
            os.lchown(layer + path, owner, owner)


def with_parents(paths: Iterable[str]) -> set[str]:
    """Return absolute paths and all their parents, except the root."""
    names = ((f"/{name}" for name in path.split("/") if name) for path in paths)
    return {parent for each in names for parent in itertools.accumulate(each)}


def _mount_with_new_owners(
    name: str, lower: Layers, directory: str, users: ImageIdMap, groups: ImageIdMap
) -> None:
    """Change each file's owner in an overlay. With `metacopy` (Linux 4.19), that copies no data."""

    def chown(parent: int, entry: os.DirEntry[str]) -> None:
        status = entry.stat(follow_symlinks=False)
        uid, gid = users.translate(status.st_uid), groups.translate(status.st_gid)
        os.chown(entry.name, uid, gid, dir_fd=parent, follow_symlinks=False)

    os.mkdir(name)
    os.mkdir(directory)
    project_quota.release_file(directory)  # The task has not written these files.
    os.mkdir(f"{directory}/upper")
    _mount_overlay(name, lower, f"{directory}/upper", f"{directory}/work", "metacopy=on")
    for_each(name, chown)


def _mount_overlay(target: str, lower: Layers, upper: str, work: str, features: str) -> None:
    """Mount an overlay whose changes need not survive a crash of the host. Creates `work`."""
    os.mkdir(work)
    options = f"lowerdir={':'.join(map(_alias, lower))},upperdir={_alias(upper)}"
    options += f",workdir={_alias(work)},index=off,xino=off,{features}"
    try:
        # Without `volatile` (Linux 5.10), the container's exit would flush the whole disk.
        linux.mount("overlay", target, f"{options},volatile")
    except OSError:
        linux.mount("overlay", target, options)


def _alias(path: str) -> str:
    """Return a short link to a path. Options cannot hold every character, and must fit a page."""
    name = str(next(_ALIASES))
    os.symlink(path, name)
    return name


def _mount_idmapped(source: str, target: str, users: ImageIdMap, groups: ImageIdMap) -> None:
    """Mount `source` so that its files appear to belong to the container's users."""
    pid = os.fork()
    if pid == 0:
        try:
            linux.unshare(linux.CLONE_NEWUSER)
        finally:
            os._exit(0)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # A zombie keeps its user namespace.
    try:
        write_file(f"/proc/{pid}/uid_map", str(users))
        write_file(f"/proc/{pid}/gid_map", str(groups))
        linux.bind_idmapped(source, target, f"/proc/{pid}/ns/user")
    finally:
        os.waitpid(pid, 0)


def _add_files(spec: ContainerSpec, root: str) -> None:
    for path, text in spec.files.items():
        os.makedirs(root + os.path.dirname(path), exist_ok=True)
        write_file(root + path, text)
    for path, target in spec.links.items():
        os.makedirs(root + os.path.dirname(path), exist_ok=True)
        os.symlink(target, root + path)


def write_file(path: str, text: str) -> None:
    """Write a whole file. Raises OSError."""
    with open(path, "wb") as file:
        file.write(os.fsencode(text))
