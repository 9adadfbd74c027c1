"""A running region joins a second federation, and keeps that membership through faults."""

import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from devcluster.ports import free_ports
from federation.server.enrollment.approvals import Approvals
from intertie.errors import Reason, error
from intertie.identity.ca_files import CA_CERT
from regional.adapters.partners import joining
from regional.app import Application
from tests.support.joining_harness import JoinHarness, expire
from tests.support.waiting import eventually_sync


@dataclass
class Lender:
    """The region `eu` of one federation. `partner` is the other federation."""

    own: JoinHarness
    partner: JoinHarness
    region: Application

    @property
    def directory(self) -> Path:
        return self.region.config.state_dir / "partners" / "east"

    def token(self, region: str = "eu") -> str:
        return self.partner.token("region", "--region", region, "--pre-approved")

    def run(self, *arguments: str, expect: int = 0) -> str:
        result = self.own.cli("pool", "partner", *arguments, config="eu.toml", expect=expect)
        return " ".join(result.output.split())

    def partners(self) -> list[dict[str, Any]]:
        return list(self.own.json("pool", "partner", "list", config="eu.toml")["partners"])

    def wait_connected(self) -> None:
        eventually_sync(lambda: self.partners()[0].get("connected"), what="a session")

    def stop(self) -> None:
        self.own.stop_region(self.region)

    def start(self) -> None:
        self.region = self.own.serve_region(self.own.path / "eu")
        self.own.use_region_address("eu", self.region)


@pytest.fixture
def lender(partner: JoinHarness, harness: JoinHarness) -> Lender:
    token = harness.token("region", "--region", "eu", "--pre-approved")
    harness.join_region(token, harness.path / "eu")
    region = harness.serve_region(harness.path / "eu")
    harness.use_region_address("eu", region)
    return Lender(harness, partner, region)


def test_a_refused_token_names_the_cause_and_leaves_nothing(lender: Lender) -> None:
    partner, good = lender.partner, lender.token()
    used = lender.token("other")
    partner.join_region(used, partner.path / "other")
    prefix, id_, secret, rest = good.split(".", 3)
    wrong = ".".join((prefix, id_, secret[::-1][1:] + "A", rest))
    (closed_port,) = free_ports(1)
    for name, token, code, cause in (
        ("East!", good, 2, "not a valid name"),
        ("east", "nonsense", 2, "is not a join string"),
        ("east", partner.token("admin", "--name", "ann"), 2, "not a region token"),
        ("east", lender.own.token("region", "--region", "us"), 2, "own federation"),
        ("east", wrong, 6, "token"),
        ("east", used, 6, "used"),
        ("east", f"{good.partition('@')[0]}@127.0.0.1:{closed_port}", 7, "cannot reach east"),
    ):
        assert cause in lender.run("add", name, token, expect=code)
        assert lender.partners() == []

    lender.run("add", "east", good)
    assert "already lends to that" in lender.run("add", "north", lender.token("us"), expect=7)
    other_federation = f"{prefix}.region-{'0' * 16}.{secret}.{'0' * 64}@127.0.0.1:{closed_port}"
    assert "already has a partner" in lender.run("add", "east", other_federation, expect=7)
    assert "has no partner" in lender.run("remove", "north", expect=3)
    trail = lender.own.cli(
        "admin", "audit", "list", "--pool", "-o", "json", config="eu.toml"
    ).stdout
    assert "AddPartner" in trail
    assert secret not in trail


def test_a_request_waits_for_approval_across_a_restart(lender: Lender) -> None:
    token = lender.partner.token("region", "--region", "lent")
    assert "intertie region approve lent" in lender.run("add", "east", token, "--no-wait")
    lender.stop()
    lender.start()
    assert lender.partners()[0]["state"] == "PARTNER_STATE_JOINING"
    lender.partner.cli("region", "approve", "lent", "--reason", "checked")
    assert "ACTIVE" in lender.run("add", "east", token)
    assert lender.partner.reachability("lent") == "REACHABILITY_REACHABLE"


def test_an_interrupted_approval_of_a_pre_approved_token_continues(
    lender: Lender, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupted(*_: object) -> None:
        raise error(Reason.STORE_UNAVAILABLE, "The call was cut.", remedy="Repeat it.")

    token = lender.token("lent")
    with monkeypatch.context() as patch:
        patch.setattr(Approvals, "approve", interrupted)
        lender.run("add", "east", token, "--no-wait", expect=7)
    assert lender.partner.json("region", "list")["joins"], "the token is used, without an approval"
    assert "ACTIVE" in lender.run("add", "east", token, "--no-wait")


def test_certificates_renew_after_a_long_outage(
    lender: Lender, monkeypatch: pytest.MonkeyPatch
) -> None:
    lender.run("add", "east", lender.token("lent"))
    lender.stop()
    expire(lender.directory / "identity", lender.directory / "ca")
    before = (lender.directory / "ca" / CA_CERT).read_bytes()
    monkeypatch.setattr(joining, "RENEW_CA_AFTER_MS", 0)
    lender.start()
    eventually_sync(lambda: (lender.directory / "ca" / CA_CERT).read_bytes() != before)
    lender.wait_connected()
    assert "REMOVED" in lender.run("remove", "east")


def test_a_region_starts_without_the_row_or_the_directory(lender: Lender, tmp_path: Path) -> None:
    state = lender.region.config.state_dir
    lender.stop()
    before = shutil.copytree(state, tmp_path / "before")
    lender.start()
    lender.run("add", "east", lender.token())
    lender.stop()
    for path in state.glob("store.sqlite*"):
        path.unlink()
    for path in before.glob("store.sqlite*"):
        shutil.copy(path, state)
    lender.start()
    lender.wait_connected()

    lender.stop()
    shutil.rmtree(lender.directory)
    lender.start()
    assert lender.partners()[0]["state"] == "PARTNER_STATE_BROKEN"
    assert "remove east --discard" in lender.run("remove", "east", expect=7)
    lender.run("remove", "east", "--discard", "--yes")
    assert lender.partners() == []


def test_a_backup_has_the_keys_for_a_partner(lender: Lender, tmp_path: Path) -> None:
    lender.run("add", "east", lender.token())
    home, backup = lender.own.path / "eu", str(tmp_path / "backup.tar")
    lender.own.cli(
        "server",
        "backup",
        "save",
        backup,
        "--config",
        str(home / "config.toml"),
        "--allow-unencrypted",
    )
    lender.stop()
    shutil.rmtree(home)
    lender.own.cli("server", "backup", "restore", backup, "--dir", str(home))
    lender.start()
    lender.wait_connected()
