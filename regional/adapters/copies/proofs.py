"""Compute the proof that this region has the data of a handover.

A proof is the SHA-256 of the receiver's name followed by all of the data. Neither the digests of
the files nor the proof of another receiver help to compute it. The receiver and the leaving region
both compute it, and the federation compares the two.
"""

from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import aclosing
from hashlib import sha256

from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.outputs import stored_roots
from intertie.model.run_update import RunUpdate
from regional.adapters.copies.rows import copied_files
from regional.storage.pull import TransferProgress
from serverlib.blobs.store import BlobStore
from serverlib.model.copies import CopyRequest

MAX_UNFINISHED = 256


class _UnfinishedProof:
    """The state of a computation, which has read the first of `digests` up to `offset`."""

    def __init__(self, prefix: str, digests: Iterable[str]) -> None:
        self.digests = deque(digests)
        self.offset = 0
        self.read_bytes = 0
        self.of_all = sha256(f"{prefix}\n".encode())
        self.of_blob = sha256()


class CopyProofs:
    """Computes proofs. One that is cancelled, as at the end of a session, resumes later.

    Args:
        blobs: The region's blob store.
        report: Returns the report of a run or of its copy, by task name and number.
    """

    def __init__(
        self, blobs: BlobStore, report: Callable[[str, int], Awaitable[RunUpdate]]
    ) -> None:
        self._blobs = blobs
        self._report = report
        self._unfinished: OrderedDict[CopyRequest, _UnfinishedProof] = OrderedDict()
        self._of_files: OrderedDict[object, str] = OrderedDict()

    async def compute(self, request: CopyRequest, progress: TransferProgress) -> str:
        """Return the proof for the run of a request, or for the first of its snapshots.

        Raises:
            IntertieError: NOT_FOUND for an unknown run. DIGEST_MISMATCH if a blob is missing or
                damaged. A damaged one is quarantined, so that a receiver fetches it again.
        """
        prefix = request.proof_for
        if request.run:
            report = await self._report(request.task, request.run)
            trees, sizes = stored_roots(copied_files(report, request))
            prefix += f" {report.proof_salt}"
        else:
            trees, sizes = request.snapshots[0].manifests, {}
        return await self._compute(request, prefix, trees, sizes, progress)

    async def of_files(
        self, request: CopyRequest, trees: set[str], files: set[str], progress: TransferProgress
    ) -> str:
        """Like `compute`, for the files of a payload. Tasks that share them need only one read."""
        key = project_of(request.task), request.proof_for, frozenset(trees), frozenset(files)
        if key not in self._of_files:
            self._of_files[key] = await self._compute(
                request, request.proof_for, trees, files, progress
            )
            if len(self._of_files) > MAX_UNFINISHED:
                self._of_files.popitem(last=False)
        return self._of_files[key]

    async def _compute(
        self,
        request: CopyRequest,
        prefix: str,
        trees: Collection[str],
        files: Iterable[str],
        progress: TransferProgress,
    ) -> str:
        try:
            if request not in self._unfinished:
                blobs = self._blobs.of(project_of(request.task))
                listed = [await blobs.tree(tree) for tree in trees]
                digests = sorted({*trees, *files}.union(*listed))
                self._unfinished[request] = _UnfinishedProof(prefix, digests)
                if len(self._unfinished) > MAX_UNFINISHED:
                    self._unfinished.popitem(last=False)
            return await self._resume(request, progress)
        except IntertieError as exc:
            self._unfinished.pop(request, None)
            if exc.reason is not Reason.NOT_FOUND:
                raise
            raise error(Reason.DIGEST_MISMATCH, exc.message) from exc

    async def _resume(self, request: CopyRequest, progress: TransferProgress) -> str:
        proof = self._unfinished[request]
        progress.done_bytes += proof.read_bytes
        blobs = self._blobs.of(project_of(request.task))
        while proof.digests:
            digest = proof.digests[0]
            async with aclosing(blobs.read(digest, proof.offset)) as parts:
                async for data in parts:
                    proof.of_all.update(data)
                    proof.of_blob.update(data)
                    proof.offset += len(data)
                    proof.read_bytes += len(data)
                    progress.done_bytes += len(data)
            if proof.of_blob.hexdigest() != digest:
                await blobs.check(digest)
                raise error(Reason.DIGEST_MISMATCH, f"The blob {digest} is damaged.")
            proof.digests.popleft()
            proof.offset = 0
            proof.of_blob = sha256()
        self._unfinished.pop(request, None)
        return proof.of_all.hexdigest()
