"""Refresh credentials and service accounts."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.api.federation.v1.enrollment_service_pb2 import RenewCertificateRequest
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.base.values import changed
from intertie.errors import Exit, IntertieError, Reason
from intertie.identity.authority import create_root, new_key
from intertie.identity.issue import create_csr, issue
from intertie.identity.join_string import parse_join_string
from intertie.identity.load import CREDENTIAL_VARIABLE, PENDING_KEY, load, write_identity
from intertie.identity.pending_key import load_or_create_key
from intertie.model.spec import RunSpec, TaskSpec
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from tests.support.joining_harness import JoinHarness, expire
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

TD = "intertie.example"
DENIED, UNAVAILABLE = 6, Exit.UNAVAILABLE


def states(harness: JoinHarness) -> list[str]:
    return [each["state"] for each in harness.json("auth", "credential", "list")["credentials"]]


def audited(harness: JoinHarness, method: str) -> list[dict[str, str]]:
    entries = harness.json("admin", "audit", "list", "--kind", "action")["entries"]
    return [entry for entry in entries if entry["action"] == f"CredentialService/{method}"]


def service_account(harness: JoinHarness, role: str) -> str:
    return harness.cli(
        "auth", "credential", "create", "job", "--role", role, "-o", "name"
    ).stdout.strip()


@pytest.mark.heavy
def test_concurrent_processes_refresh_an_expired_certificate_once(harness: JoinHarness) -> None:
    expire(harness.join_user(), harness.path / "ca")
    environment = os.environ | {"INTERTIE_CONFIG": str(harness.path / "ann.toml")}
    command = [sys.executable, "-m", "intertie.cli", "auth", "whoami"]
    processes = [subprocess.Popen(command, env=environment) for _ in range(3)]
    assert [process.wait(4 * WAIT_TIMEOUT_S) for process in processes] == [0, 0, 0]
    [entry] = audited(harness, "Refresh")
    assert entry["subject"] == f"spiffe://{TD}/project/demo/ann"
    assert states(harness) == ["active"]


def test_concurrent_clients_of_one_process_refresh_once(harness: JoinHarness) -> None:
    expire(harness.join_user(), harness.path / "ca")

    async def serial() -> str:
        async with AdminClient.from_context(config=harness.path / "ann.toml") as client:
            return (await client.who_am_i()).serial

    async def scenario() -> set[str]:
        return set(await asyncio.gather(*(serial() for _ in range(8))))

    assert len(asyncio.run(scenario())) == 1


def test_replayed_credential_is_revoked_for_both_holders(harness: JoinHarness) -> None:
    identity = harness.join_user()
    expire(identity, harness.path / "ca")
    shutil.copytree(identity, harness.path / "copy")
    harness.cli("auth", "whoami", config="ann.toml")
    identity.rename(harness.path / "renewed")
    (harness.path / "copy").rename(identity)
    assert (
        "has been copied" in harness.cli("auth", "whoami", config="ann.toml", expect=DENIED).output
    )
    shutil.rmtree(identity)
    (harness.path / "renewed").rename(identity)
    harness.cli("auth", "whoami", config="ann.toml", expect=DENIED)
    assert states(harness) == ["revoked"]
    eventually_sync(lambda: audited(harness, "RevokeCredential"), every_s=0.5, what="the entry")


def test_refreshes_are_limited_per_credential(
    harness: JoinHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("serverlib.enrollment.throttle.MAX_REFRESHES", 1)
    monkeypatch.setattr("serverlib.enrollment.throttle.MAX_SERVICE_REFRESHES", 1)
    identity = harness.join_user()
    expire(identity, harness.path / "ca")
    harness.cli("auth", "whoami", config="ann.toml")
    expire(identity, harness.path / "ca")
    assert (
        "within a minute"
        in harness.cli("auth", "whoami", config="ann.toml", expect=UNAVAILABLE).output
    )
    monkeypatch.setenv(CREDENTIAL_VARIABLE, service_account(harness, "billing"))
    harness.cli("auth", "whoami", config="first/none.toml")
    refused = harness.cli("auth", "whoami", config="second/none.toml", expect=UNAVAILABLE)
    assert "within a minute" in refused.output


def test_billing_reader_cannot_spend_and_status_names_the_accounts_that_can(
    harness: JoinHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def spenders() -> list[str]:
        conditions = harness.json("status")["conditions"]
        return [each["have"].split()[0] for each in conditions if each["name"] == "service account"]

    reader = service_account(harness, "billing-reader")
    assert spenders() == []
    spender = parse_join_string(service_account(harness, "billing"))
    assert spenders() == ["billing/job"]
    harness.cli("auth", "credential", "revoke", spender.credential_id, "--reason", "it only reads")
    assert spenders() == []

    monkeypatch.setenv(CREDENTIAL_VARIABLE, reader)
    for command in (("metering", "trust"), ("disputes",), ("account", "show"), ("usage",)):
        harness.cli("bill", *command, config="erp/none.toml")
    credit = ("credit", "projects/demo/tasks/x", "--amount", "1000000 EUR", "--reason", "a gift")
    for change in (credit, ("close", "--early"), ("account", "create", "acme")):
        refused = harness.cli("bill", *change, config="erp/none.toml", expect=DENIED)
        assert "billing-reader" in refused.output


def test_lost_response_is_not_taken_for_a_replay(harness: JoinHarness) -> None:
    identity = harness.join_user()
    expire(identity, harness.path / "ca")
    before = {name: (identity / name).read_bytes() for name in ("key.pem", "cert.pem")}
    harness.cli("auth", "whoami", config="ann.toml")
    shutil.copy(identity / "key.pem", identity / PENDING_KEY)
    for name, data in before.items():
        (identity / name).write_bytes(data)
    harness.cli("auth", "whoami", config="ann.toml")
    assert states(harness) == ["active"]


def forge(
    harness: JoinHarness, identity: Path, key: ec.EllipticCurvePrivateKey, serial: str
) -> None:
    """Replace a certificate with an expired one from another CA."""
    own, now = load(identity, TD), harness.pki.clock.now()
    assert own.identity.spiffe_id is not None
    then = changed(now, utc_ms=now.utc_ms - 86_400_000)
    id_ = own.identity.spiffe_id
    write_identity(
        identity, key, issue(create_root(TD, now), id_, key.public_key(), then, serial=serial)
    )
    (identity / "trust.pem").write_bytes(own.trust_pem)


def test_forged_certificate_neither_refreshes_nor_revokes(harness: JoinHarness) -> None:
    identity = harness.join_user()
    forge(harness, identity, new_key(), load(identity, TD).identity.serial)
    assert "does not know" in harness.cli("auth", "whoami", config="ann.toml", expect=DENIED).output
    assert states(harness) == ["active"]


@pytest.mark.parametrize(
    "harness", ["store", pytest.param("etcd", marks=pytest.mark.heavy)], indirect=True
)
def test_revocation_closes_streams_and_stops_refreshes(harness: JoinHarness) -> None:
    identity, _ = harness.join_user(), harness.join_user("bob")
    [own] = harness.json("auth", "credential", "list", config="ann.toml")["credentials"]
    harness.cli(
        "auth", "credential", "revoke", own["name"], "--reason", "x", config="bob.toml", expect=3
    )

    async def scenario() -> None:
        async with (
            Client.from_context(config=harness.path / "ann.toml") as ann,
            AdminClient.from_context(config=harness.path / "admin.toml") as root,
        ):
            await ann.create_task(TaskSpec(run=RunSpec(command=("true",))))
            stream = ann.watch_tasks(send_initial=True)
            await anext(stream)
            await root.revoke_credential(own["name"], "laptop lost")
            async for _ in stream:
                pass

    with pytest.raises(IntertieError, match="is banned"):
        asyncio.run(scenario())
    expire(identity, harness.path / "ca")
    output = harness.cli("auth", "whoami", config="ann.toml", expect=DENIED).output
    assert "was revoked: laptop lost" in output
    harness.cli("auth", "logout", config="bob.toml")
    assert states(harness) == ["revoked", "revoked"]


@pytest.mark.parametrize("federation_flags", [["enrollment.max_offline=1ms"]])
def test_credential_expires_when_it_is_not_used(harness: JoinHarness) -> None:
    expire(harness.join_user(), harness.path / "ca")
    assert "has expired" in harness.cli("auth", "whoami", config="ann.toml", expect=DENIED).output


def test_certificate_cannot_be_renewed_apart_from_its_credential(harness: JoinHarness) -> None:
    harness.join_user()

    async def scenario() -> None:
        async with AdminClient.from_context(config=harness.path / "ann.toml") as ann:
            request = RenewCertificateRequest(csr_pem=create_csr(new_key()))
            await ann.connection.unary(EnrollmentServiceStub, "RenewCertificate", request)

    with pytest.raises(IntertieError) as caught:
        asyncio.run(scenario())
    assert caught.value.reason is Reason.CREDENTIAL_INVALID


def test_manually_issued_administrator_returns_within_the_limit(harness: JoinHarness) -> None:
    for name, days, expect in (("future", -1, 0), ("weekend", 3, 0), ("gone", 100, DENIED)):
        identity, subject = harness.path / name, f"spiffe://{TD}/admin/{name}"
        where = (str(harness.path / "ca"), str(identity), subject)
        harness.cli("admin", "ca", "issue", *where, "--join-endpoint", harness.endpoint)
        access = ("--endpoint", harness.replica.address, "--identity", str(identity))
        harness.cli("auth", "context", "add", name, *access, config="manual.toml")
        expire(identity, harness.path / "ca", days)
        output = harness.cli("auth", "whoami", config="manual.toml", expect=expect).output
    remedy = " ".join(output.split()).partition("host: intertie ")[2].split()[:10]
    values = {"DIR/ca": where[0], "IDENTITY_DIR": where[1], "HOST:PORT": harness.endpoint}
    harness.cli(*(values.get(word, word) for word in remedy))
    harness.cli("auth", "whoami", config="manual.toml")


def test_key_of_a_credential_cannot_pose_as_a_manual_identity(harness: JoinHarness) -> None:
    identity = harness.join_user()
    forge(harness, identity, load_or_create_key(identity / "key.pem")[0], serial="")
    harness.cli("auth", "whoami", config="ann.toml", expect=DENIED)


def test_nightly_job_needs_only_one_variable(
    harness: JoinHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    secret, billing = service_account(harness, "project/demo"), service_account(harness, "billing")
    with monkeypatch.context() as patch:
        patch.setenv(CREDENTIAL_VARIABLE, secret)
        harness.cli("submit", "--", "true", config="monday/none.toml")
        assert len(harness.json("task", "list", config="tuesday/none.toml")["tasks"]) == 1
        [cached] = (tmp_path / "monday" / "identities").iterdir()
        assert not any(secret.split(".")[2] in file.read_text() for file in cached.iterdir())
        expire(cached, tmp_path / "ca")
        harness.cli("auth", "whoami", config="monday/none.toml")
        patch.setenv(CREDENTIAL_VARIABLE, billing)
        assert harness.json("auth", "whoami", config="monday/none.toml")["role"] == "billing"
    first, _ = harness.json("auth", "credential", "list")["credentials"]
    assert not first.get("secret")
    assert len(audited(harness, "Refresh")) == 4
    harness.cli("auth", "credential", "revoke", first["name"], "--reason", "leaked")
    monkeypatch.setenv(CREDENTIAL_VARIABLE, secret)
    for machine in ("monday", "tuesday", "new"):
        harness.cli("auth", "whoami", config=f"{machine}/none.toml", expect=DENIED)


@pytest.mark.heavy
def test_bad_service_account_input_is_explained(
    harness: JoinHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = ("auth", "credential", "create", "job", "--role")
    assert "role" in harness.cli(*create, "federation", expect=2).output
    harness.join_user()
    harness.cli(*create, "admin", config="ann.toml", expect=DENIED)
    prefix, id_, secret, rest = service_account(harness, "billing").split(".", 3)
    monkeypatch.setenv(CREDENTIAL_VARIABLE, f"{prefix}.{id_}.{'A' * 43}.{rest}")
    assert "secret is wrong" in harness.cli("auth", "whoami", expect=DENIED).output
    monkeypatch.setenv(CREDENTIAL_VARIABLE, f"{prefix}.{id_}.{secret}")
    output = harness.cli("auth", "whoami", expect=2).output
    assert CREDENTIAL_VARIABLE in output
    assert secret not in output
    harness.cli("--context", "root", "auth", "whoami")
