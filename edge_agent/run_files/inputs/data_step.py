"""The staging step that provides directories, remote inputs and volumes in the work directory."""

import asyncio
import errno
import os
import stat
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import INSIDE
from edge_agent.node_disk.directory_cache import NEEDED_BYTES, DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import BucketMount, Mount, Prepared, StagingContext
from edge_agent.run_files.inputs.input_tree import make_searchable
from edge_agent.run_files.inputs.remote import RemoteInputs
from edge_agent.run_files.inputs.volumes import PathMonitor
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.files import FileStager, space_needed
from edge_agent.run_files.transfer.jobs import (
    CheckMount,
    Object,
    PutObjects,
)
from edge_agent.run_files.transfer.transfers import Transfers
from edge_agent.sandbox.runtime import NO_NETWORK
from edge_agent.supervisor.machine.walk import for_each
from intertie.base import lookup
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model import inputs
from intertie.model.chunks import Extent
from intertie.model.dependencies import INPUT_ROOT, TASK
from intertie.model.manifest import tree_size
from intertie.model.names import TaskName
from intertie.model.partners import federation_of
from intertie.model.pool import NodeCapability
from intertie.model.requires import INPUT_SPACE
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import DataItem, FileRef
from intertie.model.texts import text_error
from intertie.model.units import format_size
from intertie.model.uris import parse_s3
from intertie.model.variables import expand_uri
from intertie.tree.paths import local_name, portable_name
from intertie.tree.reader import RefusedError, TreeReader
from intertie.tree.writer import TreeWriter
from serverlib.model.evidence import Evidence

_WRONG_PATH = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)

ListFiles = Callable[[StagingContext, str, str], Awaitable[tuple[list[FileRef], list[Extent]]]]


