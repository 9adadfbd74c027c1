"""What the timers of a core have in common."""


def earliest(*dues: int | None) -> int | None:
    """The first of some instants; None = that timer does not run. A core asks after each batch."""
    first = None
    for due in dues:
        if due is not None and (first is None or due < first):
            first = due
    return first
