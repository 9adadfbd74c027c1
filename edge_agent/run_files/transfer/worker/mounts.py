"""Check that a bucket can be mounted, without listing all of it. All calls block."""

import os
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, parsedate_to_datetime
from urllib.parse import urlencode
from xml.etree import ElementTree as ET

import obstore
from obstore.exceptions import PermissionDeniedError, PreconditionError
from obstore.store import S3Store

from edge_agent.run_files.transfer.jobs import SourceVersion
from edge_agent.run_files.transfer.worker.sources import TIMEOUT_S, Sources
from intertie.base.system_trust import system_tls_context
from intertie.errors import Reason, error
from intertie.tree.s3 import sign_again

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
    as_of = _server_time(store.config.get("endpoint") or f"https://s3.{region}.amazonaws.com")
    time.sleep(1)  # A change within the same second would pass the condition.
    _check_uploads(store, key if is_file else f"{prefix.rstrip('/')}/".lstrip("/"))
    return SourceVersion(id=as_of, is_file=is_file, region=region)


def _check_conditional_reads(store: S3Store, key: str) -> None:
    try:
        store.get(key, options={"if_unmodified_since": _LONG_AGO, "range": (0, 1)})
    except PreconditionError:
        return
    message = "the server ignores If-Unmodified-Since, so a mount could mix versions of an object."
    raise error(Reason.INVALID_FIELD, message, remedy=_REMEDY)


def _check_uploads(store: S3Store, prefix: str) -> None:
    """Refuse a prefix in which an object is being replaced, if the credentials can see that.

    Amazon S3 dates a multipart upload by its beginning, so the new object would pass the condition.
    """
    import httpx  # Other S3 jobs do not need it.

    if not (secret_key := os.environ.get("AWS_SECRET_ACCESS_KEY")):
        return
    bucket, _, query = obstore.sign(store, "GET", "-", timedelta(minutes=15)).rpartition("/-?")
    url = f"{bucket}/?{query}&{urlencode({'uploads': '', 'prefix': prefix})}"
    url = sign_again("GET", url, secret_key, {})
    response = httpx.get(url, timeout=TIMEOUT_S, verify=system_tls_context())
    if not response.is_success:
        return
    for upload in ET.fromstring(response.content).iterfind("{*}Upload"):  # noqa: S314 - in the sandbox
        key = upload.findtext("{*}Key", "")
        began = upload.findtext("{*}Initiated")
        with suppress(FileNotFoundError):
            modified = store.head(key)["last_modified"]
            # An older upload is usually a failed try of the one that wrote the object.
            if not began or datetime.fromisoformat(began) >= modified:
                message = f"an unfinished multipart upload is replacing {key!r}."
                raise error(Reason.SOURCE_CHANGED, message, remedy="Let it finish, or abort it.")


def _server_time(endpoint: str) -> str:
    """The node's clock may differ. Even a refusal has a date (RFC 9110, section 6.6.1)."""
    import httpx  # Other S3 jobs do not need it.

    response = httpx.head(endpoint, timeout=TIMEOUT_S, verify=system_tls_context())
    if "date" not in response.headers:
        raise error(Reason.INVALID_FIELD, "the server does not state its time.", remedy=_REMEDY)
    return format_datetime(parsedate_to_datetime(response.headers["date"]), usegmt=True)
