"""The decisions of a lab's head and workers. tests/sites/test_run_a_lab.py runs them on hosts."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.authority import new_key
from intertie.identity.check import read_leaf
from intertie.identity.identity import ANONYMOUS
from intertie.identity.issue import create_csr
from intertie.identity.join_string import Purpose, new_join_string
from intertie.identity.load import IdentityDirectory
from intertie.identity.local_issuer import issue_locally
from intertie.model.units import DAY_MS, HOUR_MS
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, VARIABLE, load_contexts
from intertie.sdk.membership.addresses import AddressChange
from intertie.sdk.membership.config_file import edit_config, read_config
from intertie.sdk.membership.values import TOKEN, JoinToken
from servercli.lab import identities, steps
from servercli.lab.release import LabRelease, ReleasedArchive, sign_release, verify_release
from servercli.server_files import load_server
from serverlib.model.upgrades import UpgradeOutcome, UpgradePin
from serverlib.rpc.conditions.sources import expiry
from serverlib.store.backup.source import find_source

ARCHIVE = ReleasedArchive(build="0.10.0-aa", sha256="0" * 64, size_bytes=1)
RELEASE = LabRelease(serial=7, archives={"x86_64": ARCHIVE}, nodes=("w1",))


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> steps.LabSettings:
    monkeypatch.setenv(VARIABLE, str(tmp_path / "contexts.toml"))
    lab = steps.LabSettings(
        directory=tmp_path,
        name="lab",
        host="a.net",
        jurisdiction="DE",
        port_offset=0,
    )
    steps.ensure_federation(lab)
    identities.ensure_administrator(lab)
    return lab


def test_a_worker_accepts_only_what_its_pinned_key_has_signed() -> None:
    key = Ed25519PrivateKey.generate()
    pin = UpgradePin.parse(f"8444:{key.public_key().public_bytes_raw().hex()}", "pin")
    signed = sign_release(RELEASE, key)
    assert verify_release(signed, pin) == RELEASE
    of_other_lab = sign_release(RELEASE, Ed25519PrivateKey.generate())
    for forged in (of_other_lab, signed.replace(b'"w1"', b'"w2"'), signed[64:], b"x"):
        with pytest.raises(IntertieError, match="not signed"):
            verify_release(forged, pin)


def test_a_worker_waits_for_its_turn_and_never_goes_back() -> None:
    assert RELEASE.is_due("w1", UpgradeOutcome(serial=6))
    assert not RELEASE.is_due("w1", UpgradeOutcome(serial=7, failure="no space"))
    assert not RELEASE.is_due("w2", UpgradeOutcome())
    assert changed(RELEASE, nodes=None).is_due("w2", UpgradeOutcome())
    assert RELEASE.archive_for("x86_64", "0.9.1-ff") == ARCHIVE
    with pytest.raises(IntertieError, match="older"):
        RELEASE.archive_for("x86_64", "0.10.1-00")
    with pytest.raises(IntertieError, match="no archive for aarch64"):
        RELEASE.archive_for("aarch64", "0.9.1-ff")


def test_only_the_owner_of_the_ca_renews_from_it(lab: steps.LabSettings) -> None:
    admin = IdentityDirectory(lab.directory / "federation/admin", DEFAULT_TRUST_DOMAIN)
    request = (admin, create_csr(new_key()), SystemClock().now())
    issued = issue_locally(*request)
    assert issued is not None
    renewed = read_leaf(issued.cert_pem, DEFAULT_TRUST_DOMAIN)
    assert (str(renewed), renewed.location) == (str(admin.current.identity), "DE")
    if os.geteuid() == 0:
        os.chown(admin.path, 4321, 4321)
        assert issue_locally(*request) is None


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("gid", [4321, 4322])
def test_a_server_stays_confined_if_it_changes_its_group(lab: steps.LabSettings, gid: int) -> None:
    state = lab.state("federation")
    state.mkdir(exist_ok=True)
    os.chown(state.parent, 0, 4321)
    os.chown(state, 4321, gid)
    source = find_source(load_server(lab.config("federation")))
    assert source.user_of(state).owner == (4321, gid)


@pytest.mark.parametrize("command", [";id", "$(id)", "`id`", "\nid", "\n", " --dir=x", ">x"])
def test_a_server_cannot_put_a_command_into_a_pasted_line(command: str) -> None:
    token = new_join_string(Purpose.CLIENT, "0" * 64, SystemIds()).reveal(["[::1]:7444"])
    message = TOKEN.to_pb(JoinToken(name="joinTokens/a", purpose=Purpose.CLIENT, token=token))
    assert TOKEN.from_pb(message).token == token
    message.token += command
    with pytest.raises(IntertieError, match="unsafe in a shell"):
        TOKEN.from_pb(message)


@pytest.mark.parametrize(("hours_left", "passed"), [(23, True), (5, False)])
def test_an_outage_is_no_part_of_a_certificates_lifetime(hours_left: int, passed: bool) -> None:
    now = SystemClock().now()
    identity = replace(
        ANONYMOUS,
        not_before_ms=now.utc_ms - 100 * DAY_MS,
        not_after_ms=now.utc_ms + hours_left * HOUR_MS,
    )
    assert expiry("regions/lab", identity, now).passed is passed


@pytest.mark.parametrize(
    ("listen", "endpoint"), [("0.0.0.0:7443", "a.net:7443"), ("192.0.2.1:443", "fed.net:443")]
)
def test_the_head_does_not_use_its_own_forwarded_port(
    lab: steps.LabSettings, listen: str, endpoint: str
) -> None:
    settings = {"listen": listen, "enrollment.endpoints": ["fed.net:443"]}
    edit_config(lab.config("federation"), settings)
    identities.ensure_administrator(lab)
    assert load_contexts().get(lab.admin_context).endpoint == endpoint


def test_the_console_follows_a_new_address(lab: steps.LabSettings) -> None:
    AddressChange("a.net", "b.net").in_service(lab.config("federation"))
    assert read_config(lab.config("federation"))["console.url"] == "https://b.net:8443"
