"""Find the files that a read asks for in the region's copies."""

from collections import OrderedDict
from collections.abc import Sequence

from intertie.errors import Reason, error
from intertie.model.federation_session import ReadBytes, RunUpdate
from intertie.model.gateway import REPORT
from intertie.model.task import StoredFile
from regional.adapters.copies.rows import (
    StoredCopy,
    blobs_of_copy,
    constraints_of_copy,
    copy_key,
    report_of,
)
from regional.adapters.copies.space import CopySpace
from regional.adapters.egress import RegionEgress
from serverlib.blobs.store import BlobStore

MAX_CACHED = 16


class CopyReader:
    """Answers reads in place of the region that wrote the data. A digest alone gives no access."""

    def __init__(self, space: CopySpace, blobs: BlobStore, egress: RegionEgress) -> None:
        self._space = space
        self._blobs = blobs
        self._egress = egress
        self._sizes: OrderedDict[object, dict[str, int]] = OrderedDict()
        self._reports: OrderedDict[object, RunUpdate] = OrderedDict()

    async def locate(self, request: ReadBytes) -> Sequence[StoredFile] | None:
        """Return the stored segments that a request reads, or None if no copy has them.

        Raises:
            IntertieError: RESIDENCY_VIOLATION; NOT_FOUND for an unknown output of a copied run.
        """
        if digest := request.checkpoint_blob:
            for key in (copy_key(request.task, 0), *self._space.inherited_from(request.task)):
                copy = await self._space.get(key)
                if (
                    copy is not None
                    and (size := (await self._blobs_of(copy)).get(digest)) is not None
                ):
                    if request.limit:
                        self._egress.check_copy(copy.task, constraints_of_copy(copy), request)
                    return [StoredFile(path="", sha256=digest, size=size)]
            return None
        copy = await self._space.get(copy_key(request.task, request.run)) if request.run else None
        if copy is None:
            return None
        self._egress.check_copy(copy.task, constraints_of_copy(copy), request)
        if request.stream == REPORT:
            (stat,) = await self._blobs.stat([copy.report])
            return [StoredFile(path=REPORT, sha256=copy.report, size=stat.size)]
        report, path = await self._report_of(copy), request.path or request.stream
        files = report.outputs if request.path else report.logs
        found = [file for file in files if (file.path, file.rank) == (path, request.rank)]
        if request.path and not found:
            message = f"Run {request.run} of {request.task} has no output {path[:200]!r}."
            raise error(Reason.NOT_FOUND, message, remedy="List its outputs.")
        return sorted((file for file in found if file.size), key=lambda file: file.start)

    async def report(self, task: str, run: int) -> RunUpdate | None:
        """Return the report of a run, or None if it was not handed over to this region."""
        copy = await self._space.get(copy_key(task, run))
        return None if copy is None else await self._report_of(copy)

    async def _blobs_of(self, copy: StoredCopy) -> dict[str, int]:
        if (sizes := self._sizes.get(copy.snapshots)) is None:
            sizes = self._sizes[copy.snapshots] = await blobs_of_copy(copy, self._blobs)
            if len(self._sizes) > MAX_CACHED:
                self._sizes.popitem(last=False)
        return sizes

    async def _report_of(self, copy: StoredCopy) -> RunUpdate:
        if (report := self._reports.get(copy.report)) is None:
            report = self._reports[copy.report] = await report_of(copy, self._blobs)
            if len(self._reports) > MAX_CACHED:
                self._reports.popitem(last=False)
        return report
