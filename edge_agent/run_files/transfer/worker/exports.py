"""Keep the S3 exports of different runs, ranks and members apart. All calls block.

Each exported object names its writer in its metadata. The bucket is the only record, because a node
can be lost before it reports what it has uploaded.
"""

from collections.abc import Callable, Container
from contextlib import suppress
from typing import TYPE_CHECKING

from obstore import exceptions
from obstore.store import S3Store

from edge_agent.run_files.transfer.jobs import ExportWriter
from intertie.errors import IntertieError, Reason, error
from intertie.model.arrays import array_id_of

if TYPE_CHECKING:
    from obstore import PutMode

_WRITER = "intertie-writer"
_DIGEST = "intertie-sha256"
_UNSUPPORTED = ("status code: 501", "<Code>NotImplemented</Code>")
_SEPARATE = (
    "Put ${INTERTIE_ARRAY_INDEX} or ${INTERTIE_NODE_RANK} into the URI, or let each write its own "
    "file names."
)


def writer_metadata(writer: ExportWriter, sha256: str = "") -> dict[str, str]:
    """Return the attributes for an exported object."""
    attributes = {_WRITER: f"{writer.name} {writer.token}"}
    return attributes | {_DIGEST: sha256} if sha256 else attributes


def put_unless_taken(
    store: S3Store, key: str, data: bytes, writer: ExportWriter, sha256: str
) -> None:
    """Write an object, unless another rank or member has exported other content under its name.

    The write is conditional, so that one of two concurrent writers sees the object of the other.

    Raises:
        IntertieError: The name is taken, or the key may not find out by whom.
    """
    is_taken = False
    while True:
        mode: PutMode = "create"
        try:
            found = store.get(key, options={"head": True})
        except FileNotFoundError:
            pass
        except exceptions.PermissionDeniedError:  # S3 also answers so for a missing object.
            if is_taken:
                message = f"{key!r} exists, and may be the output of another rank or member."
                remedy = f"Allow s3:GetObject there. Or: {_SEPARATE}"
                raise error(Reason.PERMISSION_DENIED, message, remedy=remedy) from None
        else:
            is_other = found.attributes.get(_DIGEST) != sha256
            if is_other and _is_peer(found.attributes.get(_WRITER, ""), writer):
                message = f"another rank or member has exported other content as {key!r}."
                raise error(Reason.INVALID_FIELD, message, remedy=_SEPARATE)
            mode = {"e_tag": found.meta["e_tag"]}
        if _put_if(store, key, data, writer_metadata(writer, sha256), mode):
            return
        is_taken = True


def _is_peer(other: str, writer: ExportWriter) -> bool:
    """Return whether metadata names another rank of the same run, or another member."""
    name, _, token = other.partition(" ")
    task_id, own_id = name.partition("/")[0], writer.name.partition("/")[0]
    if task_id == own_id:
        return name != writer.name and token == str(writer.token)
    return array_id_of(task_id) == array_id_of(own_id)


def _put_if(
    store: S3Store, key: str, data: bytes, attributes: dict[str, str], mode: PutMode
) -> bool:
    """Return False if the condition does not hold. A server without conditions always writes."""
    try:
        store.put(key, data, attributes=attributes, mode=mode, use_multipart=False)
    except exceptions.AlreadyExistsError, exceptions.PreconditionError:
        return False
    except exceptions.GenericError as exc:
        if not any(map(str(exc).__contains__, _UNSUPPORTED)):
            raise
        store.put(key, data, attributes=attributes, use_multipart=False)
    return True


def mark_first_export(store: S3Store, directory: str, writer: ExportWriter) -> None:
    """Leave a marker for a key that cannot list, and so cannot find earlier exports.

    Raises:
        IntertieError: An earlier run may have left objects in the directory.
    """
    name = f".intertie-export-{writer.name.replace('/', '-')}"
    key = f"{directory}/{name}".removeprefix("/")
    is_new = _put_if(store, key, b"", writer_metadata(writer), "create")
    if writer.is_first:
        return
    # A second success shows that the server ignores the condition.
    if not is_new or _put_if(store, key, b"", writer_metadata(writer), "create"):
        raise earlier_exports_error(directory)


def earlier_exports_error(directory: str) -> IntertieError:
    """Return the error for a key that cannot remove the objects of an earlier run."""
    return error(
        Reason.PERMISSION_DENIED,
        f"an earlier run may have left objects in {directory + '/'!r}, and the key cannot remove "
        "them.",
        remedy="Allow s3:ListBucket, s3:GetObject and s3:DeleteObject there and retry the task, or "
        "rerun it with another URI.",
    )


def is_denied(call: Callable[[], object]) -> bool:
    """Return whether a call fails with PERMISSION_DENIED. Other errors pass through."""
    try:
        call()
    except IntertieError as exc:
        if exc.reason is not Reason.PERMISSION_DENIED:
            raise
        return True
    return False


def list_first_page(store: S3Store, directory: str) -> None:
    """Test the permission to list a directory."""
    next(store.list(directory or None, chunk_size=1), None)


def recent_keys(store: S3Store, directory: str, since_ms: int, own: Container[str]) -> list[str]:
    """Return the keys in a directory that have changed since a UTC time, except `own`."""
    return [
        each["path"]
        for page in store.list(directory or None)
        for each in page
        if each["path"] not in own and each["last_modified"].timestamp() * 1000 >= since_ms
    ]


def is_from_other_run(store: S3Store, key: str, writer: ExportWriter) -> bool:
    """Return whether the same rank of the same task has exported an object in another run."""
    with suppress(FileNotFoundError):
        attributes = store.get(key, options={"head": True}).attributes
        name, _, token = attributes.get(_WRITER, "").partition(" ")
        return name == writer.name and token != str(writer.token)
    return False