class InputStep:
    """Stages `data` and `model_weights`, except plain blobs, which come with `run.files`.

    Args:
        cache: Keeps the directories and downloads.
        chunks: Keeps the blobs of trees, which it fetches from `region`.
        region: The region's blob service.
        transfers: Checks the destinations of outputs.
        remote: Fetches remote inputs.
        paths: Has the operator's volumes.
        list_files: Returns the entries and extents of a `task:` input.
        region_volumes: Has the region's volumes, which take precedence.
        has_sandbox: Whether runs get inputs as mounts. Otherwise they get symbolic links.
    """

    def __init__(
        self,
        cache: DirectoryCache,
        chunks: ChunkCache,
        region: RegionBlobs,
        transfers: Transfers,
        remote: RemoteInputs,
        paths: PathMonitor,
        list_files: ListFiles,
        *,
        region_volumes: PathMonitor | None = None,
        has_sandbox: bool = True,
    ) -> None:
        self._region_volumes = region_volumes
        self._cache = cache
        self._chunks = chunks
        self._region = region
        self._transfers = transfers
        self._remote = remote
        self._paths = paths
        self._list_files = list_files
        self._has_sandbox = has_sandbox

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """See `StagingStep.prepare`."""
        only_caches = run.command.is_preparation
        if not only_caches:
            await self._check_destinations(run)
        mounts, copied_bytes = list(prepared.mounts), 0
        buckets = []
        for kind, items in (
            ("data", run.command.data),
            ("model_weights", run.command.model_weights),
        ):
            for i, item in enumerate(items):
                field = f"{kind}[{i}]"
                item = changed(item, uri=expand_uri(field, item.uri, run.command.execution.env))
                if inputs.is_file_blob(item):
                    continue
                if only_caches:
                    if item.mode != inputs.MOUNT:
                        await self._cached(run, field, item)
                elif item.uri.startswith(inputs.VOLUME):
                    attached = await self._attach_volume(run, field, item)
                    mounts += [each for each in attached if each not in mounts]
                elif item.mode == inputs.MOUNT:
                    bucket = await self._attach_bucket(run, field, item)
                    buckets.append(bucket)
                    mounts.append(Mount(source=run.directories.scratch, target=bucket.target))
                elif (source := await self._cached_if_it_fits(run, field, item)) is None:
                    continue
                elif item.mode == inputs.COPY:
                    run.progress(StagingProgress(ProgressStep.WRITING, field))
                    copied_bytes = await asyncio.to_thread(
                        _copy, run, field, source, inputs.path_of(item), copied_bytes
                    )
                else:
                    mounts += await self._attach_cached(run, item, source)
        return changed(prepared, mounts=tuple(mounts), buckets=tuple(buckets))

    async def _cached_if_it_fits(
        self, run: StagingContext, field: str, item: DataItem
    ) -> Path | None:
        """Fail the task for a bucket that would not fit even if the run had the node to itself."""
        try:
            return await self._cached(run, field, item)
        except IntertieError as exc:
            size = int(exc.metadata.get(NEEDED_BYTES, 0))
            space = max(0, self._cache.capacity_bytes - self._cache.pinned_bytes(run.command))
            if size <= space or not item.uri.startswith(inputs.S3):
                raise
        raise error(
            Reason.TOO_LARGE,
            f"{field}: it has {format_size(size)}, but the node can hold {format_size(space)}.",
            remedy="Set its `mode: mount` to read it from the bucket, or state its `size` to get "
            "a node with more space.",
        )

    async def _cached(self, run: StagingContext, field: str, item: DataItem) -> Path | None:
        """Put an input into the cache, and return its path."""
        if item.uri.startswith(inputs.REMOTE):
            return await self._remote.fetch(run, field, item.uri)
        if item.uri.startswith(TASK):
            return await self._task_output(run, field, item)
        return await self._unpack(run, field, item) if inputs.digest_of(item) else None

    async def _check_destinations(self, run: StagingContext) -> None:
        """Write to each destination now, so that wrong credentials fail before the task runs."""
        command = run.command
        uris = {output.uri: "outputs" for output in command.exports}
        if command.checkpoint_uri:
            uris[f"{command.checkpoint_uri.removesuffix('/')}/"] = "checkpoint"
        for uri, field in uris.items():
            run.progress(StagingProgress(ProgressStep.RESOLVING, field))
            prefix = expand_uri(field, uri, command.execution.env)
            inside = f"{prefix.removesuffix('/')}/.intertie-probe"
            # Without a slash, the URI names a file or a directory. Some stores cannot have both
            # under one name, so the probe goes inside only if it cannot go beside it.
            is_directory = prefix.endswith("/") or prefix.count("/") == 2
            for probe in (inside,) if is_directory else (f"{prefix}.intertie-probe", inside):
                job = PutObjects(objects=(Object(uri=probe),), delete=(probe,))
                try:
                    await self._transfers.run(command, f"{field}.uri", job)
                    break
                except CallerError:
                    if probe == inside:
                        raise

    async def _unpack(self, run: StagingContext, field: str, item: DataItem) -> Path:
        digest = inputs.digest_of(item)
        _, _, name = item.uri.partition("/")

        async def build(target: Path) -> None:
            await self._cache.reserve(target, item.size, item.size)
            files = FileStager(self._chunks, self._region, run, field)
            entries = await files.open(digest)
            if name and [(entry.path, entry.is_file) for entry in entries] != [(name, True)]:
                raise invalid(f"{field}.uri", f"the tree must have only a regular file, {name!r}")
            await self._write(files, target, entries)

        spec = DirectorySpec(field, [item.uri], owner=run.command.task)
        return await self._cache.get(run, spec, build) / name

    async def _task_output(self, run: StagingContext, field: str, item: DataItem) -> Path:
        """The outputs of a task that has succeeded never change, so the URI identifies them."""

        async def build(target: Path) -> None:
            await self._cache.reserve(target, item.size, item.size)
            entries, extents = await self._list_files(run, field, item.uri)
            files = FileStager(self._chunks, self._region, run, field)
            await asyncio.to_thread(files.add_located, entries, extents)
            await self._write(files, target, entries)
            if lookup.is_symlink(target / INPUT_ROOT):
                raise error(Reason.INVALID_FIELD, f"{field}: the input is a symbolic link.")

        spec = DirectorySpec(field, [item.uri], owner=run.command.task)
        return await self._cache.get(run, spec, build) / INPUT_ROOT

    async def _write(self, files: FileStager, target: Path, entries: Sequence[FileRef]) -> None:
        """Write entries into the cache, readable by every run's user."""
        entries = [changed(e, mode=0o555 if e.mode & 0o100 else inputs.READ_ONLY) for e in entries]
        available = await self._cache.reserve(target, tree_size(entries), 0)
        await files.write(target, entries, None, available)
        await asyncio.to_thread(make_searchable, target)
        if self._has_sandbox:  # An overlay shows these modes, with the run's user as the owner.
            await asyncio.to_thread(_set_writable, target, is_writable=True)

    async def _attach_cached(
        self, run: StagingContext, item: DataItem, source: Path
    ) -> list[Mount]:
        """Give a directory an overlay whose changes are stored below its own mount point.

        On the host they are then ordinary files of the work directory, so the disk limit, results
        and snapshots treat them as they treat changes to a copy.
        """
        if not self._has_sandbox and run.uid is None:  # The task's user owns the cache.
            await asyncio.to_thread(_set_writable, source, is_writable=False)
        (mount,) = self._attach(run, item, source)
        point = Path(run.directories.work, local_name(inputs.path_of(item)))
        if self._has_sandbox and stat.S_ISDIR(os.lstat(point).st_mode):
            mount = changed(mount, upper=str(point))
        return [mount]

    async def _attach_bucket(self, run: StagingContext, field: str, item: DataItem) -> BucketMount:
        if run.command.execution.network == NO_NETWORK:
            raise invalid(f"{field}.mode", "mount needs a network, but the region gives it none")
        run.progress(StagingProgress(ProgressStep.RESOLVING, field))
        found = await self._transfers.run(run.command, field, CheckMount(uri=item.uri))
        prefix = "/".join(filter(None, parse_s3(item.uri)))
        if found.is_file:  # rclone mounts only directories.
            prefix, _, name = prefix.rpartition("/")
            target = f"{INSIDE.root}/inputs/{item.name}"
            _link(run, inputs.path_of(item), f"{target}/{name}")
        else:
            target = self._attach(run, item, Path(run.directories.scratch))[0].target
        as_of = run.pins[field] = run.command.pins.get(field) or found.id
        if not as_of.isprintable():
            raise invalid(field, "its pinned time is not a date")
        return BucketMount(target=target, prefix=prefix, region=found.region, as_of=as_of)

    def _attach(self, run: StagingContext, item: DataItem, source: Path) -> list[Mount]:
        path = inputs.path_of(item)
        target = f"{INSIDE.work}/{local_name(path)}"
        if text_error(target):  # The configuration of a container can only hold UTF-8.
            target = f"{INSIDE.root}/inputs/{item.name}"
            _link(run, path, target)
        elif item.uri.startswith(inputs.VOLUME) or lookup.is_dir(source):
            _create(run, FileRef(path=path, directory=True))
        else:
            _create(run, _empty_file(path))
        return [Mount(source=str(source), target=target, writable=item.mode == inputs.WRITE)]

    async def _attach_volume(self, run: StagingContext, field: str, item: DataItem) -> list[Mount]:
        name, path = inputs.volume_of(item)
        paths = self._paths
        if self._region_volumes is not None and name in self._region_volumes.volumes:
            paths = self._region_volumes
        volume = paths.volumes.get(name)
        project = TaskName.parse(run.command.task).project
        if volume is None or federation_of(project) or not {"*", project} & set(volume.projects):
            raise error(Reason.NOT_FOUND, f"{field}: the node has no volume {name} for {project}.")
        if item.mode == inputs.WRITE and not volume.writable:
            raise error(Reason.PERMISSION_DENIED, f"{field}.mode: the volume {name} is read-only.")
        await paths.check(volume.path)
        if problem := paths.problems.get(volume.path):
            message = f"{field}: the volume {name} is unavailable: {problem}."
            raise error(Reason.UNREACHABLE, message, metadata={Evidence.VOLUME: name})
        root = Path(paths.resolved[volume.path])
        if paths is self._region_volumes:
            return [_attach_at_own_path(run, item, paths, root)]
        if not path:
            return [changed(each, is_external=True) for each in self._attach(run, item, root)]
        try:
            real = (await self._paths.probe(str(root / path))).real
            relative = Path(real).relative_to(root)
        except PermissionError:  # A file server can refuse root, and yet admit the run's user.
            relative = Path(path)
        except (OSError, ValueError) as exc:
            if isinstance(exc, OSError) and exc.errno not in _WRONG_PATH:
                raise error(Reason.UNREACHABLE, f"{field}: {item.uri}: {exc}.") from None
            raise error(Reason.NOT_FOUND, f"{field}: the volume {name} has no {path!r}.") from None
        # Another task could replace the path with a link before it is mounted. A link to it is
        # safe, because it is followed inside the sandbox.
        target = f"{INSIDE.root}/volumes/{item.name}"
        _link(run, inputs.path_of(item), portable_name(str(target / relative)))
        writable = item.mode == inputs.WRITE
        return [Mount(source=str(root), target=target, writable=writable, is_external=True)]


