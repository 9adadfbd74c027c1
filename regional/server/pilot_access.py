"""Limit what the identity of a pilot can fetch, in case a task has stolen it.

Secrets, inputs, usage and checkpoints are already limited to the runs of the calling node. Blobs
are not, because the other nodes of a region are trusted. A pilot without a sandbox therefore sees
only the blobs that its own runs need, and a pilot that has ended sees none.
"""

from collections.abc import Container, Iterable, Sequence
from contextlib import suppress

from intertie.errors import IntertieError
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.inputs import uploaded_digests
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.pilots import PilotRecord, is_pilot
from regional.domain.rows import PILOT
from regional.domain.runs.store import staged_ranks
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.service import SharedBlobs
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop


def live_pilot(commit_loop: CommitLoop, node: str) -> PilotRecord | None:
    """Return the record of a pilot that has connected and has not ended."""
    record = commit_loop.runtime.view.get(PILOT, node)
    return record if isinstance(record, PilotRecord) and not record.ended_ms else None


def direct_transfers(blobs: BlobStore, commit_loop: CommitLoop) -> DirectTransfers | None:
    """Return what gives nodes direct access to the blobs of their projects, if those are in S3."""

    def runs_project(caller: Identity, project: str) -> bool:
        runs = staged_ranks(commit_loop.runtime.view.values)
        return caller.role is Role.NODE and any(
            run.node == caller.name and run.project == project for run in runs
        )

    return None if blobs.bucket is None else DirectTransfers(blobs, blobs.bucket, runs_project)


class PilotBlobs:
    """Implements `BlobAccess` for a region. A blob that a pilot cannot see is uploaded again."""

    def __init__(self, shared: SharedBlobs, commit_loop: CommitLoop) -> None:
        self.store = shared.store
        self._shared = shared
        self._commit_loop = commit_loop
        self._granted: dict[str, set[str]] = {}
        self._expanded: set[tuple[str, str]] = set()
        """The node and digest of manifests whose blobs are granted. A pilot asks for each new chunk
        that it saves, and a manifest can have megabytes."""

    async def visible(self, identity: Identity, digests: Sequence[str]) -> Container[str]:
        """Return the digests that the caller may access."""
        if identity.role is Role.NODE and is_pilot(identity.name):
            record = live_pilot(self._commit_loop, identity.name)
            if record is None:
                return ()
            if not record.is_sandboxed:
                if not self._granted.get(record.node, set()).issuperset(digests):
                    await self._grant_files_of_runs(record.node)
                digests = [each for each in digests if each in self._granted.get(record.node, ())]
        return await self._shared.visible(identity, digests)

    async def record_upload(self, identity: Identity, sha256: str, size: int) -> None:
        """Let the caller see a blob whose content it has."""
        self.grant(identity.name, [sha256])
        await self._shared.record_upload(identity, sha256, size)

    def is_restricted(self, node: str) -> bool:
        """Return whether a node sees only the blobs that were granted to it."""
        record = live_pilot(self._commit_loop, node)
        return is_pilot(node) and (record is None or not record.is_sandboxed)

    def is_granted(self, node: str, digests: Iterable[str]) -> bool:
        """Return whether a node can already see all of some blobs."""
        return not self.is_restricted(node) or self._granted.get(node, set()).issuperset(digests)

    def grant(self, node: str, digests: Iterable[str]) -> None:
        """Let a node see some blobs, if it is a restricted pilot."""
        record = live_pilot(self._commit_loop, node)
        if record is None or record.is_sandboxed:
            return
        if node not in self._granted:
            live = {n: d for n, d in self._granted.items() if live_pilot(self._commit_loop, n)}
            self._granted = {**live, node: set()}
            self._expanded = {each for each in self._expanded if each[0] in live}
        self._granted[node].update(digests)

    async def _grant_files_of_runs(self, node: str) -> None:
        runs = staged_ranks(self._commit_loop.runtime.view.values)
        for run in [r for r in runs if r.node == node and r.is_live]:
            self.grant(node, uploaded_digests(run.spec))
            snapshots = run.checkpoint.snapshots if run.checkpoint else ()
            for digest in {manifest for each in snapshots for manifest in each.manifests}:
                if (node, digest) in self._expanded:
                    continue
                self.grant(node, [digest])
                with suppress(IntertieError):  # A node fetches the manifest before its files.
                    manifest = decode_manifest(await self.store.get(digest, MAX_BYTES))
                    self.grant(node, manifest.blobs)
                    self._expanded.add((node, digest))
