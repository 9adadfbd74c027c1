"""Tuning of Python's cyclic garbage collector and of the C allocator for services.

A service holds many long-lived objects without cycles. With the default settings, scanning them
takes a third of the time of a submission (bench/submit.py) and causes pauses long enough for leases
to expire. Surviving objects are therefore frozen once there are many. Reference counting still
frees them, but only a full collection frees a frozen cycle, such as that of a closed session.
"""

import asyncio
import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager

YOUNG_OBJECTS = 50_000
"""Allocations between two collections: about 500 submissions."""
COLLECT_EVERY_S = 10.0
FULL_EVERY = 360
"""Periodic collections between two full ones, which is an hour."""
MAX_FULL_OBJECTS = 2_000_000
"""A full collection of more objects would pause the service for over a second."""
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
"""Parameters of mallopt(3)."""

_libc = ctypes.CDLL(None)
_IS_GLIBC = hasattr(_libc, "malloc_trim")


def tune_allocator() -> None:
    """Let all threads share two heaps, and reuse large buffers. Call this before threads start.

    By default each thread gets a heap of its own, which keeps the size of its largest job. The
    buffer of each chunk would also go back to the kernel, and be faulted in again.
    """
    if _IS_GLIBC:
        _libc.mallopt(_M_ARENA_MAX, 2)
        _libc.mallopt(_M_MMAP_THRESHOLD, 16 << 20)
        _libc.mallopt(_M_TRIM_THRESHOLD, 64 << 20)


def tune_for_service() -> None:
    """Freeze all objects, and later survivors when they add up. Call once, after startup."""

    def freeze_survivors(phase: str, _info: dict[str, int]) -> None:
        if phase == "stop" and len(gc.get_objects()) > YOUNG_OBJECTS // 2:
            gc.freeze()

    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
    gc.callbacks.append(freeze_survivors)


async def collect_periodically() -> None:
    """Collect garbage until cancelled, however few objects are allocated.

    Each gRPC call leaves a small cycle that holds its messages and native buffers. glibc keeps
    the free pages in the middle of a heap until it is told to return them.
    """
    while True:
        for _ in range(FULL_EVERY):
            await asyncio.sleep(COLLECT_EVERY_S)
            gc.collect()
            if _IS_GLIBC:
                _libc.malloc_trim(0)
        if gc.get_freeze_count() < MAX_FULL_OBJECTS:
            gc.unfreeze()
            gc.collect()


@contextmanager
def reduced_frequency() -> Iterator[None]:
    """Temporarily use a service's collection threshold, without freezing objects."""
    before = gc.get_threshold()
    gc.set_threshold(YOUNG_OBJECTS)
    try:
        yield
    finally:
        gc.set_threshold(*before)
