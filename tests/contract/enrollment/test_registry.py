"""Tokens, join requests and identities in the registry, on every ledger."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from intertie.errors import IntertieError, Reason
from intertie.identity.identity import Identity
from intertie.identity.join_string import JoinString, Purpose, hash_secret, new_join_string
from intertie.identity.requests import JoinRequest, JoinState
from intertie.identity.spiffe import parse
from intertie.model.restore import RestorePause
from intertie.model.units import HOUR_MS
from serverlib.enrollment.ledger import EnrollmentLedger, StoreLedger
from serverlib.enrollment.registry import Bearer, IssueRecords, Registry
from serverlib.enrollment.tokens import REPLAY_MS, RETENTION_MS, StoredJoinToken
from serverlib.etcd.interface import Absent, Remove, Unchanged, WriteKey
from serverlib.identity.issuance import Issuance
from serverlib.store.memory import MemoryStore
from tests.support.clock import FakeClock, SeededIds
from tests.support.memory_etcd import MemoryEtcd

EU = "spiffe://eu.intertie.example/scheduler"


async def token_for(
    registry: Registry, clock: FakeClock, *, seed: int = 1, **changes: Any
) -> JoinString:
    purpose = changes.get("purpose", Purpose.REGION)
    region = "eu" if purpose is Purpose.NODE else ""
    join_string = new_join_string(purpose, "ab" * 32, SeededIds(seed, clock), region=region)
    now_ms = clock.now().utc_ms
    fields: dict[str, Any] = {
        "id": join_string.token_id,
        "purpose": purpose,
        "secret_sha256": hash_secret(join_string.secret),
        "subject": EU,
        "created_ms": now_ms,
        "expires_ms": now_ms + HOUR_MS,
    }
    await registry.create_token(StoredJoinToken(**(fields | changes)))
    return join_string


def bearer(key: str = "k1", subject: str = EU) -> Bearer:
    return Bearer(subject=subject, key_sha256=key, address="127.0.0.1")


def pending_request(key: str, subject: str = EU) -> IssueRecords:
    def build(token: StoredJoinToken) -> tuple[Issuance, JoinRequest | None]:
        request = JoinRequest(
            id=token.id,
            region="eu",
            subject=subject,
            key_sha256=key,
            key_pem="pem",
            secret_sha256=token.secret_sha256,
            jurisdiction="DE",
        )
        return Issuance(subject=subject, key_sha256=key), request

    return build


def certified(serial: str, key: str = "k1") -> Callable[..., Issuance]:
    def build(*_: object) -> Issuance:
        return Issuance(subject=EU, key_sha256=key, serial=serial, expires_ms=2**50)

    return build


async def reason_of(call: Awaitable[object]) -> Reason:
    with pytest.raises(IntertieError) as caught:
        await call
    return caught.value.reason


async def approve(registry: Registry, id_: str, serial: str = "a") -> JoinRequest:
    return await registry.decide(
        id_, JoinState.APPROVED, decider="root", reason="known", issue=certified(serial)
    )


async def test_redemption_binds_token_and_name_to_one_key(
    registry: Registry, clock: FakeClock
) -> None:
    presented = await token_for(registry, clock)
    first = await registry.redeem(presented, bearer(), pending_request("k1"))
    assert (first.token.uses, first.issuance.key_sha256) == (1, "k1")
    assert await reason_of(registry.redeem(presented, bearer("k2"), pending_request("k2"))) is (
        Reason.JOIN_TOKEN_INVALID
    )
    other = await token_for(registry, clock, seed=2)
    taken = registry.redeem(other, bearer("k2"), pending_request("k2"))
    assert await reason_of(taken) is Reason.ALREADY_EXISTS
    [token, *_] = [t for t in await registry.tokens() if t.id == other.token_id]
    assert token.uses == 0, "a rejected redemption must not count as a use"


async def test_redemption_can_be_replayed_within_the_replay_window(
    registry: Registry, clock: FakeClock
) -> None:
    presented = await token_for(registry, clock)
    first = await registry.redeem(presented, bearer(), pending_request("k1"))
    clock.advance_ns(REPLAY_MS * 10**6)
    again = await registry.redeem(presented, bearer(), pending_request("k1"))
    assert again.request == first.request
    clock.advance_ns(10**9)
    assert await reason_of(registry.redeem(presented, bearer(), pending_request("k1"))) is (
        Reason.JOIN_TOKEN_INVALID
    )


async def test_concurrent_redemptions_have_one_winner(registry: Registry, clock: FakeClock) -> None:
    presented = await token_for(registry, clock)
    results = await asyncio.gather(
        *(registry.redeem(presented, bearer(f"k{n}"), pending_request(f"k{n}")) for n in range(6)),
        return_exceptions=True,
    )
    won = [result for result in results if not isinstance(result, BaseException)]
    assert len(won) == 1
    issuance = await registry.issuance(EU)
    assert issuance is not None
    assert issuance.key_sha256 == won[0].issuance.key_sha256


async def test_rejection_frees_the_name(registry: Registry, clock: FakeClock) -> None:
    presented = await token_for(registry, clock)
    await registry.redeem(presented, bearer(), pending_request("k1"))
    await registry.decide(presented.token_id, JoinState.REJECTED, decider="root", reason="who?")
    assert await reason_of(approve(registry, presented.token_id)) is Reason.WRONG_STATE
    other = await token_for(registry, clock, seed=2)
    assert (await registry.redeem(other, bearer("k2"), pending_request("k2"))).request is not None


async def test_rejoining_region_keeps_its_certificate_until_approved(
    registry: Registry, clock: FakeClock
) -> None:
    presented = await token_for(registry, clock)
    await registry.redeem(presented, bearer(), pending_request("k1"))
    await approve(registry, presented.token_id)
    other = await token_for(registry, clock, seed=2)
    await registry.redeem(other, bearer(), pending_request("k1"))
    await registry.decide(other.token_id, JoinState.REJECTED, decider="root", reason="no")
    existing = await registry.issuance(EU)
    assert existing is not None
    assert existing.serial == "a"


async def test_repeated_approval_issues_one_certificate(
    registry: Registry, clock: FakeClock
) -> None:
    presented = await token_for(registry, clock)
    await registry.redeem(presented, bearer(), pending_request("k1"))
    await approve(registry, presented.token_id, "a")
    await approve(registry, presented.token_id, "b")
    existing = await registry.issuance(EU)
    assert existing is not None
    assert existing.serial == "a"


async def test_only_the_newest_serial_renews(registry: Registry, clock: FakeClock) -> None:
    presented = await token_for(registry, clock)
    await registry.redeem(presented, bearer(), pending_request("k1"))
    await approve(registry, presented.token_id, "a")
    old = Identity.of(parse(EU, "intertie.example"), serial="a", not_before_ms=0, not_after_ms=1)
    renewed = await registry.renew(old, "k2", certified("b", "k2"))
    assert renewed.previous_serial == "a"
    assert await registry.renew(old, "k2", certified("c", "k2")) == renewed
    assert await reason_of(registry.renew(old, "k3", certified("d", "k3"))) is (
        Reason.PERMISSION_DENIED
    )


async def test_token_id_is_unique_and_purged_after_retention(
    registry: Registry, clock: FakeClock
) -> None:
    await token_for(registry, clock)
    again = token_for(registry, clock, creator="another admin")
    assert await reason_of(again) is Reason.ALREADY_EXISTS
    clock.advance_ns((HOUR_MS + RETENTION_MS + 1) * 10**6)
    await token_for(registry, clock, seed=2)
    assert len(await registry.tokens()) == 1


async def test_unknown_request_or_token_is_not_found(registry: Registry) -> None:
    assert await reason_of(approve(registry, "region-1")) is Reason.NOT_FOUND
    assert await reason_of(registry.change_token("node-1", lambda t: t)) is Reason.NOT_FOUND


async def test_ledger_transaction_is_atomic(ledger: EnrollmentLedger) -> None:
    assert (await ledger.txn((Absent("a"),), (WriteKey("a", b"1"), WriteKey("b", b"1")))).succeeded
    refused = await ledger.txn((Absent("a"),), (WriteKey("b", b"2"),))
    assert not refused.succeeded
    assert refused.current["a"].value == b"1"
    entry = await ledger.get("b")
    assert entry is not None
    assert entry.value == b"1"
    assert (await ledger.txn((Unchanged("b", entry.mod_revision),), (Remove("b"),))).succeeded
    assert not (await ledger.txn((Unchanged("b", entry.mod_revision),), ())).succeeded
    assert [e.key for e in (await ledger.list("")).entries] == ["a"]


async def test_store_ledger_survives_a_restart() -> None:
    store = MemoryStore()
    await StoreLedger(store, 8).txn((), (WriteKey("a", b"1"),))
    entry = await StoreLedger(store, 8).get("a")
    assert entry is not None
    assert entry.value == b"1"


async def test_lost_etcd_responses_do_not_block_enrollment(clock: FakeClock) -> None:
    etcd = MemoryEtcd(clock)
    registry = Registry(etcd, clock)
    presented = await token_for(registry, clock)
    etcd.lose_responses = 1
    redeemed = await registry.redeem(presented, bearer(), pending_request("k1"))
    assert redeemed.token.uses == 1
    etcd.lose_responses = 1
    assert (await approve(registry, presented.token_id)).state is JoinState.APPROVED


async def test_a_paused_server_accepts_only_tokens_from_after_its_restore() -> None:
    clock = FakeClock()
    pause = RestorePause()
    registry = Registry(MemoryEtcd(clock), clock, get_pause=lambda: pause)
    old = await token_for(registry, clock)
    pause = RestorePause(since_ms=clock.now().utc_ms + 1)
    new = await token_for(registry, clock, seed=2, created_ms=pause.since_ms)
    assert (await registry.token(new)).id == new.token_id
    with pytest.raises(IntertieError, match="restored from a backup"):
        await registry.token(old)
    pause = RestorePause()
    assert (await registry.token(old)).id == old.token_id
