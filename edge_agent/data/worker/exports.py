"""Find what earlier runs of a task have exported to S3. All calls block.

Each exported object names its writer in its metadata. The bucket is the only record, because a node
can be lost before it reports what it has uploaded.
"""

from collections.abc import Container
from contextlib import suppress

from obstore import exceptions
from obstore.store import S3Store

from edge_agent.data.jobs import ExportWriter

_WRITER = "intertie-writer"


def writer_metadata(writer: ExportWriter) -> dict[str, str]:
    """Return the attributes for an exported object."""
    return {_WRITER: f"{writer.name} {writer.token}"}


def recent_keys(store: S3Store, directory: str, since_ms: int, own: Container[str]) -> list[str]:
    """Return the keys in a directory that have changed since a UTC time, except `own`."""
    # A key that may only write must keep working, and an earlier export is rare.
    with suppress(exceptions.PermissionDeniedError):
        return [
            each["path"]
            for page in store.list(directory or None)
            for each in page
            if each["path"] not in own and each["last_modified"].timestamp() * 1000 >= since_ms
        ]
    return []


def is_from_other_run(store: S3Store, key: str, writer: ExportWriter) -> bool:
    """Return whether the same rank of the same task has exported an object in another run."""
    with suppress(FileNotFoundError, exceptions.PermissionDeniedError):
        attributes = store.get(key, options={"head": True}).attributes
        name, _, token = attributes.get(_WRITER, "").partition(" ")
        return name == writer.name and token != str(writer.token)
    return False
