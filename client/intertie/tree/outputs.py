"""List and read the files of output trees, which may be hostile, for the SDK and for servers."""

from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing

from msgspec.structs import asdict

from intertie.base.background import in_thread_if_large
from intertie.errors import Reason, error, invalid
from intertie.model.chunks import CHUNK_BYTES, Extent
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.outputs import TaskOutput, merge_cost
from intertie.model.task import OutputTree
from intertie.tree.contents import TreeContents, read_verified

_ENTRY_BYTES = 500

OpenBlob = Callable[[str, int, int], AsyncGenerator[bytes, None]]
"""Streams a blob of a run, given its digest, an offset, and how many bytes are needed at most."""


class ListingBudget:
    """Limits the memory that a listing takes, and so also its CPU time."""

    def __init__(self, max_bytes: float) -> None:
        self._max_bytes = max_bytes
        self.spent = 0

    def spend(self, size: int) -> None:
        """Count bytes. Raises TOO_LARGE."""
        self.spent += size
        if self.spent > self._max_bytes:
            message = "The task has too many output files to list here."
            remedy = "Try `intertie task outputs --run N`, or let the task write an archive."
            raise error(Reason.TOO_LARGE, message, remedy=remedy)

    def spend_on(self, path: str) -> None:
        """Count one entry. Raises TOO_LARGE."""
        self.spend(_ENTRY_BYTES + merge_cost(path))


async def list_tree(
    tree: OutputTree, run: int, open_blob: OpenBlob, budget: ListingBudget, *, is_continued: bool
) -> list[TaskOutput]:
    """Return the entries of a tree of a run. See `superseded_runs` for `is_continued`.

    Raises:
        IntertieError: TOO_LARGE, DIGEST_MISMATCH, INVALID_FIELD, or an error of `open_blob`.
    """

    async def counted(sha256: str, size: int) -> AsyncGenerator[bytes, None]:
        budget.spend_on(sha256)
        async with aclosing(open_blob(sha256, 0, size)) as stream:
            async for data in stream:
                budget.spend(len(data))
                yield data

    async def read(sha256: str, size: int) -> bytes:
        return await read_verified(counted(sha256, size), sha256, size)

    spent_before = budget.spent
    encoded = await read(tree.sha256, MAX_BYTES)
    manifest = await in_thread_if_large(len(encoded), decode_manifest, encoded)
    if manifest.checksums.keys() != manifest.chunks.keys():
        raise invalid("manifest.checksums", "must have each file of several chunks")
    contents = TreeContents()
    entries = await contents.add(manifest, read)

    def convert() -> Iterator[TaskOutput]:
        # Equal files share their extents, because a manifest can name a long list many times.
        extents: dict[tuple[str, int], tuple[Extent, ...]] = {}
        for entry in entries:
            budget.spend_on(entry.path)
            if (entry.sha256, entry.size) not in extents:
                extents[entry.sha256, entry.size] = contents.extents(entry)
            fields = asdict(entry)
            fields["sha256"] = manifest.checksums.get(entry.sha256, entry.sha256)
            yield TaskOutput(
                **fields,
                run=run,
                rank=tree.rank,
                is_continued=is_continued and tree.is_saved,
                is_undeclared=tree.is_undeclared,
                extents=extents[entry.sha256, entry.size],
            )

    return await in_thread_if_large(budget.spent - spent_before, list[TaskOutput], convert())


async def stream_output(
    output: TaskOutput, offset: int, open_blob: OpenBlob
) -> AsyncGenerator[bytes, None]:
    """Stream a file from an offset without buffering it. The last receiver must verify it."""
    while offset < output.size:
        number, start = divmod(offset, CHUNK_BYTES)
        extent = output.extents[number]
        end = min(output.size, (number + 1) * CHUNK_BYTES)
        stream = open_blob(extent.sha256, extent.offset + start, end - offset)
        async with aclosing(stream):
            while offset < end:
                if not (data := (await anext(stream, b""))[: end - offset]):
                    raise error(Reason.DIGEST_MISMATCH, f"{output.path!r} is shorter than listed.")
                offset += len(data)
                yield data
