"""Validation of request fields that the operator's methods have in common."""

from intertie.errors import invalid

MAX_PAGE, PAGE = 1_000, 100
MAX_REASON = 1_000


def page_size(requested: int) -> int:
    """Return the page size to use. Raises INVALID_FIELD if it is out of range."""
    if not 0 <= requested <= MAX_PAGE:
        raise invalid("page_size", f"{requested} is not between 0 and {MAX_PAGE}")
    return requested or PAGE


def check_reason(reason: str) -> None:
    """Raise INVALID_FIELD if the reason is missing, too long or not printable."""
    if not 0 < len(reason) <= MAX_REASON or not reason.isprintable():
        raise invalid("reason", f"is required and must have 1 to {MAX_REASON} printable characters")