def _attach_at_own_path(
    run: StagingContext, item: DataItem, paths: PathMonitor, real: Path
) -> Mount:
    """The agent does not look into the volume, because its errors would reveal private names."""
    name, path = inputs.volume_of(item)
    target = paths.volumes[name].path
    _link(run, inputs.path_of(item), str(Path(portable_name(target), path)))
    # A path has only one mount, even if several inputs name it.
    written = inputs.written_volumes(*run.command.data, *run.command.model_weights)
    writable = any(paths.volumes[each].path == target for each in paths.volumes.keys() & written)
    return Mount(source=str(real), target=target, writable=writable, is_external=True)


def with_input_space(capability: NodeCapability, capacity_bytes: int) -> NodeCapability:
    """Advertise how much input the node can hold."""
    tags = {**capability.sandbox_tags, INPUT_SPACE: str(inputs.rounded_mib(capacity_bytes))}
    return changed(capability, sandbox_tags=tags)


def _set_writable(root: Path, *, is_writable: bool) -> None:
    """Set or clear the owner's write permission in a cached file or tree. Blocks."""

    def chmod(name: str | Path, mode: int, parent: int | None = None) -> None:
        if not stat.S_ISLNK(mode) and bool(mode & stat.S_IWUSR) != is_writable:
            os.chmod(name, mode ^ stat.S_IWUSR, dir_fd=parent)

    def visit(parent: int, entry: os.DirEntry[str]) -> None:
        chmod(entry.name, entry.stat(follow_symlinks=False).st_mode, parent)

    chmod(root, root.lstat().st_mode)
    if lookup.is_dir(root):
        for_each(str(root), visit)


