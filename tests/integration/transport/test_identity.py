"""Valid and invalid certificates, with a real server and client."""

from collections.abc import Awaitable, Callable

import grpc.aio
import pytest

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason, invalid
from intertie.identity.authority import create_regional, create_root, new_key, region_trust_pem
from intertie.identity.issue import issue
from intertie.identity.load import write_identity
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.transport.credentials import anonymous_credentials
from intertie.transport.rpc_errors import error_from_rpc
from intertie.transport.status import error_of, status_of
from tests.support.pki import FederationPki, Forgery, federation_pki
from tests.support.transport_harness import TransportHarness

ADMIN = "spiffe://intertie.example/admin/ann"
NODE = "spiffe://eu.intertie.example/node/n1"
Say = Callable[..., Awaitable[bytes]]


async def reason_of(call: Awaitable[bytes]) -> tuple[Reason, str]:
    with pytest.raises(IntertieError) as caught:
        await call
    return caught.value.reason, str(caught.value)


@pytest.mark.parametrize(
    "client", ["admin/ann", "project/genome/bob", "eu:scheduler", "eu:node/n1", "us:operator/olga"]
)
async def test_valid_certificate_identifies_the_caller(
    harness: TransportHarness, call: Say, client: str
) -> None:
    channel = harness.channel(await harness.serve(), client)
    assert await call(channel) == f"hello {harness.pki.spiffe_id(client)}".encode()


async def test_a_region_serves_under_its_own_name(harness: TransportHarness, call: Say) -> None:
    target = await harness.serve("eu:scheduler", home_region="eu")
    name = "scheduler.eu.intertie.example"
    assert (await call(harness.channel(target, "eu:node/n1", name=name))).startswith(b"hello")
    outsider = harness.pki.directory("us:node/n1")
    (outsider / "trust.pem").write_bytes(region_trust_pem(harness.pki.regions["eu"]))
    reason, _ = await reason_of(call(harness.channel(target, outsider, name=name)))
    assert reason is Reason.UNREACHABLE


@pytest.mark.parametrize(
    ("forgery", "message"),
    [
        (Forgery(uris=(ADMIN, ADMIN + "2")), "2 URI names"),
        (Forgery(uris=(), dns=("ann.example",)), "0 URI names"),
        (Forgery(uris=("spiffe://other.example/admin/ann",)), "trust domain"),
        (Forgery(uris=("spiffe://intertie.example/root",)), "any role"),
        (Forgery(uris=(ADMIN,), ca=True), "is a CA"),
    ],
)
async def test_invalid_identity_is_rejected_after_the_handshake(
    harness: TransportHarness, call: Say, forgery: Forgery, message: str
) -> None:
    channel = harness.channel(await harness.serve(), harness.pki.forge(forgery))
    reason, text = await reason_of(call(channel))
    assert reason is Reason.IDENTITY_INVALID
    assert message in text


@pytest.mark.parametrize(
    "forgery",
    [
        Forgery(uris=(ADMIN,)),
        Forgery(uris=("spiffe://us.intertie.example/node/n1",)),
        Forgery(uris=("spiffe://x.eu.intertie.example/node/n1",)),
        Forgery(uris=(NODE,), dns=("federation.intertie.example",)),
        Forgery(uris=(NODE,), dns=("localhost",)),
    ],
)
async def test_leaf_outside_the_name_constraint_fails_the_handshake(
    harness: TransportHarness, call: Say, forgery: Forgery
) -> None:
    path = harness.pki.forge(forgery, harness.pki.regions["eu"])
    reason, _ = await reason_of(call(harness.channel(await harness.serve(), path)))
    assert reason is Reason.UNREACHABLE


@pytest.mark.parametrize(
    "forgery",
    [
        Forgery(uris=(ADMIN,), expires_in_ms=-MINUTE_MS),
        Forgery(uris=(ADMIN,), starts_in_ms=HOUR_MS, expires_in_ms=2 * HOUR_MS),
    ],
    ids=["expired", "not yet valid"],
)
async def test_leaf_outside_its_validity_period_fails_the_handshake(
    harness: TransportHarness, call: Say, forgery: Forgery
) -> None:
    reason, _ = await reason_of(
        call(harness.channel(await harness.serve(), harness.pki.forge(forgery)))
    )
    assert reason is Reason.UNREACHABLE


async def test_a_client_of_another_root_fails_the_handshake(
    harness: TransportHarness, call: Say, pki: FederationPki
) -> None:
    other = federation_pki(pki.path / "other")
    outsider = other.directory("admin/ann")
    (outsider / "trust.pem").write_bytes((pki.directory("admin/x") / "trust.pem").read_bytes())
    reason, _ = await reason_of(call(harness.channel(await harness.serve(), outsider)))
    assert reason is Reason.UNREACHABLE


