"""Check the names and paths in a start command, before any part of the agent sees it.

The agent joins them to directories of its host, usually as root. The federation and the region
validate a task's spec, but a node must not depend on that. Only rules about paths are repeated
here, so that a region of another version may accept other specs.
"""

import posixpath
import re
from collections.abc import Iterator

from intertie.errors import IntertieError
from intertie.model.inputs import path_of, volume_of
from intertie.model.names import TaskName
from intertie.model.spec import RunSpec
from intertie.model.task import manifests_of
from intertie.model.texts import relative_path_error
from serverlib.model.agent_session import StartRun

_DIGEST = re.compile(r"[0-9a-f]{64}")


def unsafe_path_error(command: StartRun) -> str:
    """Return which field of a command could lead outside the run's directories, or ""."""
    try:
        TaskName.parse(command.task, "task")
    except IntertieError as exc:
        return exc.message
    for field, path in (*_paths_of_command(command), *_paths_of_run(command.execution)):
        if path not in ("", ".") and (problem := relative_path_error(path)):
            return f"{field}: {problem}"
    digests = {ref.sha256: "run.files" for ref in command.execution.files}
    digests |= dict.fromkeys(manifests_of(command.checkpoint), "checkpoint")
    for digest, field in digests.items():
        if digest and not _DIGEST.fullmatch(digest):
            return f"{field}: {digest[:80]!r} is not a SHA-256 digest"
    return ""


def _paths_of_command(command: StartRun) -> Iterator[tuple[str, str]]:
    for entry in command.sharing.directories if command.sharing else ():
        yield "gang.shared", entry
    for pattern in (*command.outputs, *(each.path for each in command.exports)):
        yield "outputs", pattern
    for field, items in (("data", command.data), ("model_weights", command.model_weights)):
        for item in items:
            yield f"{field}.name", item.name
            yield f"{field}.path", path_of(item)
            yield f"{field}.uri", volume_of(item)[1]


def _paths_of_run(run: RunSpec) -> Iterator[tuple[str, str]]:
    """Caches, and the `cwd` of an image, may be absolute, because they are in the sandbox."""
    for ref in run.files:
        yield "run.files", ref.path
        yield "run.files", ref.hardlink
    for path in run.caches:
        yield "run.caches", path.removesuffix("/").removeprefix("/")
    cwd = posixpath.normpath(run.cwd)
    yield "run.cwd", cwd.lstrip("/") if run.image else cwd
    if run.python is not None:
        yield "run.python.file", run.python.file
    for path in run.build.files if run.build else ():
        yield "run.build.files", path
