"""Keep the holder of a presigned upload URL from reading other objects with it.

A PUT with an `x-amz-copy-source` header copies any object that the signer can read. Amazon S3
refuses the header unless it is signed, but SeaweedFS 4.18 obeys it. For such a store, the signature
includes the header with an empty value, so that no other value is valid.
"""

import logging
from http import HTTPStatus
from urllib.parse import quote, urlsplit

from intertie.base.system_trust import system_tls_context
from intertie.tree.s3 import sign_again

COPY_SOURCE = "x-amz-copy-source"
_REFUSALS = (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


def forbid_copy(url: str, secret_key: str) -> str:
    """Sign a presigned PUT URL again, with an empty copy source."""
    return sign_again("PUT", url, secret_key, {COPY_SOURCE: ""})


def required_headers(url: str) -> dict[str, str]:
    """Return the headers that a PUT to a presigned URL must have."""
    return {COPY_SOURCE: ""} if COPY_SOURCE in urlsplit(url).query else {}


def only_uploads(url: str, source: str) -> bool:
    """Return whether a URL accepts content, but refuses to copy the object BUCKET/KEY. Blocks.

    Raises:
        OSError: The store gave no clear answer.
    """
    import httpx  # Only a region with S3 needs it.

    logging.getLogger("httpx").setLevel(logging.WARNING)  # It logs each URL.
    try:
        with httpx.Client(timeout=10, verify=system_tls_context()) as client:
            copy = client.put(url, headers={COPY_SOURCE: quote(f"/{source}")})
            upload = client.put(url, headers=required_headers(url), content=b"probe")
    except httpx.TransportError as exc:
        raise OSError(f"the store is unreachable: {type(exc).__name__}") from None
    for response in (copy, upload):
        if not response.is_success and response.status_code not in _REFUSALS:
            raise OSError(f"the store answered with status {response.status_code}")
    return upload.is_success and not copy.is_success
