"""Errors that all kinds of sources share."""

import re
from typing import TYPE_CHECKING

from intertie.errors import IntertieError, Reason, error

if TYPE_CHECKING:
    import httpx

_HUB_REMEDIES = {
    "GatedRepo": "The repository is gated. Accept its terms on the hub, and put HF_TOKEN into "
    "run.secrets.",
    "RepositoryNotFound": "The repository is missing or private. Check its name, and HF_TOKEN in "
    "run.secrets.",
    "RevisionNotFound": "The repository has no such branch, tag or commit.",
}
"""By `X-Error-Code`, or by the exception of huggingface_hub. A missing repository can give 401."""
_STALE_TOKEN_CODES = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")
"""Amazon S3 sends these, and some of the following, with the status 400."""
_RETRIED_CODES = ("RequestTimeout", "Throttl", "SlowDown", "PriorRequestNotComplete")
"""Parts of the codes that the AWS SDK retries, whatever their status."""
_WRONG_REGION_CODES = ("AuthorizationHeaderMalformed", "IllegalLocationConstraint")
"""After these, the AWS SDK looks for the bucket's region."""
WRONG_REGION_REMEDY = "Correct AWS_REGION, or remove it."


def changed_error(what: str = "the source changed during the download") -> IntertieError:
    """Return the error after which another attempt must start from the beginning."""
    return error(Reason.SOURCE_CHANGED, f"{what}.")


def name_error(problem: str) -> IntertieError:
    """Return the error for a key or a path that no file can have."""
    message = f"a name cannot be used for a file: {problem}."
    return error(Reason.INVALID_FIELD, message, remedy="Rename it, or choose a narrower prefix.")


def response_error(response: httpx.Response, code: str = "") -> IntertieError:
    """Return the error for a response. `code` is a client library's name for it."""
    headers = response.headers
    code = code or headers.get("x-error-code", "")
    if code in _HUB_REMEDIES:
        message = f"the hub answered {response.status_code}."
        return error(Reason.INVALID_FIELD, message, remedy=_HUB_REMEDIES[code])
    # RFC 9110, section 10.2.3, and draft-ietf-httpapi-ratelimit-headers, which Hugging Face uses.
    retry_after = re.fullmatch(r"(\d{1,9})", headers.get("retry-after", ""))
    seconds = retry_after or re.search(r"\bt=(\d{1,9})", headers.get("ratelimit", ""))
    return status_error(response.status_code, "", 1000 * int(seconds[1]) if seconds else 0)


def status_error(status: int, detail: str, retry_after_ms: int = 0) -> IntertieError:
    """Return the error for an HTTP status. Only that for a rate limit has a `retry_after_ms`."""
    message = f"the server answered {status}{detail}."
    if status == 429:
        remedy = (
            "Its rate limit did not end. Use a token (run.secrets) or a mirror, or retry later."
        )
        return error(Reason.UNREACHABLE, message, remedy=remedy, retry_after_ms=retry_after_ms)
    if "InvalidObjectState" in detail:
        return error(Reason.INVALID_FIELD, message, remedy="Restore the archived objects first.")
    if any(code in detail for code in _STALE_TOKEN_CODES):
        remedy = "Store new credentials, with their AWS_SESSION_TOKEN, in run.secrets."
        return error(Reason.PERMISSION_DENIED, message, remedy=remedy)
    if any(code in detail for code in _RETRIED_CODES):
        return error(Reason.UNREACHABLE, message)
    if any(code in detail for code in _WRONG_REGION_CODES):
        return error(Reason.INVALID_FIELD, message, remedy=WRONG_REGION_REMEDY)
    if "RequestTimeTooSkewed" in detail:  # It has the status 403, but another node may succeed.
        return error(Reason.UNREACHABLE, message, remedy="The operator must set the node's clock.")
    if status in (401, 403):
        remedy = "Check the credentials in run.secrets (docs/tasks/datasets.md)."
        return error(Reason.PERMISSION_DENIED, message, remedy=remedy)
    if status == 412:
        return changed_error()
    if status >= 500 or status == 408:
        return error(Reason.UNREACHABLE, message)
    if status in (404, 410):
        return error(Reason.NOT_FOUND, message, remedy="Check the URI: it is missing or private.")
    return error(Reason.INVALID_FIELD, message)
