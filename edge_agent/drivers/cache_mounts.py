"""Find where the directories of `run.caches` are in a run's sandbox, and mount them there."""

import os
import stat
from pathlib import Path

from edge_agent.node_disk.directories import INSIDE, RunDirectories, has_entries
from edge_agent.node_disk.steps import Prepared
from edge_agent.sandbox import image, oci
from edge_agent.supervisor.container.layers import names_in, status_of
from edge_agent.supervisor.container.spec import ContainerSpec, OverlayMount
from edge_agent.supervisor.protocol import SHARED_TMP
from intertie.errors import invalid
from intertie.model.texts import text_error
from intertie.tree.paths import open_parent


def with_caches(
    container: ContainerSpec,
    paths: tuple[str, ...],
    prepared: Prepared,
    directories: RunDirectories,
    *,
    home: str,
    uid: int | None,
) -> tuple[ContainerSpec, str]:
    """Add `run.caches` to the container of a staged run, and return it with lines of warnings.

    Raises:
        CallerError: A path cannot be a mount point. A failed mount would blame the node.
    """
    layers = list(container.layers)
    parents = list(container.directories)
    warnings = ""
    for number, (path, lower) in enumerate(zip(paths, prepared.caches, strict=False)):
        field = f"run.caches[{number}]"
        expanded = home + path[1:] if path.startswith("~/") else path
        target = "/" + os.path.normpath(Path(INSIDE.work, expanded)).lstrip("/")
        if container.image and not Path(target).is_relative_to(INSIDE.root):
            target = "/" + "/".join(image.locate(container.image, target)[0])
        if problem := text_error(target) or _conflict(container, Path(target)):
            raise invalid(field, f"{path!r} {problem}; choose another directory")
        try:
            if _create_mount_point(container, directories, Path(target), uid):
                warnings += f"warning: {field}: the cache hides the files that are in {target}\n"
        except NotADirectoryError:
            raise invalid(field, f"{path!r} leads through a file or a symbolic link") from None
        if not Path(target).is_relative_to(INSIDE.root):
            parents.append(str(Path(target).parent))
        upper = f"{directories.cache_changes}/{number}"
        container.config["mounts"].append(oci.bind(upper, target, writable=True))
        layers.append(OverlayMount(target, lower, upper, is_cache=True))
    return container._replace(layers=layers, directories=parents), warnings


def _conflict(container: ContainerSpec, target: Path) -> str:
    parents = set(map(str, target.parents))
    if INSIDE.root in parents and parents.isdisjoint(INSIDE.task_owned()):
        return f"is reserved, because it is in {INSIDE.root}"
    mounts = (mount["destination"] for mount in container.config["mounts"])
    for other in (*mounts, *container.files, *container.links):
        is_below = other in parents and other not in (INSIDE.root, *SHARED_TMP)
        if is_below or Path(other).is_relative_to(target):
            return f"overlaps with {other}, which the sandbox provides"
    return ""


def _create_mount_point(
    container: ContainerSpec, directories: RunDirectories, target: Path, uid: int | None
) -> bool:
    """Return whether it has files. The runtime would give new parents to the image's root."""
    if target.is_relative_to(INSIDE.root):
        path = target.relative_to(INSIDE.root)
        with open_parent(Path(directories.root), f"{path}/", create=True, uid=uid):
            return has_entries(f"{directories.root}/{path}")
    mounts = {Path(mount["destination"]) for mount in container.config["mounts"]}
    if not container.image or not mounts.isdisjoint(target.parents):
        return False
    in_image = (status_of(container.image, str(each)) for each in (target, *target.parents))
    if any(each and not stat.S_ISDIR(each.st_mode) for each in in_image):
        raise NotADirectoryError
    return any(names_in(image.locate(container.image, str(target))[1]))
