"""Copy one path from all members of an array, whether they still run or have ended."""

import asyncio
import posixpath
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.outputs import TaskOutput
from intertie.model.spec import FileRef
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.sdk.calls.array_outputs import download_array_outputs, list_array_outputs
from intertie.sdk.calls.checkpoints import OUTPUT_DIRECTORY, WORK_DIRECTORY
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.upload import OnProgress, Progress
from intertie.sdk.client import Client
from intertie.sdk.tunnel.archive import CopyResult, stays_inside
from intertie.sdk.tunnel.copy import name_of_copy
from intertie.tree.download import is_in_use

MAX_CONCURRENT = 4
FileT = TypeVar("FileT", bound=FileRef)


async def copy_from_array(
    client: Client,
    array: Task,
    source: str,
    target: Path,
    *,
    rank: int = 0,
    force: bool = False,
    on_progress: OnProgress | None = None,
) -> CopyResult:
    """Copy `source` of each member into `target/INDEX/`, as `Client.copy_from_task` does.

    A member that does not run gives what it has left in its outputs, or else on its disk. A member
    whose copy fails is listed in `skipped` of the result, and does not stop the others.
    """
    assert array.members is not None, "it is an array"
    members = [m async for m in client.list_members(array, created_only=True) if _has_started(m)]
    copies = {
        member.index: _MemberCopy(client, source, target / str(member.index), rank, force)
        for member in members
    }
    # The outputs combine the ranks, and rank 0 keeps its paths.
    ended = [] if rank else [member for member in members if not _is_running(member)]
    copied = await _copy_outputs(client, array, ended, copies, target)
    total = CopyResult()
    pending = iter(members)

    async def copy_pending() -> None:
        for member in pending:
            result = copied.get(member.index) or await copies[member.index].run(member)
            total.files += result.files
            total.size += result.size
            total.skipped += [f"{member.display_name}: {each}" for each in result.skipped]
            total.warnings += [f"{member.display_name}: {each}" for each in result.warnings]
            if on_progress is not None:
                on_progress(Progress(total.size, total.size))

    await run_concurrently(copy_pending() for _ in range(MAX_CONCURRENT))
    if waiting := array.members.size - len(members):
        total.warnings.append(f"{waiting} of {array.members.size} members have not started")
    return total


async def _copy_outputs(
    client: Client,
    array: Task,
    members: Sequence[Task],
    copies: Mapping[int, "_MemberCopy"],
    target: Path,
) -> dict[int, CopyResult]:
    """Copy from all members at once that have the path in their outputs, and return their results.

    After an error there are none. Each member is then tried alone, so only the faulty ones fail.
    """
    listed = defaultdict[int, list[TaskOutput]](list)
    results: dict[int, CopyResult] = {}
    selected: list[TaskOutput] = []
    try:
        for output in await list_array_outputs(client.connection, array, members):
            index, _, path = output.path.partition("/")
            listed[int(index)].append(changed(output, path=path))
        for number, outputs in listed.items():
            copy = replace(copies[number], result=CopyResult())
            if own := copy.select_outputs(outputs):
                selected += [changed(each, path=f"{number}/{each.path}") for each in own]
                results[number] = copy.result
        by_index = {member.index: member for member in members}
        if selected:
            await download_array_outputs(
                client.connection, array, by_index, selected, target, None, force=True
            )
    except IntertieError:
        return {}
    return results


def _has_started(member: Task) -> bool:
    return any(run.started_ms or run.checkpoint for run in member.runs)


def _is_running(member: Task) -> bool:
    return member.run is not None and member.run.state in (RunState.RUNNING, RunState.STOPPING)


@dataclass(slots=True)
class _MemberCopy:
    client: Client
    source: str
    directory: Path
    rank: int
    force: bool
    result: CopyResult = field(default_factory=CopyResult)

    async def run(self, member: Task) -> CopyResult:
        name = str(member.name)
        try:
            await asyncio.to_thread(self.directory.mkdir, parents=True, exist_ok=True)
        except OSError as exc:
            raise invalid("target", f"{exc.filename}: {exc.strerror}") from None
        try:
            if _is_running(member):
                try:
                    return await self.client.copy_from_task(
                        name, self.source, self.directory, rank=self.rank, force=self.force
                    )
                except IntertieError:
                    if _is_running(await self.client.get_task(name)):
                        raise
            await self._copy_stored(name)
        except IntertieError as exc:
            return CopyResult(skipped=[exc.message])
        return self.result

    async def _copy_stored(self, name: str) -> None:
        """Download with `force`, which replaces an earlier copy. `_select` guards hidden paths."""
        place, path = _stored_path(self.source)
        outputs = [] if self.rank else [each async for each in self.client.list_outputs(name)]
        if selected := self.select_outputs(outputs):
            await self.client.download_outputs(name, self.directory, selected, force=True)
            return
        try:
            disk = await self.client.get_checkpoint(name, rank=self.rank)
        except IntertieError as exc:
            if exc.reason is not Reason.NOT_FOUND:
                raise
        else:
            for prefix, saved in disk.directories.items():
                if saved == place and (files := self._select(disk.files, prefix + path)):
                    self.result.warnings += await self.client.download_checkpoint(
                        changed(disk, files=tuple(files)), self.directory, force=True
                    )
                    return
        message = f"it does not run, and has {self.source!r} neither in its outputs nor on its disk"
        raise error(Reason.NOT_FOUND, message)

    def select_outputs(self, outputs: Sequence[TaskOutput]) -> list[TaskOutput]:
        """Return the outputs to copy, with their local names, and count them in `result`."""
        return self._select(outputs, _stored_path(self.source)[1])

    def _select(self, entries: Sequence[FileT], path: str) -> list[FileT]:
        """Return the entries at or below a path, with the names that a live copy gives them."""
        prefix = path and path.removesuffix("/") + "/"
        name = name_of_copy(self.source)
        allows_hidden = self.force or not is_in_use(self.directory)
        selected = []
        for entry in entries:
            below = entry.path[len(prefix) :]
            local = posixpath.normpath(f"{name}/{below}")
            if not f"{entry.path}/".startswith(prefix) or local == ".":
                continue
            if entry.symlink and not (below and stays_inside(entry.symlink, below.count("/"))):
                self.result.skipped.append(f"{local[:500]}: a link that leaves the copy")
            elif not allows_hidden and any(map(_is_hidden, (below, entry.symlink))):
                self.result.skipped.append(f"{local[:500]}: a hidden path; pass --force")
            else:
                selected.append(changed(entry, path=local, hardlink=""))
                self.result.files += entry.is_file
                self.result.size += entry.size
        return selected


def _is_hidden(path: str) -> bool:
    return any(name.startswith(".") and name not in (".", "..") for name in path.split("/"))


def _stored_path(source: str) -> tuple[str, str]:
    """Return the directory of a run that a path is in, and the path from there."""
    path = posixpath.normpath(posixpath.join("/intertie/work", source.removeprefix("~/"))) + "/"
    if path.startswith("/intertie/out/"):
        return OUTPUT_DIRECTORY, path.removeprefix("/intertie/out/")
    return WORK_DIRECTORY, path.removeprefix("/intertie/work/")