async def test_a_client_without_a_certificate_fails_the_handshake(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve()
    trust = (harness.pki.directory("admin/x") / "trust.pem").read_bytes()
    channel = harness.channel(target, credentials=anonymous_credentials(trust))
    reason, _ = await reason_of(call(channel))
    assert reason is Reason.UNREACHABLE


async def test_anonymous_client_can_call_only_join_methods(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve(anonymous=True)
    trust = (harness.pki.directory("admin/x") / "trust.pem").read_bytes()
    channel = harness.channel(target, credentials=anonymous_credentials(trust))
    assert await call(channel, method="Open") == b"hello anonymous"
    reason, _ = await reason_of(call(channel, method="Say"))
    assert reason is Reason.UNAUTHENTICATED


async def test_a_server_with_another_name_is_refused_by_the_client(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve("federation/r1")
    wrong = harness.channel(target, name="r2.federation.intertie.example")
    reason, text = await reason_of(call(wrong))
    assert reason is Reason.UNREACHABLE
    assert "certificates" in text
    assert await call(harness.channel(target, name="r1.federation.intertie.example"))


async def test_a_node_cannot_pose_as_a_server_of_the_federation(
    harness: TransportHarness, call: Say
) -> None:
    target = await harness.serve("eu:node/n1")
    reason, _ = await reason_of(call(harness.channel(target)))
    assert reason is Reason.UNREACHABLE


async def test_a_server_of_another_root_is_refused_by_the_client(
    harness: TransportHarness, call: Say
) -> None:
    other = create_root("intertie.example", SystemClock().now())
    server = Forgery(
        uris=("spiffe://intertie.example/federation/r1",), dns=("federation.intertie.example",)
    )
    path = harness.pki.forge(server, other)
    reason, _ = await reason_of(call(harness.channel(await harness.serve(path))))
    assert reason is Reason.UNREACHABLE


@pytest.mark.parametrize("minutes", [-9, 9])
async def test_clocks_nine_minutes_apart_work(
    harness: TransportHarness, call: Say, minutes: int
) -> None:
    target = await harness.serve(clock=SystemClock(offset_ms=minutes * MINUTE_MS))
    assert await call(harness.channel(target))


@pytest.mark.parametrize("minutes", [-11, 11])
async def test_clocks_eleven_minutes_apart_report_skew(
    harness: TransportHarness, call: Say, minutes: int
) -> None:
    target = await harness.serve(clock=SystemClock(offset_ms=minutes * MINUTE_MS))
    reason, text = await reason_of(call(harness.channel(target)))
    assert reason is Reason.CLOCK_SKEW
    assert "11.0 minutes" in text


@pytest.mark.parametrize(
    ("suffix", "age"),
    [("", "too old"), (";protocol=2-2", "too old"), (";protocol=98-99", "too new")],
)
async def test_client_of_another_protocol_is_refused(
    harness: TransportHarness, suffix: str, age: str
) -> None:
    count = harness.channel(await harness.serve()).unary_stream("/test.Echo/Count")
    value = f"{SystemClock().now().utc_ms}{suffix}"
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await count(b"1", metadata=(("intertie-utc-ms", value),)).read()
    refusal = error_from_rpc(caught.value)
    assert refusal.reason is Reason.VERSION_UNSUPPORTED
    assert age in refusal.message
    assert "same release" in refusal.remedy


async def test_client_without_metadata_is_served(harness: TransportHarness) -> None:
    count = harness.channel(await harness.serve()).unary_stream("/test.Echo/Count")
    assert len([response async for response in count(b"1")]) == 1


def test_answer_of_a_server_of_0_3_is_reported_as_its_version() -> None:
    answer = status_of(invalid("metadata intertie-utc-ms", "must be UTC in milliseconds."))
    assert error_of(answer).reason is Reason.VERSION_UNSUPPORTED
    assert "server is too old" in error_of(answer).message


async def test_malformed_clock_metadata_is_rejected(harness: TransportHarness) -> None:
    # This must be a stream, because the client replaces the value on unary calls.
    count = harness.channel(await harness.serve()).unary_stream("/test.Echo/Count")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await count(b"1", metadata=(("intertie-utc-ms", "noon"),)).read()
    assert error_from_rpc(caught.value).reason is Reason.INVALID_FIELD


@pytest.mark.parametrize(
    ("allowed", "used", "works"),
    [
        ((), "gw.park.example", False),
        (("gw.park.example",), "gw.park.example", True),
        ((), "127.0.0.1", False),
        (("127.0.0.1",), "127.0.0.1", True),
    ],
)
async def test_a_region_serves_under_the_hosts_that_the_root_allowed(
    harness: TransportHarness, call: Say, allowed: tuple[str, ...], used: str, works: bool
) -> None:
    now, pki = SystemClock().now(), harness.pki
    authority = create_regional(pki.root, "eu", now, hosts=allowed)
    spiffe_id = pki.spiffe_id("eu:scheduler")
    key = new_key()
    path = pki.path / "scheduler"
    write_identity(path, key, issue(authority, spiffe_id, key.public_key(), now, hosts=(used,)))
    client = pki.directory("admin/ann")
    (client / "trust.pem").write_bytes(region_trust_pem(pki.root))
    channel = harness.channel(await harness.serve(path), client, name=used)
    if works:
        assert await call(channel)
    else:
        reason, _ = await reason_of(call(channel))
        assert reason is Reason.UNREACHABLE


async def test_only_a_replica_may_forward_calls(harness: TransportHarness, call: Say) -> None:
    target = await harness.serve()
    metadata = (("intertie-on-behalf-of", "spiffe://intertie.example/project/genome/bob"),)
    replica = harness.channel(target, "federation/r2")
    answer = await call(replica, metadata=metadata)
    assert answer == b"hello spiffe://intertie.example/project/genome/bob"
    reason, _ = await reason_of(call(harness.channel(target, "admin/ann"), metadata=metadata))
    assert reason is Reason.PERMISSION_DENIED
    reason, _ = await reason_of(call(replica, method="Admin", metadata=metadata))
    assert reason is Reason.PERMISSION_DENIED
    harness.pki.bans.ban(ids=["spiffe://intertie.example/project/genome/bob"])
    reason, _ = await reason_of(call(replica, metadata=metadata))
    assert reason is Reason.BANNED
