"""List and download the checkpoint of a task."""

import asyncio
import hashlib
import os
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from itertools import filterfalse

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.base.values import Value, changed, field
from intertie.errors import Reason, error, invalid
from intertie.model.arrays import INDEX_VARIABLE, parameters_of
from intertie.model.chunks import CHUNK_BYTES, ChunkLists
from intertie.model.manifest import (
    MAX_BYTES,
    MAX_SNAPSHOT_FILES,
    OUTPUTS_PREFIX,
    WORK_PREFIX,
    Manifest,
    decode_manifest,
    merge_trees,
)
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.uris import parse_s3
from intertie.model.variables import expand_uri
from intertie.model.variants import VARIANT_VARIABLE, required_variant, variant_name, with_variant
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.sdk.calls.download import join_chunks
from intertie.sdk.calls.payloads import read_result, read_spec
from intertie.sdk.connection import Connection
from intertie.tree.bundle import is_bundle, read_bundle_header
from intertie.tree.s3 import decode_index, index_uri, open_bucket

_SAVED_DIRECTORIES = (
    (OUTPUTS_PREFIX, "outputs/", "$INTERTIE_OUTPUT_DIR"),
    (WORK_PREFIX, "work/", "the work directory"),
)


class Checkpoint(Value, frozen=True, kw_only=True):
    """The files of a snapshot, as one rank would find them in its checkpoint directory.

    `task` is a full name and `snapshot` a sequence number. `shadowed` lists the paths for which
    another rank has a different version. `directories` names the source of `outputs/` and
    `work/`. These get a leading `_` if the checkpoint directory has the same name.
    """

    task: str
    snapshot: int
    files: tuple[FileRef, ...]
    shadowed: tuple[str, ...]
    bundled: Mapping[str, tuple[str, int]] = field(default_factory=dict)
    """The bundle and offset of each digest that is not a blob of its own."""
    objects: Mapping[str, str] = field(default_factory=dict)
    """The s3:// URI of each blob, if the task has a `checkpoint.uri`."""
    chunks: ChunkLists = field(default_factory=dict)
    """The chunks of each large file. Its digest is computed from theirs, not from its content."""
    run: int = 0
    """The run that wrote it, if it was selected by its run."""
    is_passed_over: bool = False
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
            remedy=(
                "To create one, the task must write to $INTERTIE_CHECKPOINT_DIR "
                "(docs/tasks/checkpoints.md)."
            ),
        )
    name, manifests = str(task.name), snapshots[0].manifests
    if not 0 <= rank < len(manifests):
        raise invalid("rank", f"{rank} is not between 0 and {len(manifests) - 1}")
    objects: dict[str, str] = {}
    ranks = [await _manifest(connection, task, digest, objects) for digest in manifests]
    trees = [list(manifest.files) for manifest in ranks]
    bundled: dict[str, tuple[str, int]] = {}
    max_files = MAX_HOME_ENTRIES if task.is_workspace else MAX_SNAPSHOT_FILES
    for tree in trees:
        bundles = list(filter(is_bundle, tree))
        tree[:] = filterfalse(is_bundle, tree)
        for bundle in bundles:
            stream = read_blob(connection, task, bundle.sha256, 0, objects)
            entries, offsets = await read_bundle_header(stream, bundle.path, bundle.sha256)
            bundled |= {sha256: (bundle.sha256, offset) for sha256, offset in offsets.items()}
            tree.extend(entries)
            if len(tree) > max_files:
                raise error(
                    Reason.TOO_LARGE,
                    f"The checkpoint of {task.name} lists more than {max_files} files.",
                    remedy="Try the previous snapshot, and report this to the region's operator.",
                )
    files = merge_trees([trees[rank], *trees])
    versions = {(f.path, f.sha256, f.symlink) for tree in trees for f in tree if not f.directory}
    versions -= {(f.path, f.sha256, f.symlink) for f in files}
    shadowed = tuple(sorted({path for path, _, _ in versions}))
    merged = Checkpoint(
        task=name,
        snapshot=snapshots[0].step,
        files=tuple(files),
        shadowed=shadowed,
        bundled=bundled,
        objects=objects,
        chunks={file: chunks for each in ranks for file, chunks in each.chunks.items()},
    )
    return _with_visible_names(merged)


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


