"""Answer for many members of an array at once, with a few queries for each group of them."""

from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from itertools import chain
from typing import NamedTuple

from intertie.api.federation.v1 import member_outputs_pb2 as pb
from intertie.base.background import in_order
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.arrays import MAX_INDEX, array_id_of, member_id
from intertie.model.member_outputs import MemberRead
from intertie.model.names import project_of
from intertie.model.task import OutputTree
from intertie.wire.tasks import OUTPUT_TREE
from regional.adapters.copies.rows import constraints_of_copy, copy_of
from regional.adapters.egress import RegionEgress
from regional.domain.runs.run import RegionRank
from regional.storage.small_files import SmallFileReader, WantedFiles
from regional.storage.task_data import OUTPUT_NAMES, RESULTS, id_of, ranks_between
from serverlib.blobs.member_outputs import MAX_CHUNK_MEMBERS
from serverlib.blobs.references import Reference, References
from serverlib.blobs.root import BlobRoot
from serverlib.blobs.store import MAX_LOOKUPS, in_thread
from serverlib.model.federation_session import ReadBytes

_GROUP = 128
"""The members that share their queries. A group's rows are read again if its answer is cut."""
_MEMBER_OVERHEAD_BYTES = 8


class _Member(NamedTuple):
    """`manifests` are those that the member's references hold, with all of their blobs."""

    wanted: WantedFiles
    trees: Sequence[OutputTree] = ()
    manifests: Sequence[str] = ()


class MemberReader:
    """Serves the stream `members`. The federation has authorized the reader for the array."""

    def __init__(self, references: References, egress: RegionEgress) -> None:
        self._references = references
        self._egress = egress

    async def read(self, request: ReadBytes) -> bytes:
        """Return a ReadMemberOutputsResponse for the first members. Raises RESIDENCY_VIOLATION."""
        indexes = [member.index for member in request.members]
        are_indexes = all(0 <= index <= MAX_INDEX for index in indexes)
        is_array = array_id_of(request.task) == request.task
        if not (is_array and are_indexes and 0 < len(indexes) <= MAX_CHUNK_MEMBERS):
            raise invalid("members", f"must be 1 to {MAX_CHUNK_MEMBERS} members of an array")
        response, size = pb.ReadMemberOutputsResponse(), 0
        async with aclosing(self._answers(request)) as answers:
            async for answer in answers:
                size += answer.ByteSize() + _MEMBER_OVERHEAD_BYTES
                if size > request.limit:
                    break
                response.members.append(answer)
        if not response.members:
            response.members.add()  # Its reader asks for it alone.
        return response.SerializeToString()

    async def _answers(self, request: ReadBytes) -> AsyncGenerator[pb.MemberOutputs]:
        blobs = self._references.blobs.of(project_of(request.task))
        # A disk is quicker than a change of threads, and a bucket slower.
        per_thread, threads = (1, MAX_LOOKUPS) if blobs.bucket else (_GROUP, 1)
        for start in range(0, len(request.members), _GROUP):
            group = await self._find(request, request.members[start : start + _GROUP])
            parts = [group[at : at + per_thread] for at in range(0, len(group), per_thread)]
            jobs = (in_thread(_read_part, blobs.root, part, request.limit) for part in parts)
            async with aclosing(in_order(jobs, threads)) as results:
                async for answers in results:
                    for answer in answers:
                        yield answer

    async def _find(self, request: ReadBytes, reads: Sequence[MemberRead]) -> list[_Member]:
        """Look up the runs and the references of some members, and check their residency."""
        names = [member_id(request.task, read.index) for read in reads]
        ranks = defaultdict[tuple[str, int], list[RegionRank]](list)
        for rank in await ranks_between(self._references.store, names):
            ranks[rank.task, rank.token.epoch.n].append(rank)
        paths = [
            f"{id_of(name)}/{RESULTS}{read.run}{ending}"
            for name, read in zip(names, reads, strict=True)
            for ending in OUTPUT_NAMES
        ]
        references = defaultdict[str, list[Reference]](list)
        for reference in await self._references.get_all(project_of(request.task), paths):
            references[reference.owner].append(reference)
        return [
            self._member(request, name, read, ranks[name, read.run], references[id_of(name)])
            for name, read in zip(names, reads, strict=True)
        ]

    def _member(
        self,
        request: ReadBytes,
        name: str,
        read: MemberRead,
        ranks: Sequence[RegionRank],
        references: Sequence[Reference],
    ) -> _Member:
        wanted = WantedFiles(frozenset(read.files), request.with_metrics)
        for reference in references:
            if copy := copy_of(reference):
                self._egress.check_copy(name, constraints_of_copy(copy), request)
                return _Member(wanted, manifests=list(chain(*reference.trees)))
        if not ranks:
            return _Member(wanted)
        ranks = [rank for rank in ranks if rank.token.epoch == ranks[-1].token.epoch]
        self._egress.check(ranks[0], request)
        trees = [changed(tree, rank=rank.rank) for rank in ranks for tree in rank.result.outputs]
        held = {manifest for each in references for manifest in chain(*each.trees)}
        manifests = [tree.sha256 for tree in trees if tree.sha256 in held]
        return _Member(wanted, () if read.files else trees, manifests)


def _read_part(root: BlobRoot, members: Sequence[_Member], limit: int) -> list[pb.MemberOutputs]:
    """Stop after the answer that exceeds the limit, because the chunk ends there. Blocks."""
    answers, size = [], 0
    for member in members:
        contents = SmallFileReader(root, member.wanted).read(member.manifests)
        trees = map(OUTPUT_TREE.to_pb, member.trees)
        answers.append(pb.MemberOutputs(trees=trees, contents=contents))
        if (size := size + sum(map(len, contents))) > limit:
            break
    return answers
