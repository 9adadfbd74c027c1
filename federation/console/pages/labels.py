"""Labels in the filters of pages."""

from intertie.errors import invalid
from intertie.model.names import LABEL_KEY


def check_label_key(key: str) -> None:
    """Raise INVALID_FIELD for the field `label` unless a task can have a label with this key."""
    if not LABEL_KEY.fullmatch(key):
        remedy = "A key has no spaces, and is a word such as team."
        raise invalid("label", f"{key[:80]!r} is not the key of a label", remedy=remedy)