def _empty_file(path: str) -> FileRef:
    return FileRef(path=path, sha256="0" * 64)


def _link(run: StagingContext, path: str, target: str) -> None:
    """Link a path of the work directory to a path of the sandbox. Both are protocol text."""
    relative = os.path.relpath(target, Path(INSIDE.work, path).parent)
    _create(run, FileRef(path=path, symlink=relative))


def _create(run: StagingContext, entry: FileRef) -> None:
    """Create a link or a mount point in the work directory."""
    writer = TreeWriter(Path(run.directories.work), [entry], run.uid)
    with writer.parents() as parents:
        for file in writer.files:
            writer.put(parents, file, b"")
    writer.finish()


def _copy(run: StagingContext, field: str, source: Path, path: str, copied_bytes: int) -> int:
    """Give the run a writable copy of a cached file or directory. Blocks.

    Returns:
        The size of this copy plus `copied_bytes`, the size of the earlier ones.
    """
    try:
        entries = TreeReader(source).scan().entries if lookup.is_dir(source) else ()
    except RefusedError as exc:
        raise error(Reason.TOO_LARGE, f"{field}.mode: cannot copy it: {exc}.") from None
    sources = {f"{path}/{entry.path}": source / local_name(entry.path) for entry in entries}
    copies = [
        changed(
            e,
            path=f"{path}/{e.path}",
            sha256="0" * 64 * e.is_file,
            mode=e.mode | 0o200,
            hardlink="",
        )
        for e in entries
    ] or [FileRef(path=path, directory=True)]
    if not lookup.is_dir(source):
        sources, copies = {path: source}, [changed(_empty_file(path), size=source.stat().st_size)]
    writer = TreeWriter(Path(run.directories.work), copies, run.uid)
    size = copied_bytes + space_needed(field, writer)
    if size > run.command.disk:
        message = f"{field}.mode: the copies of the inputs need at least {format_size(size)}."
        raise error(Reason.TOO_LARGE, message, remedy="Raise resources.disk.")
    for entry in writer.files:
        writer.copy(entry, sources[entry.path])
    writer.finish()
    return size
