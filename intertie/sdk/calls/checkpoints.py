"""List and download the checkpoint of a task."""

import hashlib
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import Reason, error, invalid
from intertie.model.manifest import MAX_BYTES, decode_manifest, merge_trees
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.sdk.calls.download import read_bundle_header
from intertie.sdk.calls.payloads import read_result
from intertie.sdk.connection import Connection
from intertie.tree.bundle import is_bundle
from intertie.values import Value, field


class Checkpoint(Value, frozen=True, kw_only=True):
    """The files of a snapshot, as one rank would find them in its checkpoint directory.

    `task` is a full name and `snapshot` a sequence number. `shadowed` lists the paths for which
    another rank has a different version.
    """

    task: str
    snapshot: int
    files: tuple[FileRef, ...]
    shadowed: tuple[str, ...]
    bundled: Mapping[str, tuple[str, int]] = field(default_factory=dict)
    """The bundle and offset of each digest that is not a blob of its own."""


async def read_checkpoint(
    connection: Connection, task: Task, *, rank: int, previous: bool
) -> Checkpoint:
    """Fetch and merge the manifests of a snapshot; see `Client.get_checkpoint`."""
    snapshots = task.checkpoint.snapshots[previous:] if task.checkpoint else ()
    if not snapshots:
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no {'previous snapshot' if previous else 'checkpoint'}.",
            remedy=(
                "To create one, the task must write to $INTERTIE_CHECKPOINT_DIR "
                "(docs/checkpoints.md)."
            ),
        )
    name, manifests = str(task.name), snapshots[0].manifests
    if not 0 <= rank < len(manifests):
        raise invalid("rank", f"{rank} is not between 0 and {len(manifests) - 1}")
    trees = [list(await _manifest(connection, task, digest)) for digest in manifests]
    bundled: dict[str, tuple[str, int]] = {}
    for tree in trees:
        for bundle in list(filter(is_bundle, tree)):
            entries, offsets = await read_bundle_header(read_blob(connection, task, bundle.sha256))
            bundled |= {sha256: (bundle.sha256, offset) for sha256, offset in offsets.items()}
            tree.remove(bundle)
            tree.extend(entries)
    files = merge_trees([trees[rank], *trees])
    versions = {(f.path, f.sha256, f.symlink) for tree in trees for f in tree if not f.directory}
    versions -= {(f.path, f.sha256, f.symlink) for f in files}
    shadowed = tuple(sorted({path for path, _, _ in versions}))
    return Checkpoint(
        task=name,
        snapshot=snapshots[0].step,
        files=tuple(files),
        shadowed=shadowed,
        bundled=bundled,
    )


async def _manifest(connection: Connection, task: Task, sha256: str) -> tuple[FileRef, ...]:
    data = bytearray()
    async with aclosing(read_blob(connection, task, sha256)) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > MAX_BYTES:
                break
    if hashlib.sha256(data).hexdigest() != sha256:
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The checkpoint manifest of {task.name} does not match its digest.",
            remedy="Try the previous snapshot, and report this to the region's operator.",
        )
    return decode_manifest(bytes(data)).files


async def read_blob(
    connection: Connection, task: Task, sha256: str, offset: int = 0
) -> AsyncGenerator[bytes, None]:
    """Stream a checkpoint blob, resuming after a disconnect. The caller verifies the digest."""
    origin = task.checkpoint_origin
    if origin is None:
        raise error(Reason.NOT_FOUND, f"No run of {task.name} has a checkpoint.")
    request = pb.ReadTaskCheckpointRequest(
        name=origin.task, run=origin.run, sha256=sha256, offset=offset
    )
    stream = connection.resumable_stream(
        lambda: read_result(connection, task, origin.region, "ReadTaskCheckpoint", request),
        reconnect_timeout_s=connection.timeouts.retry_s,
    )
    async with aclosing(stream) as responses:
        async for response in responses:
            request.offset += len(response.data)
            yield response.data
