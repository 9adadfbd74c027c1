"""Give tasks the current files of a workspace (docs/tasks/workspaces.md).

For `task:WORKSPACE/PATH`, a small task resumes from the home and copies the path to its outputs.
The input then names that task. So the server applies its rules for homes and for outputs, the
reader's region never gets the rest of the home, and no file passes through the client.
"""

import logging
from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.run_status import format_condition
from intertie.model.dependencies import split_task_uri
from intertie.model.inputs import items_of
from intertie.model.requires import SANDBOX
from intertie.model.spec import CheckpointSpec, FileRef, Resources, RunSpec, TaskSpec
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.model.variables import escape_variables
from intertie.model.workspaces import HOME_COPY_VARIABLE, Workspace, WorkspaceState
from intertie.sdk.calls.checkpoints import read_checkpoint
from intertie.sdk.connection import Connection
from intertie.tree.reader import broken_links

_CREDENTIALS = (".env", ".env.local", ".netrc", ".ssh", ".aws", ".git-credentials", ".git/config")
"""Colleagues can read the copy, so it has these only if the input names one of them."""
_IS_CREDENTIAL = " -o ".join(f"-path '*/{name}'" for name in _CREDENTIALS)
# The task has its own copy of the home. It deletes first, because a failed run has outputs too.
_COPY = f"""\
for path; do
  find -H "$INTERTIE_CHECKPOINT_DIR/$path" -mindepth 1 '(' {_IS_CREDENTIAL} ')' -prune \\
    -exec echo not copied: {{}} ';' -exec rm -rf {{}} +
  mkdir -p "$(dirname "$INTERTIE_OUTPUT_DIR/$path")"
  cp -RHp "$INTERTIE_CHECKPOINT_DIR/$path" "$INTERTIE_OUTPUT_DIR/$path"
done
"""
_MAX_SPARE_BYTES = 2 << 30
"""Small files need more disk space than their size."""
_log = logging.getLogger("intertie.files")


def paths_in(workspace: Workspace, specs: Iterable[TaskSpec]) -> dict[str, str]:
    """Return the paths that linked specs read from a home, each with the field that names it."""
    fields = {}
    for field, item in (pair for spec in specs for pair in items_of(spec)):
        upstream, path = split_task_uri(item.uri)
        if upstream != workspace.task.id:
            continue
        if "${" in path:  # The members of an array choose from the directory above.
            path = path.partition("${")[0].rpartition("/")[0]
        if not path:
            problem = "must name a directory or file, because the rest of the home is private"
            raise invalid(f"{field}.uri", problem, remedy=f"Write task:{workspace.name}/PATH.")
        fields[path] = f"{field}.uri"
    return fields


def check_saved(workspace: Workspace) -> None:
    """Raise unless the last save of a workspace has its newest files."""
    name = workspace.name
    checkpoint = workspace.task.checkpoint
    if checkpoint is None:
        remedy = f"Put files into it first: intertie workspace open {name}"
        raise error(Reason.NOT_FOUND, f"The workspace {name} has no saved home.", remedy=remedy)
    if workspace.unsaved or workspace.state is WorkspaceState.UNKNOWN:
        why = format_condition(workspace.unsaved) if workspace.unsaved else "it is unreachable"
        raise error(
            Reason.WRONG_STATE,
            f"The last save of {name} may have old files: {why}.",
            remedy="Start it and check the files. To use that save anyway, set "
            f"`resume_from: {name}@{checkpoint.token.epoch.n}`.",
        )


async def check_paths(connection: Connection, home: Task, fields: dict[str, str]) -> None:
    """Raise NOT_FOUND for a path of `paths_in` that the home lacks, and log what is not copied."""
    try:
        files = (await read_checkpoint(connection, home, rank=0, previous=False)).files
    except IntertieError as exc:
        if exc.reason is Reason.RESIDENCY_VIOLATION:
            return  # This client may not see the names. The copy reports a missing one.
        raise
    for path, field in fields.items():
        is_behind_link = any(file.symlink and path.startswith(f"{file.path}/") for file in files)
        if not is_behind_link and not any(f"{file.path}/".startswith(f"{path}/") for file in files):
            message = f"{field}: the home of {home.display_name} has no {path!r}."
            raise error(Reason.NOT_FOUND, message, remedy="Give a path relative to the home.")
        _log_omissions(field, [file for file in files if file.path.startswith(f"{path}/")], path)


def _log_omissions(field: str, files: Sequence[FileRef], directory: str) -> None:
    credentials = [
        repr(file.path)
        for file in files
        if any(f"/{name}/" in f"{file.path.removeprefix(directory)}/" for name in _CREDENTIALS)
    ]
    if credentials:
        notice = "%s: not copied, because they may contain credentials (use run.secrets): %s"
        _log.warning(notice, field, abbreviated(credentials))
    if links := [f"{link.path!r} -> {link.symlink!r}" for link in broken_links(files)]:
        _log.warning("%s: links copied without their targets: %s", field, abbreviated(links))


def copy_spec(workspace: Workspace, paths: Sequence[str], reader: TaskSpec) -> TaskSpec:
    """Return the task whose outputs are these paths of a saved home."""
    home = workspace.task.checkpoint
    origin = workspace.task.checkpoint_origin
    assert home is not None, "the home has been saved"
    spec = workspace.spec
    outermost = [p for p in paths if set(paths).isdisjoint(map(str, PurePosixPath(p).parents))]
    spare_bytes = min(spec.resources.filled().disk, _MAX_SPARE_BYTES)
    placement = spec.placement
    if origin and not placement.only and origin.region not in placement.never:
        placement = changed(placement, prefer=(origin.region,))
    # The home may hold copies of the workspace's inputs, so their data classes count too.
    # A task without inputs has only one class. The server refuses the copy if there are more.
    classes = {item.data_class for _, item in items_of(spec)} | {spec.residency.data_class}
    return TaskSpec(
        name=copy_name(workspace),
        run=RunSpec(
            command=("sh", "-ec", _COPY, "sh", *map(escape_variables, outermost)),
            env={HOME_COPY_VARIABLE: "1"},
        ),
        resources=Resources(cpu=250, memory=128 << 20, disk=2 * home.size + spare_bytes),
        requires=(SANDBOX,),
        resume_from=str(workspace.task.name),
        checkpoint=CheckpointSpec(ignore=("*",), copies=1),
        residency=changed(spec.residency, data_class=max(classes)),
        placement=placement,
        accept_writers=reader.accept_writers,
        priority=reader.priority,
    )


def copy_name(workspace: Workspace) -> str:
    """Return the name of the tasks that copy from a home. No workspace can have this name."""
    return f"{workspace.name}.files"
