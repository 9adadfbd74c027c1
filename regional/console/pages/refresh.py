"""How often a live page is fetched again."""

_MIN_INTERVAL_S = 3
_ITEMS_PER_SECOND = 30


def refresh_interval_s(items: int) -> int:
    """Return the interval of a page that reads this many nodes or runs.

    Pages share the scheduler's event loop. A longer interval for a large pool bounds their load.
    """
    return max(_MIN_INTERVAL_S, items // _ITEMS_PER_SECOND)
