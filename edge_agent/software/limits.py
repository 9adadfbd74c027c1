"""Stop a download or a build that grows too large or makes no progress."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path

from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.tree_scan import scan_tree
from edge_agent.sandbox.runtime import HelperResult
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.run_conditions import StagingProgress
from intertie.model.spec import Resources
from intertie.model.units import format_size

_MIN_INTERVAL_S = 0.25
_FAST_BYTES_PER_S = 1 << 30
_MIN_FREE_BYTES = 256 << 20
BUILD_DISK_FACTOR = 8
DEFAULT_BUILD_BYTES = 16 << 30
"""Enough for PyTorch with its CUDA libraries, which is far larger than the default disk."""


def build_size_limit(disk: int, node_bytes: int) -> tuple[int, str]:
    """Return the bytes that a run's build may write, and a description of that limit.

    Args:
        disk: The run's `resources.disk`, or 0 if it has no limit.
        node_bytes: The operator's limit for one environment.
    """
    max_bytes = BUILD_DISK_FACTOR * disk
    if disk >= Resources().filled().disk:
        max_bytes = max(max_bytes, DEFAULT_BUILD_BYTES)
    if not 0 < max_bytes < node_bytes:
        return node_bytes, ""
    return max_bytes, f"the {format_size(max_bytes)} that resources.disk allows for a build"


def error_output(result: HelperResult) -> str:
    """Return a failed helper's standard error, or else how it ended."""
    status = f"signal {result.code - 128}" if result.code > 128 else f"exit code {result.code}"
    return result.stderr.decode(errors="replace").strip() or status


async def with_size_limit[T](
    work: Awaitable[T],
    directory: Path | Callable[[], int],
    run: StagingContext,
    activity: str,
    *,
    max_bytes: int,
    cache_bytes: int,
    stall_s: float = float("inf"),
    limit_text: str = "",
    step: StagingProgress | None = None,
) -> T:
    """Await `work`, which fills `directory`, and report the directory's size as progress.

    Args:
        work: It is cancelled when a limit is exceeded.
        directory: The directory to measure, or a blocking function that returns the bytes.
        run: The run that gets the progress.
        activity: The spec field and what happens, such as `run.image: unpacking`.
        max_bytes: The limit for one image or environment.
        cache_bytes: The size of the node's cache.
        stall_s: The longest time without a change of size.
        limit_text: Describes `max_bytes`, unless that is the operator's limit.
        step: What to report with the size. None if `work` reports its progress itself.

    Raises:
        IntertieError: TOO_LARGE, CACHE_FULL, UNREACHABLE after a stall, or the error of `work`.
    """
    task, clock = asyncio.ensure_future(work), asyncio.get_running_loop().time
    interval_s = _MIN_INTERVAL_S
    measure = directory if callable(directory) else lambda: scan_tree(directory, max_bytes).size
    last_size = 0
    changed_at = clock()
    try:
        while True:
            is_done, _ = await asyncio.wait([task], timeout=interval_s)
            started = clock()
            size = await asyncio.to_thread(measure)
            # Measuring a large tree is slow. It gets a twentieth of the time, or up to a fifth if
            # the work could otherwise exceed its limit by much.
            took_s = clock() - started
            safe_s = (min(max_bytes, cache_bytes) - size) / _FAST_BYTES_PER_S
            interval_s = max(_MIN_INTERVAL_S, 4 * took_s, min(19 * took_s, safe_s))
            if size > max_bytes:
                if limit_text:
                    message = f"{activity} exceeded {limit_text}."
                    raise error(Reason.TOO_LARGE, message, remedy="Raise resources.disk.")
                message = f"{activity} exceeded this node's limit of {format_size(max_bytes)}."
                raise error(Reason.TOO_LARGE, message)
            if size > cache_bytes or shutil.disk_usage(run.directories.root).free < _MIN_FREE_BYTES:
                raise error(
                    Reason.CACHE_FULL,
                    f"{activity} filled the node's cache or disk at {format_size(size)}.",
                    remedy="Ask the operator to raise the agent's directory_cache.",
                )
            if is_done:
                return task.result()
            if size != last_size:
                last_size, changed_at = size, started
            elif started - changed_at > stall_s:
                raise error(Reason.UNREACHABLE, f"{activity} made no progress for {stall_s:g}s.")
            if step is not None:
                run.progress(changed(step, done_bytes=size))
    finally:
        if not task.done():
            await cancel_and_wait(task)
