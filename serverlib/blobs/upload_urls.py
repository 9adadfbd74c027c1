"""Keep the holder of a presigned upload URL from storing other content with it.

The signature covers the size and the checksum, but not every store verifies a checksum.

A PUT with an `x-amz-copy-source` header copies any object that the signer can read. Amazon S3
refuses the header unless it is signed, but SeaweedFS 4.18 and MinIO obey it. The signature then
includes a guard: the header with an empty value, or a condition that no object meets.
"""

import base64
import logging
from http import HTTPStatus
from urllib.parse import quote

from intertie.base.system_trust import system_tls_context

COPY_SOURCE = "x-amz-copy-source"
COPY_GUARDS: tuple[dict[str, str], ...] = (
    {},
    {COPY_SOURCE: ""},
    {f"{COPY_SOURCE}-if-match": '"never"'},
)
PROBE = b"probe"
_REFUSALS = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.UNAUTHORIZED,
    HTTPStatus.FORBIDDEN,
    HTTPStatus.PRECONDITION_FAILED,
)


def signed_headers(sha256: str, size: int, guard: dict[str, str]) -> dict[str, str]:
    """Return the headers that a PUT of a blob must have.

    Source: https://docs.aws.amazon.com/AmazonS3/latest/userguide/checking-object-integrity.html
    """
    checksum = base64.b64encode(bytes.fromhex(sha256)).decode()
    headers = {"content-length": str(size), "x-amz-checksum-sha256": checksum}
    return headers | guard


def only_uploads(url: str, headers: dict[str, str], source: str) -> bool:
    """Return whether a URL takes `PROBE`, but no other content and no copy of BUCKET/KEY. Blocks.

    Raises:
        OSError: The store gave no clear answer.
    """
    import httpx  # Only a region with S3 needs it.

    logging.getLogger("httpx").setLevel(logging.WARNING)  # It logs each URL.
    try:
        with httpx.Client(timeout=10, verify=system_tls_context()) as client:
            upload = client.put(url, headers=headers, content=PROBE)
            wrong = client.put(url, headers=headers, content=PROBE.upper())
            copying = headers | {COPY_SOURCE: quote(f"/{source}")}
            copy = client.put(url, headers=copying, content=PROBE)
    except httpx.TransportError as exc:
        raise OSError(f"the store is unreachable: {type(exc).__name__}") from None
    for response in (upload, wrong, copy):
        if not response.is_success and response.status_code not in _REFUSALS:
            raise OSError(f"the store answered with status {response.status_code}")
    return upload.is_success and not (wrong.is_success or copy.is_success)
