"""Give tasks the current files of a workspace (docs/tasks/workspaces.md).

The client reads `task:WORKSPACE/PATH` from the home with its user's rights, and uploads it like a
local path. So the input is a new tree, and its readers get no access to the home or its bundles.
"""

import logging
import posixpath
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import accumulate

from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.formats.run_status import format_condition
from intertie.model.dependencies import split_task_uri
from intertie.model.inputs import BLOB, TREE_FILE, items_of
from intertie.model.manifest import MAX_FILES, tree_size
from intertie.model.secrets import INPUT_CREDENTIAL_PATHS
from intertie.model.snapshot_choice import older_copy_notice
from intertie.model.spec import DataItem, FileRef, TaskSpec
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.model.units import format_size
from intertie.model.workspaces import Workspace, WorkspaceState, older_home_remedy
from intertie.sdk.calls.checkpoints import open_trees
from intertie.sdk.calls.packing import Packed
from intertie.sdk.connection import Connection
from intertie.tree.packer import repack
from intertie.tree.reader import broken_links

_HOME = "/intertie/checkpoint"
"""The path of the home inside a workspace, which absolute links use."""
_MAX_LINKS = 40

_log = logging.getLogger("intertie.files")


def check_paths(workspace: Workspace, specs: Iterable[TaskSpec]) -> None:
    """Raise INVALID_FIELD unless each input of linked specs from a home names one fixed path."""
    for field, item in (pair for spec in specs for pair in items_of(spec)):
        upstream, path = split_task_uri(item.uri)
        if upstream == workspace.task.id and not path:
            problem = "must name a directory or file, because the rest of the home is private"
            raise invalid(f"{field}.uri", problem, remedy=f"Write task:{workspace.name}/PATH.")
        if upstream == workspace.task.id and "${" in path:
            remedy = "Name the directory above, and use the variable in the command."
            raise invalid(f"{field}.uri", "a path in a home cannot have a variable", remedy=remedy)


def check_saved(workspace: Workspace) -> None:
    """Raise unless the last save of a workspace has its newest files."""
    name = workspace.name
    checkpoint = workspace.task.checkpoint
    if checkpoint is None:
        remedy = f"Put files into it first: intertie workspace open {name}"
        raise error(Reason.NOT_FOUND, f"The workspace {name} has no saved home.", remedy=remedy)
    if notice := older_copy_notice(workspace.task):
        raise error(Reason.WRONG_STATE, notice, remedy=older_home_remedy(name))
    if workspace.unsaved or workspace.state is WorkspaceState.UNKNOWN:
        why = format_condition(workspace.unsaved) if workspace.unsaved else "it is unreachable"
        raise error(
            Reason.WRONG_STATE,
            f"The last save of {name} may have old files: {why}.",
            remedy="Start it and check the files. To use that save anyway, set "
            f"`resume_from: {name}@{checkpoint.token.epoch.n}`.",
        )


async def share_inputs(
    connection: Connection,
    home: Task,
    specs: Sequence[TaskSpec],
    upload: Callable[[Packed], Awaitable[object]],
) -> list[TaskSpec]:
    """Replace the inputs of linked specs from a saved home with uploads.

    Raises:
        IntertieError: NOT_FOUND for a path that the home lacks; RESIDENCY_VIOLATION if this client
            may not read the home; an error of `upload`.
    """
    assert home.checkpoint is not None, "the home has been saved"
    contents, (entries,) = await open_trees(connection, home, [home.checkpoint.manifest])

    async def share(spec: TaskSpec, field: str, item: DataItem) -> DataItem:
        upstream, path = split_task_uri(item.uri)
        if upstream != home.id:
            return item
        name, selected = select_shared(entries, path, f"{field}.uri")
        size = tree_size(selected)
        notice = "copying %s (%s) from the home of %s; your project can read the copy"
        _log.warning(notice, path, format_size(size), home.display_name)
        blobs = await repack(selected, contents)
        sources = {FileRef(path=path, sha256=blob.sha256, size=blob.size): blob for blob in blobs}
        await upload(Packed(spec, sources))  # The reader's residency selects the store.
        return changed(item, uri=f"{BLOB}{blobs[-1].sha256}/{name}", size=max(size, 1))

    shared = []
    for spec in specs:
        items = tuple([await share(spec, field, item) for field, item in items_of(spec)])
        count = len(spec.data)
        shared.append(changed(spec, data=items[:count], model_weights=items[count:]))
    return shared


def select_shared(home: Sequence[FileRef], path: str, field: str) -> tuple[str, list[FileRef]]:
    """Return `TREE_FILE` and a file of a home, or "" and a directory without its credentials.

    Links in `path` are followed, but those below it are not. Raises NOT_FOUND or TOO_LARGE.
    """
    root = _resolve({entry.path: entry.symlink for entry in home if entry.symlink}, path)
    found = [entry for entry in home if f"{entry.path}/".startswith(f"{root}/")]
    if not found:
        message = f"{field}: the home has no {path!r}."
        raise error(Reason.NOT_FOUND, message, remedy="Give a path that leads into the home.")
    if len(found) > MAX_FILES:
        message = f"{field}: {path!r} has more than {MAX_FILES} files and directories."
        raise error(Reason.TOO_LARGE, message, remedy="Name a smaller directory, or an archive.")
    if found[0].path == root and found[0].is_file:
        return TREE_FILE, [changed(found[0], path=TREE_FILE, hardlink="")]
    selected, credentials = [], []
    inodes: dict[str, str] = {}  # The old name in a hard link can be a private path.
    for entry in (entry for entry in found if entry.path != root):
        below = entry.path.removeprefix(f"{root}/")
        if any(f"/{name}/" in f"/{below}/" for name in INPUT_CREDENTIAL_PATHS):
            credentials.append(repr(entry.path))
        else:
            first = inodes.setdefault(entry.hardlink or entry.path, below)
            selected.append(changed(entry, path=below, hardlink="" if first == below else first))
    if credentials:
        notice = "%s: not copied, because they may contain credentials (use run.secrets): %s"
        _log.warning(notice, field, abbreviated(credentials))
    if links := [f"{link.path!r} -> {link.symlink!r}" for link in broken_links(selected)]:
        _log.warning("%s: links copied without their targets: %s", field, abbreviated(links))
    return "", selected


def _resolve(links: Mapping[str, str], path: str) -> str:
    """Return a path without links, or "" for a loop."""
    for _ in range(_MAX_LINKS):
        prefixes = accumulate(path.split("/"), "{}/{}".format)
        if (link := next((each for each in prefixes if each in links), None)) is None:
            return path
        target = posixpath.join(_HOME, posixpath.dirname(link), links[link])
        path = posixpath.relpath(target + path.removeprefix(link), _HOME)
    return ""
