"""Read the metrics of an array's members from their outputs."""

import asyncio
from collections import Counter
from collections.abc import Sequence

from intertie.base.background import in_thread_if_large
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, invalid
from intertie.formats.sweep import MAX_METRICS_BYTES, SweepMember, parse_metrics
from intertie.formats.task_record import run_time_ms
from intertie.model.arrays import parameters_of
from intertie.model.member_outputs import METRICS_FILE, is_metrics_file
from intertie.model.result_runs import result_runs
from intertie.model.task import Task
from intertie.model.units import format_size
from intertie.sdk.calls.array_outputs import map_listings
from intertie.sdk.calls.outputs import list_outputs, read_output
from intertie.sdk.calls.prefetch import Prefetched
from intertie.sdk.connection import Connection

MAX_LISTING_BYTES = 128 << 20
TIMEOUT_S = 20.0
MAX_TIMEOUTS = 3
"""After this many, the other members in the same regions are not tried."""


def without_metrics(member: Task, now_ms: int) -> SweepMember:
    """Return what a member's spec and runs say about it."""
    parameters = parameters_of(member.spec, member.index) if member.spec else {}
    return SweepMember(task=member, run_ms=run_time_ms(member, now_ms), parameters=parameters)


async def read_sweep(
    connection: Connection,
    array: Task,
    members: Sequence[Task],
    max_listing_bytes: int = MAX_LISTING_BYTES,
) -> list[SweepMember]:
    """Return members with their metrics, in the same order. See `Client.sweep_members`."""
    now_ms = connection.clock.now().utc_ms
    timeouts = Counter[str]()

    async def read(member: Task, prefetched: Prefetched) -> SweepMember:
        row = without_metrics(member, now_ms)
        regions = ", ".join(sorted({run.stored_at for run in result_runs(member)}))
        reason, cause = Reason.REGION_UNREACHABLE, f"{regions} did not answer in time"
        try:
            if prefetched.contents or timeouts[regions] < MAX_TIMEOUTS:
                async with asyncio.timeout(TIMEOUT_S):
                    metrics, problem = await _read(
                        connection, member, prefetched, max_listing_bytes
                    )
                return changed(row, metrics=metrics, problem=problem)
        except IntertieError as exc:
            # Without its name, the members that have one cause share one warning.
            cause = exc.message.replace(str(member.name), "the member")
            reason = exc.reason
        except TimeoutError:
            timeouts[regions] += 1
        return changed(row, problem=f"{METRICS_FILE} was not read: {cause}", read_error=reason)

    if other := next((member for member in members if member.group != array.id), None):
        raise invalid("members", f"{other.name} is not a member of {array.name}")
    found = await map_listings(connection, array, members, read, with_metrics=True)
    return [found.get(member.index) or without_metrics(member, now_ms) for member in members]


async def _read(
    connection: Connection, member: Task, prefetched: Prefetched, max_listing_bytes: int
) -> tuple[dict[str, float], str]:
    """Read the file at the top of the outputs, or else the only one in a directory."""
    outputs = await list_outputs(
        connection, member, only_declared=False, max_bytes=max_listing_bytes, prefetched=prefetched
    )
    files = [each for each in outputs if each.path == METRICS_FILE]
    files = files or [each for each in outputs if is_metrics_file(each.path)]
    if not files:
        return {}, ""
    if len(files) > 1:
        return {}, f"several directories have a {METRICS_FILE}; write one at the top of the outputs"
    if not files[0].is_file or files[0].size > MAX_METRICS_BYTES:
        return {}, f"{METRICS_FILE} must be a file of at most {format_size(MAX_METRICS_BYTES)}"
    data = prefetched.contents.get(files[0].sha256)
    if data is None:
        data = b"".join([chunk async for chunk in read_output(connection, member, files[0])])
    return await in_thread_if_large(len(data), parse_metrics, data)
