"""The decisions of a lab's head and workers. tests/sites/test_run_a_lab.py runs them on hosts."""

import os
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.authority import new_key
from intertie.identity.check import read_leaf
from intertie.identity.issue import create_csr
from intertie.identity.load import IdentityDirectory
from intertie.identity.local_issuer import issue_locally
from intertie.model.upgrades import UpgradeOutcome, UpgradePin
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN, VARIABLE
from intertie.sdk.membership.addresses import AddressChange
from intertie.sdk.membership.config_file import read_config
from serverlib.cli.lab import identities, steps
from serverlib.cli.lab.release import LabRelease, ReleasedArchive, sign_release, verify_release
from serverlib.cli.lab.stored_files import FileMirror
from serverlib.config import ServiceSettings
from serverlib.store.backup.encryption import create_key
from serverlib.store.ownership import OWNER_FILE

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
        is_first=True,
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


def test_the_console_follows_a_new_address(lab: steps.LabSettings) -> None:
    AddressChange("a.net", "b.net").in_service(lab.config("federation"))
    assert read_config(lab.config("federation"))["console.url"] == "https://b.net:8443"


def test_the_mirror_follows_the_blobs_and_counts_damage(tmp_path: Path) -> None:
    root = tmp_path / "blobs"
    kept, deleted, damaged = (f"projects/p/aa/{digit * 64}" for digit in "abc")
    (root / kept).parent.mkdir(parents=True)
    for path in (OWNER_FILE, kept, deleted, damaged):
        (root / path).write_text(path)
    recipient = create_key(tmp_path / "key")

    def night() -> FileMirror:
        mirror = FileMirror(tmp_path, "lab", [recipient])
        mirror.update({"region": ServiceSettings(state_dir=tmp_path)})
        mirror.prune()
        return mirror

    names = night().index["region"]
    (root / deleted).unlink()
    mirror = night()
    os.truncate(mirror.directory / names[damaged], 200)
    root.rename(tmp_path / "unmounted")
    with pytest.raises(FileNotFoundError):
        night()
    assert mirror.extract(names, root, tmp_path / "key") == 2
    assert [path.read_text() for path in root.glob("projects/*/*/*")] == [kept]
