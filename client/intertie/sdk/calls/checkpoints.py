"""List and download the checkpoint of a task."""

import asyncio
import os
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import Value, changed, field
from intertie.errors import Reason, error, invalid
from intertie.model.arrays import INDEX_VARIABLE, parameters_of
from intertie.model.manifest import (
    MAX_BYTES,
    MAX_SNAPSHOT_FILES,
    OUTPUTS_PREFIX,
    WORK_PREFIX,
    decode_manifest,
    merge_trees,
)
from intertie.model.spec import FileRef
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.uris import parse_s3
from intertie.model.variables import expand_uri
from intertie.model.variants import VARIANT_VARIABLE, required_variant, variant_name, with_variant
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.sdk.calls.payloads import read_result, read_spec
from intertie.sdk.connection import Connection
from intertie.tree.contents import TreeContents, read_verified
from intertie.tree.s3 import blob_uris, manifest_uri, open_bucket

OUTPUT_DIRECTORY = "$INTERTIE_OUTPUT_DIR"
WORK_DIRECTORY = "the work directory"
_SAVED_DIRECTORIES = (
    (OUTPUTS_PREFIX, "outputs/", OUTPUT_DIRECTORY),
    (WORK_PREFIX, "work/", WORK_DIRECTORY),
)


class Checkpoint(Value, frozen=True, kw_only=True):
    """The files of a snapshot, as one rank would find them in its checkpoint directory.

    `task` is a full name and `snapshot` a sequence number. `shadowed` lists the paths for which
    another rank has a different version. `directories` names the source of `outputs/` and
    `work/`. These get a leading `_` if the checkpoint directory has the same name. The digest of
    a file over 8 MiB is computed from those of its chunks (docs/internals/trees.md).
    """

    task: str
    snapshot: int
    files: tuple[FileRef, ...]
    shadowed: tuple[str, ...]
    manifests: tuple[str, ...] = ()
    """The digest of each rank's tree."""
    run: int = 0
    """The run that wrote it, if it was selected by its run."""
    is_last_disk: bool = False
    directories: Mapping[str, str] = field(default_factory=dict)


async def read_checkpoint(
    connection: Connection, task: Task, *, rank: int, previous: bool
) -> Checkpoint:
    """Fetch and merge the manifests of a snapshot; see `Client.get_checkpoint`."""
    snapshots = task.checkpoint.snapshots[previous:] if task.checkpoint else ()
    if not snapshots:
        raise error(
            Reason.NOT_FOUND,
            f"{task.name} has no {'previous snapshot' if previous else 'checkpoint'}.",
            remedy=_how_to_get_a_snapshot(task),
        )
    name, manifests = str(task.name), snapshots[0].manifests
    if not 0 <= rank < len(manifests):
        raise invalid("rank", f"{rank} is not between 0 and {len(manifests) - 1}")
    _, trees = await open_trees(connection, task, manifests)
    files = merge_trees([trees[rank], *trees])
    versions = {(f.path, f.sha256, f.symlink) for tree in trees for f in tree if not f.directory}
    versions -= {(f.path, f.sha256, f.symlink) for f in files}
    shadowed = tuple(sorted({path for path, _, _ in versions}))
    merged = Checkpoint(
        task=name,
        snapshot=snapshots[0].step,
        files=tuple(files),
        shadowed=shadowed,
        manifests=manifests,
    )
    return _with_visible_names(merged)


def _how_to_get_a_snapshot(task: Task) -> str:
    if task.checkpoint and task.checkpoint.snapshots:
        return "It has only one snapshot. Omit --previous to read that."
    if task.is_final or task.state is TaskState.HELD:
        return "It has ended without saving one. Its results are in: intertie task outputs"
    if task.spec and task.spec.checkpoint:
        return "It has not saved one yet. Try again later (docs/tasks/checkpoints.md)."
    return "Submit it with --checkpoint, or wait for its end (docs/tasks/checkpoints.md)."


