"""Save the home of a workspace as a snapshot.

The rules for the checkpoints of training do not apply: every file is saved, whatever its name, and
an empty home is a valid state. Only one bundle is in memory at a time.
"""

import asyncio
import hashlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from edge_agent.domain.events import SavedCheckpoint, SnapshotTaken, TakeSnapshot
from edge_agent.run_files.blobs import RegionBlobs
from edge_agent.run_files.chunks import ChunkReader
from edge_agent.run_files.snapshot_cache import SnapshotCache
from edge_agent.run_files.sources import Bytes, task_files
from edge_agent.staging.home_reader import HomeEntry, HomeReader
from intertie.base.background import wait_all
from intertie.base.interfaces import NS_PER_MS, NS_PER_S, Clock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.chunks import CHUNK_BYTES, digest_of_chunks
from intertie.model.manifest import MAX_BYTES, MAX_FILES, Manifest, encode_manifest
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.tree.bundle import bundle_path
from intertie.tree.reader import RefusedError, TreeReader

_PASSES = 3
_FINAL_RETRIES_S = (0, 5, 15, 45, 120)
_RECENT_MS = 60_000
"""A file that changed this recently is read again next time. Further writes within a clock tick,
or to a mapped page before its writeback, do not change its times."""


class _Part(NamedTuple):
    """An uploaded bundle or large file."""

    ref: FileRef
    chunks: tuple[str, ...] = ()


class HomeSaver:
    """Uploads what has changed in the home of one run."""

    def __init__(
        self, tree: TreeReader, blobs: RegionBlobs, cache: SnapshotCache, clock: Clock
    ) -> None:
        self._tree = tree
        self._blobs = blobs
        self._cache = cache
        self._clock = clock
        self._parts: dict[bytes, _Part] = {}
        """By a digest of the names, sizes and times of their entries."""
        self._large: dict[str, _Part] = {}
        """The large files of the last snapshot that did not change while they were read."""

    async def save(self, request: TakeSnapshot) -> SnapshotTaken:
        """Save the home of a running workspace, if it has changed or the request is forced."""
        saved, problem = await self._try_save(request, is_final=False)
        if saved is not None and saved.manifest == request.offered and not request.is_forced:
            saved = None
        return SnapshotTaken(
            key=request.key, saved=saved, problem=problem, is_forced=request.is_forced
        )

    async def save_final(
        self, request: TakeSnapshot
    ) -> tuple[SavedCheckpoint | None, RunCondition]:
        """Save the home of an ended run. Also return whether the save is complete."""
        for delay_s in _FINAL_RETRIES_S:
            await asyncio.sleep(delay_s)
            saved, problem = await self._try_save(request, is_final=True)
            if saved is not None or not self._tree.root.exists():
                break
        kind = ConditionKind.HOME_INCOMPLETE if problem else ConditionKind.HOME_SAVED
        return saved, RunCondition(kind=kind, detail=problem)

    async def _try_save(
        self, request: TakeSnapshot, *, is_final: bool
    ) -> tuple[SavedCheckpoint | None, str]:
        """Return the snapshot, if there is one, and what it lacks."""
        saved = None
        problem = ""
        for _ in range(_PASSES):
            reader = HomeReader(self._tree, request.command.disk)
            started_ns = self._clock.now().boot_ns
            try:
                parts = await self._upload_parts(request.command, reader, is_final)
                digest = await self._upload_manifest(request.command, parts)
            except (RefusedError, IntertieError, OSError) as exc:
                problem = str(exc)
                continue
            saved = SavedCheckpoint(
                step=request.above_step + 1,
                manifest=digest,
                size=reader.size,
                written_ns=started_ns,
                upload_ms=1 + (self._clock.now().boot_ns - started_ns) // NS_PER_MS,
                logs_only=digest == request.offered,  # The previous snapshot then stays.
            )
            problem = abbreviated(reader.problems)
            if not (problem or reader.has_vanished):
                break
        return saved, problem

    async def _upload_parts(
        self, command: StartRun, reader: HomeReader, is_final: bool
    ) -> list[_Part]:
        groups = reader.groups()
        parts: dict[bytes, _Part] = {}
        inodes: dict[str, _Part] = {}
        recent_ns = (self._clock.now().utc_ms - _RECENT_MS) * NS_PER_MS
        while group := await self._next_group(groups, is_final):
            key = hashlib.sha256(msgspec.msgpack.encode(group)).digest()
            first = group[0].ref
            is_exact = False
            if key in self._parts:
                parts[key] = self._parts[key]
            elif first.size <= CHUNK_BYTES:
                bundle, is_exact = await asyncio.to_thread(reader.bundle, group)
                await wait_all(self._blobs.send_chunk(bundle), self._cache.add(command, [bundle]))
                path = bundle_path(bundle.sha256, bundle.data)
                parts[key] = _Part(FileRef(path=path, sha256=bundle.sha256, size=bundle.size))
            elif original := inodes.get(first.hardlink):
                parts[key] = _Part(changed(original.ref, path=first.path), original.chunks)
            else:
                with reader.skip_on_error(first.path):
                    parts[key], is_exact = await self._upload_large(first)
            if first.size > CHUNK_BYTES and first.hardlink and key in parts:
                inodes[first.hardlink] = parts[key]
            if is_exact and all(entry.ctime_ns < recent_ns for entry in group):
                self._parts[key] = parts[key]
        self._parts = {key: part for key, part in self._parts.items() if key in parts}
        by_path = {part.ref.path: part for part in parts.values()}
        self._large = {path: part for path, part in self._large.items() if path in by_path}
        return list(by_path.values())

    async def _next_group(
        self, groups: Iterator[list[HomeEntry]], is_final: bool
    ) -> list[HomeEntry]:
        started_ns = self._clock.now().boot_ns
        group = await asyncio.to_thread(lambda: next(groups, []))
        if not is_final:  # Leave most of the agent's CPU time to the node's other runs.
            await asyncio.sleep(3 * (self._clock.now().boot_ns - started_ns) / NS_PER_S)
        return group

    async def _upload_large(self, ref: FileRef) -> tuple[_Part, bool]:
        """Upload a file. If it is changing, prefer its last complete version, and return False."""
        own = changed(ref, hardlink="")
        previous = self._large.get(ref.path)
        reader = ChunkReader(self._tree, self._blobs.send_chunk)
        try:
            chunks = await reader.digests(own, may_grow=previous is None)
        except RefusedError:
            if previous is None:
                raise
            return previous, False
        part = _Part(changed(ref, sha256=digest_of_chunks(chunks)), chunks)
        is_exact = await asyncio.to_thread(self._tree.is_unchanged, own)
        if is_exact:
            self._large[ref.path] = part
        return part, is_exact

    async def _upload_manifest(self, command: StartRun, parts: Sequence[_Part]) -> str:
        chunks = {part.ref.sha256: part.chunks for part in parts if part.chunks}
        manifest = Manifest(files=tuple(part.ref for part in parts), chunks=chunks)
        encoded = Bytes(await asyncio.to_thread(encode_manifest, manifest))
        if len(parts) > MAX_FILES or encoded.size > MAX_BYTES:
            raise RefusedError("the home has too many large files; pack or delete some")
        if not await self._blobs.has_all(list(manifest.blobs)):
            self._parts.clear()
            self._large.clear()
            raise RefusedError("the region has lost a part of the home")
        await self._blobs.upload([encoded])
        large = [changed(part.ref, hardlink="") for part in parts if part.chunks]
        self._cache.replace(command, manifest.blobs, task_files(self._tree, large, chunks))
        return encoded.sha256
