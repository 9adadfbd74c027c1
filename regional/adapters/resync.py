"""List all stored guest runs, with their grants, for a federation that was restored.

Live runs are listed before finished ones. A run that finishes during the listing may appear twice,
but is never missed. A page token consists of the row kind and the last sort key.
"""

import msgspec

from intertie.base.codec import decoder
from intertie.billing.metering.grant import SignedGrant
from intertie.model.partners import OWN_FEDERATION
from intertie.model.report_limits import within_limits
from regional.domain.rows import DONE, GRANT, LISTED, RUN, SHARD
from regional.domain.runs.redaction import redacted_update
from regional.domain.runs.run import RegionRank, key_of
from serverlib.model.federation_session import ResyncPage, ResyncRequest, ResyncRun
from serverlib.model.store import Store

PAGE_ROWS = 200
PAGE_BYTES = 256 << 10
"""A page ends with the run that exceeds this size, and so stays within the federation's limits."""

_run, _grant = decoder(RegionRank), decoder(SignedGrant)
_NO_GRANT = SignedGrant(b"", 0, (), b"")


async def resync_page(
    store: Store, request: ResyncRequest, federation: str = OWN_FEDERATION
) -> ResyncPage:
    """Return one page of the runs of a federation. Raises StoreUnavailableError."""
    named, _, after = request.page.partition("/")
    kind = DONE if named == DONE else RUN
    runs: list[ResyncRun] = []
    size, next_ = 0, f"{DONE}/" if kind == RUN else ""
    for run in await _next_ranks(store, kind, after, federation):
        if (
            not run.native
            and not run.rank
            and (entry := await _describe_run(store, run)) is not None
        ):
            runs.append(entry)
            size += len(msgspec.json.encode(entry))
        next_ = f"{kind}/{run.ord}"
        if size >= PAGE_BYTES:
            break
    return ResyncPage(page=request.page, runs=tuple(runs), next=next_)


async def _next_ranks(store: Store, kind: str, after: str, federation: str) -> list[RegionRank]:
    """A page token has a task's ID, so a page never ends with a run of another federation."""
    while rows := await store.list_rows(kind, LISTED, after=after, limit=PAGE_ROWS):
        ranks = (_run(row.body) for row in rows)
        if found := [rank for rank in ranks if rank.federation == federation]:
            return found
        after = rows[-1].ord
    return []


async def _describe_run(store: Store, head: RegionRank) -> ResyncRun | None:
    """Describe a run, given its rank 0. Return None if the run is being purged."""
    ranks = [head]
    for rank in range(1, head.resources.nodes):
        key = key_of(head.task, head.token.epoch, rank)
        body = await store.get(SHARD, RUN, key) or await store.get(SHARD, DONE, key)
        if body is None:
            return None
        ranks.append(_run(body))
    stored = await store.get(SHARD, GRANT, head.key)
    signed = _grant(stored) if stored is not None else _NO_GRANT
    return ResyncRun(
        update=within_limits(redacted_update(ranks)),
        variant=head.request.variant,
        at_home=head.request.at_home,
        reclaimable=head.request.reclaimable,
        default_on_disconnect=head.request.default_on_disconnect,
        grant=signed.grant,
        grant_index=signed.index,
        proof=signed.proof,
        envelope=signed.envelope,
    )
