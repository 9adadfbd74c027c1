"""Tells a federation whose store was restored of all guests' runs that we keep, with their grants.

Open runs come first, then closed ones: one that is closed meanwhile is told twice, and none is
missed. A page is named by a kind of rows and the last one read. Must not change anything.
"""

from intertie.metering.grant import SignedGrant
from intertie.model.federation_session import ResyncPage, ResyncRequest, ResyncRun
from intertie.ports import Store
from intertie.store.codec import decoder
from regional.domain.core import DONE, GRANT, LISTED, RUN, SHARD
from regional.domain.runs.gangs import build_update
from regional.domain.runs.run import RegionRun, key_of

PAGE_ROWS = 200
PAGE_BYTES = 1 << 20
"""Of rows, after which a page ends: what is told of a run is less than its row."""

_run, _grant = decoder(RegionRun), decoder(SignedGrant)
_NO_GRANT = SignedGrant(b"", 0, (), b"")


async def recall(store: Store, asked: ResyncRequest) -> ResyncPage:
    """One page. Raises StoreUnavailableError."""
    named, _, after = asked.page.partition("/")
    kind = DONE if named == DONE else RUN
    runs: list[ResyncRun] = []
    size, next_ = 0, f"{DONE}/" if kind == RUN else ""
    for row in await store.list_rows(kind, LISTED, after=after, limit=PAGE_ROWS):
        run = _run(row.body)
        if not run.native and not run.rank and (told := await _told(store, run)) is not None:
            runs.append(told)
        size, next_ = size + len(row.body), f"{kind}/{row.ord}"
        if size >= PAGE_BYTES:
            break
    return ResyncPage(page=asked.page, runs=tuple(runs), next=next_)


async def _told(store: Store, head: RegionRun) -> ResyncRun | None:
    """A run by its first rank; None if it is being forgotten."""
    ranks = [head]
    for rank in range(1, head.resources.nodes):
        key = key_of(head.task, head.token.epoch, rank)
        body = await store.get(SHARD, RUN, key) or await store.get(SHARD, DONE, key)
        if body is None:
            return None
        ranks.append(_run(body))
    kept = await store.get(SHARD, GRANT, head.key)
    signed = _grant(kept) if kept is not None else _NO_GRANT
    return ResyncRun(
        update=build_update(ranks),
        variant=head.variant,
        grant=signed.grant,
        grant_index=signed.index,
        proof=signed.proof,
        envelope=signed.envelope,
    )