def _with_visible_names(snapshot: Checkpoint) -> Checkpoint:
    """Rename the reserved directories, which `ls` would hide and a download would distrust."""
    tops = {file.path.partition("/")[0] + "/" for file in snapshot.files}
    names = {}
    directories = {}
    for prefix, wanted, source in _SAVED_DIRECTORIES:
        name = wanted
        while name in tops:
            name = f"_{name}"
        if prefix in tops:
            names[prefix] = name
            directories[name] = source

    def rename(path: str) -> str:
        top, slash, rest = path.partition("/")
        return names.get(top + slash, top + slash) + rest

    files = (changed(f, path=rename(f.path), hardlink=rename(f.hardlink)) for f in snapshot.files)
    return changed(
        snapshot,
        files=tuple(files),
        shadowed=tuple(map(rename, snapshot.shadowed)),
        directories=directories,
    )


async def open_trees(
    connection: Connection, task: Task, digests: Sequence[str]
) -> tuple[TreeContents, list[list[FileRef]]]:
    """Return a reader of a snapshot in S3 or in its region, and the entries of each rank."""
    prefix = await _s3_prefix(connection, task)
    uris = {digest: manifest_uri(prefix, digest) for digest in digests if prefix}

    async def read(sha256: str, max_bytes: int) -> bytes:
        if prefix:
            return await read_verified(_read_object(uris[sha256]), sha256, max_bytes)
        # At first, an unreachable region is reported soon. A download waits for it instead.
        stream = _read_from_region(connection, task, sha256, is_brief=sha256 in digests)
        return await read_verified(stream, sha256, max_bytes)

    contents = TreeContents()
    max_entries = MAX_HOME_ENTRIES if task.is_workspace else MAX_SNAPSHOT_FILES
    trees = []
    for digest in digests:
        manifest = decode_manifest(await read(digest, MAX_BYTES))
        if prefix:
            uris |= blob_uris(prefix, manifest)
        trees.append(await contents.add(manifest, read, max_entries))
    return contents, trees


async def _s3_prefix(connection: Connection, task: Task) -> str:
    if task.spec is None or task.spec.checkpoint is None or not task.spec.checkpoint.uri:
        return ""
    spec = await read_spec(connection, task)
    assert spec.checkpoint is not None, "the payload matches the metadata"
    variant = required_variant(task) or 0
    env = {**with_variant(spec, variant).run.env, **parameters_of(spec, task.index)}
    env[INDEX_VARIABLE] = str(task.index)
    env[VARIANT_VARIABLE] = variant_name(spec, variant)
    env["INTERTIE_TASK"] = str(task.name)
    env["INTERTIE_TASK_ID"] = task.id
    return expand_uri("checkpoint", spec.checkpoint.uri, env).removesuffix("/")


async def _read_object(uri: str) -> AsyncGenerator[bytes, None]:
    """Read from S3 with the caller's variables. The task's own secrets are never revealed."""
    try:
        from obstore.exceptions import BaseError  # optional
    except ImportError:
        message = f"Reading {uri} needs obstore, which is not installed."
        raise error(Reason.CONFIG_INVALID, message, remedy="pip install obstore") from None

    bucket, key = parse_s3(uri)
    try:
        store = await asyncio.to_thread(open_bucket, bucket, os.environ)
        result = await store.get_async(key)
        async for data in result.stream(1 << 20):
            yield bytes(data)
    except (BaseError, OSError) as exc:
        raise error(
            Reason.NOT_FOUND,
            f"Cannot read {uri}: {str(exc).splitlines()[0][:300]}",
            remedy="Set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.",
        ) from None


async def _read_from_region(
    connection: Connection, task: Task, sha256: str, *, is_brief: bool
) -> AsyncGenerator[bytes, None]:
    origin = task.checkpoint_origin
    if origin is None:
        raise error(Reason.NOT_FOUND, f"No run of {task.name} has a checkpoint.")
    request = pb.ReadTaskCheckpointRequest(name=origin.task, run=origin.run, sha256=sha256)
    stream = connection.resumable_stream(
        lambda: read_result(connection, task, origin.region, "ReadTaskCheckpoint", request),
        is_brief=is_brief,
    )
    async with aclosing(stream) as responses:
        async for response in responses:
            request.offset += len(response.data)
            yield response.data
