"""Rejected join requests and their error messages, over real TLS."""

import asyncio
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from intertie.base.clock import SystemClock, SystemIds
from intertie.errors import IntertieError, Reason
from intertie.identity.authority import create_root, new_key, root_pin
from intertie.identity.issue import create_csr
from intertie.identity.join_string import Purpose, new_join_string, parse_join_string
from intertie.sdk.membership.join_client import JoinClient
from intertie.transport.pinning import fetch_pinned
from serverlib.enrollment.throttle import MAX_FAILURES
from tests.support.joining_harness import JoinHarness

LOCATION: dict[str, Any] = {"jurisdiction": "DE/DE-HE/fra1"}
MINUTE_MS = 60_000


async def refused(joiner_of: Awaitable[JoinClient], csr: bytes = b"", **more: Any) -> IntertieError:
    """Send a join request that must fail, and return its error."""
    async with await joiner_of as joiner:
        with pytest.raises(IntertieError) as caught:
            await joiner.request_join(csr or create_csr(new_key()), **(LOCATION | more))
    return caught.value


def why(problem: IntertieError) -> str:
    assert problem.reason is Reason.JOIN_TOKEN_INVALID
    assert problem.remedy
    return problem.metadata["why"]


def test_used_token_is_rejected_for_another_key(harness: JoinHarness) -> None:
    token = harness.token("region", "--region", "eu")

    async def scenario() -> None:
        key = create_csr(new_key())
        async with await JoinClient.open(harness.endpoint, token) as joiner:
            first = await joiner.request_join(key, **LOCATION)
            assert await joiner.request_join(key, **LOCATION) == first, (
                "the same key may come again"
            )
            assert (await joiner.get_join()).state == first.state
        assert why(await refused(JoinClient.open(harness.endpoint, token))) == "used"

    asyncio.run(scenario())


def test_duplicate_region_name_is_rejected(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    second = harness.token("region", "--region", "eu", "--pre-approved")
    result = harness.join_region(second, tmp_path / "eu-2", expect=7)
    assert "is taken by another key" in result.output


def test_directory_of_another_region_is_rejected(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    other = harness.token("region", "--region", "us", "--pre-approved")
    result = harness.join_region(other, tmp_path / "eu", expect=2)
    assert "belongs to region eu, but the token is for us" in result.output
    harness.join_region(other, tmp_path / "us")


def test_repeated_join_cannot_change_the_jurisdiction(harness: JoinHarness, tmp_path: Path) -> None:
    token = harness.token("region", "--region", "eu")
    harness.join_region(token, tmp_path / "eu", "--no-wait")
    harness.cli("region", "approve", "eu")
    elsewhere = ("--dir", str(tmp_path / "eu"), "--jurisdiction", "DE/DE-BY/muc")
    result = harness.join(token, *elsewhere, "--no-wait", expect=2)
    assert "DE/DE-BY/muc differs from DE/DE-HE/fra1, which eu already requested" in result.output
    assert not (tmp_path / "eu" / "config.toml").exists()
    harness.join_region(token, tmp_path / "eu")


def test_region_must_give_a_jurisdiction(harness: JoinHarness) -> None:
    result = harness.join(harness.token("region", "--region", "eu"), "--check", expect=2)
    assert "--jurisdiction: is required for a region" in result.output


def test_removed_region_cannot_join_again(harness: JoinHarness, tmp_path: Path) -> None:
    harness.join_region(
        harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    )
    member = ("--role", "client", "--project", "eu", "--name", "ann")
    assert "name of the region" in harness.cli("admin", "token", "create", *member, expect=6).output
    waiting = harness.token("region", "--region", "eu")
    harness.cli("region", "remove", "eu", "--reason", "gone", "--yes")
    result = harness.join_region(waiting, tmp_path / "eu", expect=6)
    assert "was permanently removed from the federation" in result.output
    harness.cli("admin", "token", "create", "--role", "region", "--region", "eu", expect=6)


def test_token_of_another_federation_is_unknown(harness: JoinHarness) -> None:
    pin = parse_join_string(harness.token("region", "--region", "eu")).pin
    foreign = new_join_string(Purpose.REGION, pin, SystemIds()).reveal()
    problem = asyncio.run(refused(JoinClient.open(harness.endpoint, foreign)))
    assert why(problem) == "unknown"


def test_token_is_not_sent_to_a_server_with_another_root(harness: JoinHarness) -> None:
    other = root_pin(create_root("other.example", SystemClock().now()).cert)
    token = new_join_string(Purpose.REGION, other, SystemIds()).reveal()
    result = harness.join(
        token, "--dir", "x", "--jurisdiction", "DE/DE-HE/fra1", "--no-wait", expect=6
    )
    assert "its root does not match the token" in result.output
    assert "the connection may be intercepted" in result.output


def test_clock_skew_of_eleven_minutes_is_reported(harness: JoinHarness) -> None:
    token = harness.token("region", "--region", "eu")
    clock = SystemClock(offset_ms=11 * MINUTE_MS)
    problem = asyncio.run(refused(JoinClient.open(harness.endpoint, token, clock=clock)))
    assert problem.reason is Reason.CLOCK_SKEW
    assert "11.0 minutes ahead" in problem.message


def test_names_in_a_csr_are_ignored(harness: JoinHarness) -> None:
    token = harness.token("client", "--project", "demo", "--name", "ann")
    key = new_key()
    builder = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "root")]))
        .add_extension(
            x509.SubjectAlternativeName(
                [
                    x509.UniformResourceIdentifier("spiffe://intertie.example/admin/root"),
                    x509.DNSName("federation.intertie.example"),
                ]
            ),
            critical=False,
        )
    )
    csr = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    async def scenario() -> bytes:
        async with await JoinClient.open(harness.endpoint, token) as joiner:
            credentials = (await joiner.request_join(csr)).credentials
            assert credentials is not None
            return credentials.cert_pem

    names = x509.load_pem_x509_certificate(asyncio.run(scenario())).extensions
    sans = names.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = sans.get_values_for_type(x509.UniformResourceIdentifier)
    assert uris == ["spiffe://intertie.example/project/demo/ann"]
    assert sans.get_values_for_type(x509.DNSName) == ["ann.demo.project.intertie.example"]


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({"jurisdiction": "Atlantis"}, "jurisdiction"),
        ({"jurisdiction": "UK/UK-LND/dc1"}, "jurisdiction"),
        ({"hosts": ["federation.intertie.example"]}, "hosts"),
        ({"csr": b"-----BEGIN NONSENSE-----"}, "csr_pem"),
    ],
)
def test_invalid_field_is_named_and_does_not_use_up_the_token(
    harness: JoinHarness, more: dict[str, Any], field: str
) -> None:
    token = harness.token("region", "--region", "eu")
    problem = asyncio.run(refused(JoinClient.open(harness.endpoint, token), **more))
    assert problem.fields[0].field == field
    harness.join_region(token, harness.path / "eu", "--no-wait")


