"""The rules for redeeming tokens, renewing certificates and deciding join requests."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.errors import IntertieError, Reason
from intertie.identity.hosts import check_hosts
from intertie.identity.identity import Identity
from intertie.identity.join_string import Purpose, hash_secret
from intertie.identity.requests import JoinRequest, JoinState, apply_decision
from intertie.identity.spiffe import parse
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS
from serverlib.enrollment.throttle import MAX_ADDRESSES, MAX_FAILURES, JoinThrottle
from serverlib.enrollment.tokens import REPLAY_MS, Redemption, StoredJoinToken, check_new, redeem
from serverlib.identity.issuance import (
    MIN_RENEWAL_INTERVAL_MS,
    Issuance,
    check_free,
    check_renewal,
    next_issuance,
)
from tests.support.clock import FakeClock

SECRET = b"s" * 32
NOW_MS = 1_700_000_000_000
EU = "spiffe://eu.intertie.example/scheduler"
NODE = "spiffe://eu.intertie.example/node/n1"


def token(**changes: Any) -> StoredJoinToken:
    fields: dict[str, Any] = {
        "id": "region-1",
        "purpose": Purpose.REGION,
        "secret_sha256": hash_secret(SECRET),
        "subject": EU,
        "created_ms": NOW_MS,
        "expires_ms": NOW_MS + HOUR_MS,
    }
    return StoredJoinToken(**(fields | changes))


def node_token(**changes: Any) -> StoredJoinToken:
    return token(purpose=Purpose.NODE, subject="", **changes)


def use(of: StoredJoinToken | None, key: str = "k1", **changes: Any) -> Redemption:
    fields: dict[str, Any] = {
        "secret": SECRET,
        "key_sha256": key,
        "subject": EU,
        "address": "10.0.0.7",
        "now_ms": NOW_MS + MINUTE_MS,
    }
    given_ = fields | changes
    return redeem(of, given_.pop("secret"), **given_)


def why(of: StoredJoinToken | None, **changes: Any) -> str:
    with pytest.raises(IntertieError) as caught:
        use(of, **changes)
    assert caught.value.reason is Reason.JOIN_TOKEN_INVALID
    return caught.value.metadata["why"]


def test_a_token_is_used_once_and_bound_to_its_key() -> None:
    used = use(token())
    assert not used.is_replay
    assert used.token.uses == 1
    assert why(used.token, key="k2") == "used"


def test_same_key_can_replay_for_ten_minutes() -> None:
    used = use(token()).token
    at_ms = NOW_MS + MINUTE_MS
    assert use(used, now_ms=at_ms + REPLAY_MS).is_replay
    assert use(used, now_ms=at_ms + REPLAY_MS).token == used
    assert why(used, now_ms=at_ms + REPLAY_MS + 1) == "used"


def test_replay_succeeds_after_the_token_expired() -> None:
    late_ms = NOW_MS + HOUR_MS - 1
    used = use(token(), now_ms=late_ms).token
    assert use(used, now_ms=late_ms + MINUTE_MS).is_replay
    assert why(token(), now_ms=NOW_MS + HOUR_MS) == "expired"


def test_wrong_secret_and_unknown_id_give_the_same_error() -> None:
    assert why(None) == why(token(), secret=b"x" * 32) == "unknown"
    assert why(token(revoked=True), secret=b"x" * 32) == "unknown", "a wrong secret reveals nothing"


def test_token_with_a_subject_rejects_other_names() -> None:
    assert why(token(), subject="spiffe://us.intertie.example/scheduler") == "name"


def test_revoked_token_is_rejected() -> None:
    used = use(token()).token
    assert why(replace(used, revoked=True)) == "revoked"


def test_node_token_limits_uses_and_networks() -> None:
    created = node_token(max_uses=2, networks=("10.0.0.0/24", "fd00::/8"))
    assert why(created, subject=NODE, address="10.0.1.7") == "network"
    assert why(created, subject=NODE, address="unix") == "network"
    first = use(created, subject=NODE).token
    second = use(first, key="k2", subject=NODE.replace("n1", "n2"), address="fd00::7").token
    assert second.uses == 2
    assert why(second, key="k3", subject=NODE.replace("n1", "n3")) == "used"
    assert use(second, subject=NODE).is_replay


@pytest.mark.parametrize(
    ("token_", "field"),
    [
        (token(expires_ms=NOW_MS), "ttl"),
        (token(expires_ms=NOW_MS + HOUR_MS + 1), "ttl"),
        (node_token(expires_ms=NOW_MS + DAY_MS + 1), "ttl"),
        (token(max_uses=2), "max_uses"),
        (node_token(max_uses=0), "max_uses"),
        (node_token(max_uses=10_001), "max_uses"),
        (node_token(networks=("10.0.0.1/8",)), "networks"),
        (node_token(networks=("::/0",) * 33), "networks"),
        (replace(node_token(max_uses=2), subject=NODE), "max_uses"),
    ],
)
def test_invalid_new_token_is_rejected_by_field(token_: StoredJoinToken, field: str) -> None:
    with pytest.raises(IntertieError) as caught:
        check_new(token_)
    assert caught.value.fields[0].field == field


@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 30 * MINUTE_MS)), max_size=12))
def test_token_never_exceeds_its_uses(
    history: list[tuple[str, int]],
) -> None:
    created, fresh, now_ms = node_token(max_uses=2), 0, NOW_MS
    for key, passed_ms in history:
        now_ms += passed_ms
        try:
            used = use(created, key=key, subject=NODE + key, now_ms=now_ms)
        except IntertieError:
            continue
        created, fresh = used.token, fresh + (not used.is_replay)
        assert fresh == created.uses <= 2
        assert now_ms < created.expires_ms + REPLAY_MS


# Names and renewals


LATER_MS = NOW_MS + MIN_RENEWAL_INTERVAL_MS


def issuance(**changes: Any) -> Issuance:
    fields: dict[str, Any] = {
        "subject": EU,
        "key_sha256": "k1",
        "serial": "a",
        "issued_ms": NOW_MS,
        "expires_ms": NOW_MS + HOUR_MS,
    }
    return Issuance(**(fields | changes))


def caller(serial: str, until_ms: int = NOW_MS) -> Identity:
    spiffe_id = parse(EU, "intertie.example")
    return Identity.of(spiffe_id, serial=serial, not_before_ms=0, not_after_ms=until_ms)


def test_one_key_per_name() -> None:
    check_free(None, EU, "k2", NOW_MS)
    check_free(issuance(), EU, "k1", NOW_MS)
    for taken in (issuance(), issuance(serial="")):
        with pytest.raises(IntertieError) as caught:
            check_free(taken, EU, "k2", NOW_MS)
        assert caught.value.reason is Reason.ALREADY_EXISTS


@pytest.mark.parametrize(
    ("subject", "command"),
    [(EU, "intertie admin identity revoke"), (NODE, "intertie pool node remove")],
    ids=["region", "node"],
)
def test_name_conflict_suggests_a_command(subject: str, command: str) -> None:
    with pytest.raises(IntertieError) as caught:
        check_free(issuance(subject=subject), subject, "k2", NOW_MS)
    assert command in caught.value.remedy


def test_name_is_free_after_expiry_or_ban() -> None:
    check_free(issuance(), EU, "k2", NOW_MS + HOUR_MS)
    check_free(issuance(), EU, "k2", NOW_MS, is_banned=True)
    with pytest.raises(IntertieError, match="is taken"):
        check_free(issuance(subject=NODE), NODE, "k2", NOW_MS + HOUR_MS)


def test_only_the_newest_certificate_renews() -> None:
    first = issuance()
    assert check_renewal(first, caller("a"), "k2", LATER_MS) is None
    second = next_issuance(first, issuance(serial="b", key_sha256="k2"))
    assert check_renewal(second, caller("b"), "k3", LATER_MS) is None
    with pytest.raises(IntertieError) as caught:
        check_renewal(second, caller("a"), "k3", LATER_MS)
    assert caught.value.reason is Reason.PERMISSION_DENIED


def test_a_certificate_that_is_newer_than_its_record_renews() -> None:
    restored = issuance()
    later_ms = restored.expires_ms + 1
    assert check_renewal(restored, caller("c", later_ms), "k4", LATER_MS) is None


def test_renewal_can_be_replayed_with_the_same_key() -> None:
    second = next_issuance(issuance(), issuance(serial="b", key_sha256="k2"))
    assert check_renewal(second, caller("a"), "k2", LATER_MS) == second


def test_renewal_is_rate_limited() -> None:
    second = next_issuance(issuance(), issuance(serial="b", key_sha256="k2"))
    with pytest.raises(IntertieError) as caught:
        check_renewal(second, caller("b"), "k3", LATER_MS - 1)
    assert caught.value.reason is Reason.RATE_LIMITED
    assert check_renewal(second, caller("b"), "k3", LATER_MS) is None
    assert check_renewal(second, caller("b"), "k3", NOW_MS - HOUR_MS) is None, (
        "the clock was set back"
    )
    assert check_renewal(issuance(), caller("a"), "k2", NOW_MS) is None, (
        "the first renewal is not limited"
    )


# Join requests, hosts and throttling


def test_a_request_is_decided_once() -> None:
    request = JoinRequest(
        id="region-1",
        region="eu",
        subject=EU,
        key_sha256="k1",
        key_pem="",
        secret_sha256="",
        jurisdiction="DE",
    )
    decision: dict[str, Any] = {"decider": "root", "reason": "known", "now_ms": NOW_MS}
    approved = apply_decision(request, JoinState.APPROVED, **decision)
    assert approved is not None
    assert approved.state is JoinState.APPROVED
    assert apply_decision(approved, JoinState.APPROVED, **decision) is None
    with pytest.raises(IntertieError) as caught:
        apply_decision(approved, JoinState.REJECTED, **decision)
    assert caught.value.reason is Reason.WRONG_STATE


@pytest.mark.parametrize(
    "host",
    [
        "intertie.example",
        "example",
        "federation.intertie.example",
        "us.intertie.example",
        "UPPER",
        "a b",
        "-x",
        "",
        "*.corp",
        "a" * 64,
    ],
)
def test_invalid_or_federation_hosts_are_rejected(host: str) -> None:
    with pytest.raises(IntertieError):
        check_hosts([host], "intertie.example")


def test_own_hosts_are_accepted_up_to_the_limit() -> None:
    check_hosts(["gpu.corp.internal", "10.1.2.3", "fd00::1", "localhost"], "intertie.example")
    with pytest.raises(IntertieError):
        check_hosts(["a"] * 17, "intertie.example")


def test_throttle_blocks_an_address_for_a_minute() -> None:
    throttle, clock = JoinThrottle(), FakeClock()
    for _ in range(MAX_FAILURES):
        throttle.check("10.0.0.1", clock.now())
        throttle.record_failure("10.0.0.1", clock.now())
    throttle.check("10.0.0.2", clock.now())
    with pytest.raises(IntertieError) as caught:
        throttle.check("10.0.0.1", clock.now())
    assert caught.value.reason is Reason.RATE_LIMITED
    assert 0 < (caught.value.retry_after_ms or 0) <= 60_001
    clock.advance_ns(60 * 10**9)
    throttle.check("10.0.0.1", clock.now())


def test_throttle_bounds_attempts_and_memory() -> None:
    throttle, clock = JoinThrottle(), FakeClock()
    checked = 0
    for number in range(10_000):
        try:
            throttle.check("10.0.0.1", clock.now())
        except IntertieError:
            pass
        else:
            checked += 1
            assert throttle.record_failure("10.0.0.1", clock.now()) <= MAX_FAILURES
        throttle.record_failure(f"10.{number >> 8}.{number & 255}.9", clock.now())
        clock.advance_ns(360_000_000)
    assert checked <= 61 * MAX_FAILURES
    assert len(throttle._failures) <= MAX_ADDRESSES
