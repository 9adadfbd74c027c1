"""Reading the outputs of many members of an array in one call (docs/internals/trees.md)."""

from intertie.base.values import Value

MEMBERS_STREAM = "members"
METRICS_FILE = "metrics.json"
MAX_MEMBERS = 10_000
"""One call can ask for so many members. Servers refuse any list of over 16,000 entries."""
MAX_MEMBER_FILES = 256
"""One call can name so many files of a member."""
MAX_MEMBER_BYTES = 480 << 10
"""The content that one member can have in an answer. It fits into one relayed chunk."""


class MemberRead(Value, frozen=True, kw_only=True):
    """Asks for some files of a member's run by their SHA-256, or without any for its listing."""

    index: int
    run: int
    files: tuple[str, ...] = ()


def is_metrics_file(path: str) -> bool:
    """Return whether an output can have the metrics of its task."""
    return path.rpartition("/")[2] == METRICS_FILE