def test_wrong_tokens_are_rate_limited(harness: JoinHarness) -> None:
    pin = parse_join_string(harness.token("region", "--region", "eu")).pin

    async def scenario() -> list[Reason]:
        token = new_join_string(Purpose.REGION, pin, SystemIds()).reveal()
        found = []
        async with await JoinClient.open(harness.endpoint, token) as joiner:
            for _ in range(MAX_FAILURES + 1):
                with pytest.raises(IntertieError) as caught:
                    await joiner.request_join(b"x", **LOCATION)
                found.append(caught.value.reason)
        return found

    reasons = asyncio.run(scenario())
    assert set(reasons[:-1]) == {Reason.JOIN_TOKEN_INVALID}
    assert reasons[-1] is Reason.RATE_LIMITED


def test_join_port_serves_no_other_methods(harness: JoinHarness) -> None:
    harness.cli("auth", "whoami")
    result = harness.cli(
        "auth",
        "context",
        "add",
        "x",
        "--endpoint",
        harness.endpoint,
        "--identity",
        str(harness.pki.directory("admin/root")),
    )
    assert result.exit_code == 0
    assert "client certificate" in harness.cli("auth", "whoami", expect=6).output


def test_check_reports_success_and_changes_nothing(harness: JoinHarness) -> None:
    token = harness.token("region", "--region", "eu")
    argv = ("--jurisdiction", "DE/DE-HE/fra1", "--host", "localhost", "--check")
    for _ in range(2):
        result = harness.join(token, *argv)
        assert result.stdout.count("ok  ") == 4
    assert harness.json("region", "list")["joins"] == []


def test_unreachable_federation_error_has_a_remedy(harness: JoinHarness) -> None:
    token = harness.token("client", "--project", "demo", "--name", "ann")
    result = harness.cli("join", token, "--endpoint", "127.0.0.1:1", config="x.toml", expect=5)
    assert "Check the address" in result.output


def test_rejected_region_gets_the_reason(harness: JoinHarness, tmp_path: Path) -> None:
    token = harness.token("region", "--region", "eu")
    harness.join_region(token, tmp_path / "eu", "--no-wait")
    harness.cli("region", "reject", "eu", "--reason", "not a member of the campus")
    result = harness.join_region(token, tmp_path / "eu", expect=4)
    assert "not a member of the campus" in result.output


async def test_chain_without_the_pinned_root_is_rejected(harness: JoinHarness) -> None:
    with pytest.raises(IntertieError) as caught:
        await fetch_pinned(harness.endpoint, "0" * 64)
    assert caught.value.reason is Reason.IDENTITY_INVALID


def test_a_project_can_trust_a_region_from_its_invitation_on(harness: JoinHarness) -> None:
    harness.cli("project", "create", "vision")
    trust = ("project", "trust", "vision", "--regions", "east")
    assert "there is no region 'east'" in harness.cli(*trust, expect=2).output
    harness.token("region", "--region", "east")
    harness.cli(*trust)
