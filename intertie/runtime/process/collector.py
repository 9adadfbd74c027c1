"""Tuning of Python's cyclic garbage collector for services.

A service holds many long-lived objects without cycles. With the default settings, scanning them
takes a third of the time of a submission (bench/submit.py) and causes pauses long enough for leases
to expire. Objects that survive one collection are therefore frozen. Reference counting still frees
them, but a cycle that becomes garbage later is leaked. In a test with 60,000 calls, half of them
rejected, this did not increase memory use.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

YOUNG_OBJECTS = 50_000
"""Allocations between two collections: about 500 submissions."""


def tune_for_service() -> None:
    """Freeze all current objects and all later survivors. Call once, after startup."""

    def freeze_survivors(phase: str, _info: dict[str, int]) -> None:
        if phase == "stop":
            gc.freeze()

    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    gc.callbacks.append(freeze_survivors)


@contextmanager
def reduced_frequency() -> Iterator[None]:
    """Temporarily use a service's collection threshold, without freezing objects."""
    before = gc.get_threshold()
    gc.set_threshold(YOUNG_OBJECTS)
    try:
        yield
    finally:
        gc.set_threshold(*before)
