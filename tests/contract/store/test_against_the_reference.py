"""For random sequences of operations, every store behaves like the memory store."""

import tempfile

from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from devcluster.postgres import LocalPostgres
from intertie.base.interfaces import FencedError
from serverlib.model.store import (
    Change,
    ConflictError,
    Delete,
    Event,
    NameClaim,
    Put,
    ShardCommit,
    Store,
)
from serverlib.store.chained import ChainedStore
from serverlib.store.memory import MemoryStore
from serverlib.store.open import open_store
from tests.support.properties import examples
from tests.support.realtime_twin_store import RealTimeDatabase

_NAMES = st.sampled_from(["", "a", "b", "c", "ä"])
_SHARDS = st.integers(0, 1)
_CHANGES: st.SearchStrategy[Change] = st.one_of(
    st.builds(
        Put,
        kind=st.sampled_from(["k", "l"]),
        key=_NAMES,
        body=st.binary(max_size=3),
        scope=st.sampled_from(["p", "q"]),
        ord=_NAMES,
    ),
    st.builds(Delete, kind=st.sampled_from(["k", "l"]), key=_NAMES),
    st.builds(
        NameClaim,
        space=st.sampled_from(["r", "s"]),
        name=st.text(alphabet="abcdefgh", max_size=2),
        digest=_NAMES,
        result=_NAMES,
        utc_ms=st.integers(0, 5),
    ),
)
_COMMITS = st.lists(
    st.builds(
        ShardCommit,
        shard=_SHARDS,
        epoch=st.integers(1, 2),
        first_seq=st.integers(0, 4),
        changes=st.lists(_CHANGES, max_size=4),
        events=st.lists(st.builds(Event, key=_NAMES, scope=_NAMES, body=st.just(b"e")), max_size=2),
    ),
    max_size=3,
)
_STEPS = st.lists(
    st.one_of(_COMMITS, _SHARDS, st.tuples(st.sampled_from(["r", "s"]), st.integers(0, 6))),
    max_size=12,
)
Step = list[ShardCommit] | int | tuple[str, int]
_TWO_EVENTS: list[Step] = [0, [ShardCommit(0, 1, 1, events=[Event("", "", b"e")] * 2)]]
"""A sequence that reads events back, which random generation rarely produces."""


async def _apply_step(store: Store, step: Step) -> object:
    """Apply one step (a commit, an acquire or a purge) and return its result."""
    if isinstance(step, int):
        return await store.acquire(step)
    if isinstance(step, tuple):
        return await store.purge_claims(step[0], step[1], limit=2)
    try:
        await store.commit(step)
    except FencedError as fenced:
        return f"fenced: {fenced}"
    except ConflictError as conflict:
        return conflict.claim
    return "committed"


async def _contents(store: Store) -> object:
    listed = [
        (
            kind,
            scope,
            descending,
            await store.list_rows(kind, scope, limit=3, descending=descending),
        )
        for kind in "kl"
        for scope in "pq"
        for descending in (False, True)
    ]
    scanned = [[row async for row in store.scan(shard, kind)] for shard in (0, 1) for kind in "kl"]
    events = [
        await store.events(shard, 1, limit=4, key=key)
        for shard in (0, 1)
        for key in (None, "", "a", "ä")
    ]
    return listed, scanned, events, await store.last_seq(0), await store.last_seq(1)


@settings(max_examples=examples(60), deadline=None)
@given(steps=_STEPS)
@example(steps=_TWO_EVENTS)
async def test_sqlite_matches_the_reference(steps: list[Step]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        await _compare(open_store(f"sqlite:///{directory}/store.db"), steps)


@settings(
    max_examples=examples(25),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(steps=_STEPS)
@example(steps=_TWO_EVENTS)
async def test_postgres_matches_the_reference(postgres: LocalPostgres, steps: list[Step]) -> None:
    postgres.empty()
    await _compare(open_store(postgres.url()), steps)


@settings(max_examples=examples(60), deadline=None)
@given(steps=_STEPS)
@example(steps=_TWO_EVENTS)
async def test_simulated_database_matches_the_reference(
    steps: list[Step],
) -> None:
    await _compare(RealTimeDatabase().open(), steps)


async def _compare(store: Store, steps: list[Step]) -> None:
    is_chained = isinstance(store, ChainedStore)
    reference: Store = ChainedStore(MemoryStore()) if is_chained else MemoryStore()
    try:
        for step in steps:
            assert await _apply_step(store, step) == await _apply_step(reference, step)
        assert await _contents(store) == await _contents(reference)
    finally:
        await store.close()
