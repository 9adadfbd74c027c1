"""Fetch the listings and the small files of many members of an array in one call.

This only saves calls. Whatever does not arrive here is read for its member alone, and that read
retries and reports errors. Contents are found by their SHA-256, so a region cannot forge one.
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import NamedTuple

from intertie.api.federation.v1 import member_outputs_pb2 as pb
from intertie.errors import IntertieError
from intertie.model.member_outputs import MAX_MEMBERS, MemberRead
from intertie.model.report_limits import listing_error
from intertie.model.task import OutputTree, Task
from intertie.sdk.calls.payloads import read_result
from intertie.sdk.connection import Connection
from intertie.wire.tasks import OUTPUT_TREE

IDLE_TIMEOUT_S = 20.0
_MAX_CALL_FILES = 20_000
"""Their digests keep a request below 2 MiB."""


class Prefetched(NamedTuple):
    """What has arrived for one member: its run's trees, and contents by their SHA-256."""

    trees: Sequence[OutputTree]
    contents: Mapping[str, bytes]


NOTHING = Prefetched((), {})


async def prefetch(
    connection: Connection,
    array: Task,
    region: str,
    reads: Sequence[MemberRead],
    *,
    with_metrics: bool = False,
) -> AsyncGenerator[Prefetched, None]:
    """Yield what a region sends for each of some members, which have ascending indexes."""
    is_answering = True
    for part in _calls(reads):
        request = pb.ReadMemberOutputsRequest(
            name=str(array.name), region=region, with_metrics=with_metrics
        )
        for read in part:
            request.members.add(index=read.index, run=read.run, files=read.files)
        received = 0
        if is_answering:
            async with aclosing(_answers(connection, array, request)) as answers:
                async for answer in answers:
                    received += 1
                    yield _prefetched(answer, with_trees=array.payload is not None)
        is_answering = received > 0
        for _ in range(len(part) - received):
            yield NOTHING


def _calls(reads: Sequence[MemberRead]) -> Iterator[list[MemberRead]]:
    part, files = list[MemberRead](), 0
    for read in reads:
        if len(part) == MAX_MEMBERS or files + len(read.files) > _MAX_CALL_FILES:
            yield part
            part, files = [], 0
        part.append(read)
        files += len(read.files)
    if part:
        yield part


async def _answers(
    connection: Connection, array: Task, request: pb.ReadMemberOutputsRequest
) -> AsyncGenerator[pb.MemberOutputs, None]:
    """End early after any error, and never yield more answers than the request has members."""
    left = len(request.members)
    responses = read_result(connection, array, request.region, "ReadMemberOutputs", request)
    with suppress(IntertieError, TimeoutError, StopAsyncIteration):
        async with aclosing(responses):
            while left:
                async with asyncio.timeout(IDLE_TIMEOUT_S):
                    answers = (await anext(responses)).members[:left]
                if not answers:
                    return
                left -= len(answers)
                for answer in answers:
                    yield answer


def _prefetched(answer: pb.MemberOutputs, *, with_trees: bool) -> Prefetched:
    """The federation has the trees of a run, unless its task has a payload."""
    trees = [OUTPUT_TREE.from_pb(tree) for tree in answer.trees] if with_trees else []
    if trees and (listing_error(trees) or any(tree.is_summary for tree in trees)):
        return NOTHING
    return Prefetched(trees, {hashlib.sha256(data).hexdigest(): data for data in answer.contents})
