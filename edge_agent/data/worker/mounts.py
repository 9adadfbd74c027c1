"""Check that a bucket can be mounted, without listing all of it. All calls block."""

import os
import time
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime

from obstore.exceptions import PermissionDeniedError, PreconditionError
from obstore.store import S3Store

from edge_agent.data.jobs import SourceVersion
from edge_agent.data.worker.sources import TIMEOUT_S, Sources
from intertie.base.system_trust import system_tls_context
from intertie.errors import Reason, error
from intertie.tree.s3 import endpoint_of

_LONG_AGO = datetime(1971, 1, 1, tzinfo=UTC)
_REMEDY = "Remove `mode: mount`, so that the node downloads the input."


def check_mount(sources: Sources, uri: str) -> SourceVersion:
    """Do a `CheckMount` job. Raises IntertieError, or the errors of the client libraries."""
    store, key = sources.locate(uri)
    is_file = False
    if key and not uri.endswith("/"):
        # Some servers answer HEAD for a directory, and credentials may cover only the keys below.
        with suppress(FileNotFoundError, PermissionDeniedError):
            is_file = store.head(key)["size"] > 0
    prefix = key.rpartition("/")[0] if is_file else key
    objects = (each for page in store.list(prefix or None) for each in page)
    sample = next((each["path"] for each in objects if each["size"]), None)
    if sample is None:
        raise error(Reason.NOT_FOUND, "there is no such file or directory, or it is empty.")
    _check_conditional_reads(store, key if is_file else sample)
    region = store.config["region"]
    as_of = _server_time(endpoint_of(os.environ) or f"https://s3.{region}.amazonaws.com")
    time.sleep(1)  # A change within the same second would pass the condition.
    return SourceVersion(id=as_of, is_file=is_file, region=region)


def _check_conditional_reads(store: S3Store, key: str) -> None:
    try:
        store.get(key, options={"if_unmodified_since": _LONG_AGO, "range": (0, 1)})
    except PreconditionError:
        return
    message = "the server ignores If-Unmodified-Since, so a mount could mix versions of an object."
    raise error(Reason.INVALID_FIELD, message, remedy=_REMEDY)


def _server_time(endpoint: str) -> str:
    """The node's clock may differ. Even a refusal has a date (RFC 9110, section 6.6.1)."""
    import httpx  # Other S3 jobs do not need it.

    response = httpx.head(endpoint, timeout=TIMEOUT_S, verify=system_tls_context())
    if "date" not in response.headers:
        raise error(Reason.INVALID_FIELD, "the server does not state its time.", remedy=_REMEDY)
    return format_datetime(parsedate_to_datetime(response.headers["date"]), usegmt=True)
