"""Turn the stored outputs of a run into single files, for the SDK and for servers."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from msgspec.structs import asdict

from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.outputs import TaskOutput, merge_cost
from intertie.model.spec import FileRef
from intertie.model.task import StoredFile
from intertie.tree.bundle import read_bundle_header

_ENTRY_BYTES = 500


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
            raise error(Reason.TOO_LARGE, message, remedy="Use `intertie task outputs`.")

    def spend_on(self, path: str) -> None:
        """Count one entry. Raises TOO_LARGE."""
        self.spend(_ENTRY_BYTES + merge_cost(path))


def stored_output(file: StoredFile, run: int, *, is_continued: bool) -> TaskOutput:
    """Return the entry for a file or bundle of a run. See `continued_runs` for `is_continued`."""
    return TaskOutput(
        **{name: getattr(file, name) for name in FileRef.__struct_fields__},
        run=run,
        rank=file.rank,
        stored_path=file.path,
        is_continued=file.is_saved and is_continued,
        is_undeclared=file.is_undeclared,
    )


async def expand_bundle(
    bundle: TaskOutput, stream: AsyncGenerator[bytes, None], budget: ListingBudget
) -> list[TaskOutput]:
    """Return the entries of a bundle, given its bytes. Raises TOO_LARGE or DIGEST_MISMATCH."""

    async def chunks() -> AsyncGenerator[bytes, None]:
        async with aclosing(stream):
            async for chunk in stream:
                budget.spend(len(chunk))
                yield chunk

    def convert(entry: FileRef) -> TaskOutput:
        budget.spend_on(entry.path)
        return changed(bundle, **asdict(entry), stored_offset=offsets.get(entry.sha256, 0))

    entries, offsets = await read_bundle_header(chunks(), bundle.stored_path, bundle.sha256)
    return await asyncio.to_thread(list, map(convert, entries))
