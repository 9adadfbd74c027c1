"""Serve ReadMemberOutputs, in the same way at the federation and at gateways."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from itertools import pairwise

from google.protobuf.message import DecodeError

from intertie.api.federation.v1 import member_outputs_pb2 as pb
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.arrays import MAX_INDEX, array_id_of
from intertie.model.member_outputs import MAX_MEMBER_FILES, MAX_MEMBERS, MEMBERS_STREAM, MemberRead
from serverlib.blobs.store import check_digests
from serverlib.model.federation_session import ByteChunk, ReadBytes

CHUNK_BYTES = 512 << 10
MAX_CHUNK_MEMBERS = 512
_MAX_CHUNK_FILES = 2_048
"""Together they keep a request to a region small, and its answer quick."""


async def read_members(
    request: pb.ReadMemberOutputsRequest,
    template: ReadBytes,
    read: Callable[[ReadBytes], Awaitable[ByteChunk]],
) -> AsyncGenerator[pb.ReadMemberOutputsResponse]:
    """Ask a region for one chunk after another. `template` names the array and the reader."""
    members = _checked_members(request)
    template = changed(
        template, stream=MEMBERS_STREAM, limit=CHUNK_BYTES, with_metrics=request.with_metrics
    )
    done = 0
    while done < len(members):
        asked = _next_members(members[done : done + MAX_CHUNK_MEMBERS])
        chunk = await read(changed(template, members=asked))
        try:
            response = pb.ReadMemberOutputsResponse.FromString(chunk.data)
        except DecodeError:
            response = pb.ReadMemberOutputsResponse()
        if not 0 < len(response.members) <= len(asked):
            raise error(Reason.INTERNAL, "The region sent an invalid answer for the members.")
        done += len(response.members)
        yield response


def _checked_members(request: pb.ReadMemberOutputsRequest) -> list[MemberRead]:
    if array_id_of(request.name) != request.name:
        raise invalid("name", "is not an array")
    if len(request.members) > MAX_MEMBERS:
        raise invalid("members", f"has more than {MAX_MEMBERS} members")
    members = [
        MemberRead(index=each.index, run=each.run, files=tuple(each.files))
        for each in request.members
    ]
    if any(lower.index >= upper.index for lower, upper in pairwise(members)):
        raise invalid("members", "must have ascending indexes")
    for member in members:
        if not (0 <= member.index <= MAX_INDEX and member.run > 0):
            raise invalid("members", "needs the index of a member, and the number of its run")
        if len(member.files) > MAX_MEMBER_FILES:
            raise invalid("members.files", f"has more than {MAX_MEMBER_FILES} digests")
        check_digests(member.files)
    return members


def _next_members(members: Sequence[MemberRead]) -> tuple[MemberRead, ...]:
    files = 0
    for count, member in enumerate(members):
        files += len(member.files)
        if files > _MAX_CHUNK_FILES:
            return tuple(members[:count])
    return tuple(members)