async def _manifest(
    connection: Connection, task: Task, sha256: str, objects: dict[str, str]
) -> Manifest:
    """Return a manifest, and add the URIs of its blobs in S3 to `objects`."""
    prefix = await _s3_prefix(connection, task)
    if prefix:
        objects[sha256] = index_uri(prefix, sha256)
    data = bytearray()
    async with aclosing(read_blob(connection, task, sha256, 0, objects, is_brief=True)) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > MAX_BYTES:
                break
    if prefix:
        location, manifest = decode_index(sha256, bytes(data))
        objects |= {blob: f"{prefix}/{location}/{blob}" for blob in manifest.blobs}
        return manifest
    if hashlib.sha256(data).hexdigest() != sha256:
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The checkpoint manifest of {task.name} does not match its digest.",
            remedy="Try the previous snapshot, and report this to the region's operator.",
        )
    return decode_manifest(bytes(data))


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
    return expand_uri("checkpoint", spec.checkpoint.uri, env).removesuffix("/")


async def _read_object(uri: str, offset: int) -> AsyncGenerator[bytes, None]:
    """Read from S3 with the caller's variables. The task's own secrets are never revealed."""
    try:
        from obstore.exceptions import BaseError  # optional
    except ImportError:
        message = f"Reading {uri} needs obstore, which is not installed."
        raise error(Reason.CONFIG_INVALID, message, remedy="pip install obstore") from None

    bucket, key = parse_s3(uri)
    try:
        store = await asyncio.to_thread(open_bucket, bucket, os.environ)
        result = await store.get_async(key, options={"range": {"offset": offset}})
        async for data in result.stream(1 << 20):
            yield bytes(data)
    except (BaseError, OSError) as exc:
        raise error(
            Reason.NOT_FOUND,
            f"Cannot read {uri}: {str(exc).splitlines()[0][:300]}",
            remedy="Set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.",
        ) from None


def read_content(
    connection: Connection, task: Task, checkpoint: Checkpoint, sha256: str, offset: int
) -> AsyncGenerator[bytes, None]:
    """Stream a blob or a chunked file from an offset. The caller verifies it."""
    objects = checkpoint.objects
    if sha256 not in checkpoint.chunks:
        return read_blob(connection, task, sha256, offset, objects)
    first, start = divmod(offset, CHUNK_BYTES)
    return join_chunks(
        read_blob(connection, task, chunk, 0 if number else start, objects)
        for number, chunk in enumerate(checkpoint.chunks[sha256][first:])
    )


def read_blob(
    connection: Connection,
    task: Task,
    sha256: str,
    offset: int,
    objects: Mapping[str, str],
    *,
    is_brief: bool = False,
) -> AsyncGenerator[bytes, None]:
    """Stream a checkpoint blob from S3 or from its region. The caller verifies the digest.

    With `is_brief`, an unreachable region is reported soon. A download waits for it instead.
    """
    if sha256 in objects:
        return _read_object(objects[sha256], offset)
    return _read_from_region(connection, task, sha256, offset, is_brief)


async def _read_from_region(
    connection: Connection, task: Task, sha256: str, offset: int, is_brief: bool
) -> AsyncGenerator[bytes, None]:
    origin = task.checkpoint_origin
    if origin is None:
        raise error(Reason.NOT_FOUND, f"No run of {task.name} has a checkpoint.")
    request = pb.ReadTaskCheckpointRequest(
        name=origin.task, run=origin.run, sha256=sha256, offset=offset
    )
    stream = connection.resumable_stream(
        lambda: read_result(connection, task, origin.region, "ReadTaskCheckpoint", request),
        is_brief=is_brief,
    )
    async with aclosing(stream) as responses:
        async for response in responses:
            request.offset += len(response.data)
            yield response.data
