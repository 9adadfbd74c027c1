"""Every CA gets a new key while a task runs and no process restarts."""

from pathlib import Path

import pytest
from cryptography import x509

from intertie.identity.authority import root_pin
from intertie.identity.ca_files import load_authority, write_authority
from intertie.identity.load import CREDENTIAL_VARIABLE, JOIN_ENDPOINTS, load
from tests.support.joining_harness import JoinHarness, expire
from tests.support.waiting import eventually_sync

TD = "intertie.example"
pytestmark = pytest.mark.parametrize("harness", ["intermediate"], indirect=True)


def pins(pem: bytes) -> list[str]:
    return list(dict.fromkeys(map(root_pin, x509.load_pem_x509_certificates(pem))))


def rotate_signer(harness: JoinHarness, roots: int) -> None:
    """Give the replica a new intermediate CA, and wait until it trusts `roots` roots."""
    harness.cli(
        "admin", "ca", "rotate", str(harness.path / "ca"), "--root", str(harness.path / "root")
    )
    identity = harness.path / "identity"
    eventually_sync(lambda: len(pins(load(identity, TD).trust_pem)) == roots, what="the replica")


def rejoin(harness: JoinHarness, *arguments: str, expect: int = 0) -> str:
    where = ("--endpoint", harness.endpoint, "--dir", str(harness.path / "eu"))
    return harness.cli(
        "server", "rejoin", *where, "--host", "localhost", *arguments, expect=expect
    ).output


def test_rotation_of_all_cas_does_not_disturb_a_running_task(
    harness: JoinHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_authority(tmp_path / "root", harness.pki.root)
    region, eu = harness.start_region_with_node(), tmp_path / "eu"
    harness.join_node(harness.token("node", config="eu.toml"), tmp_path / "n2", region, "n2")
    harness.serve_agent(tmp_path / "n1")
    ann, offline = harness.join_user(), harness.join_user("offline")
    secret = harness.cli(
        "auth", "credential", "create", "ci", "--role", "billing", "-o", "name"
    ).stdout
    submit = ("submit", "--name", "long", "--cpu", "0.1", "--memory", "64MiB")
    harness.cli(*submit, "--", "sleep", "600", config="ann.toml")
    eventually_sync(lambda: "RUNNING" in harness.task_state("long"), every_s=0.2, what="the task")
    expire(tmp_path / "n2" / "identity", eu / "ca")
    expire(offline, tmp_path / "ca")

    harness.cli("admin", "ca", "rotate", str(eu / "ca"), "--region", "eu")
    harness.cli("admin", "ca", "rotate", str(tmp_path / "root"))
    rotate_signer(harness, roots=2)
    eventually_sync(lambda: len(pins(load(eu / "identity", TD).region_trust_pem)) == 2, what="eu")

    # Members that know only the old keys still connect, also with an expired certificate.
    harness.cli("auth", "whoami", config="ann.toml")
    harness.cli("auth", "whoami", config="offline.toml")
    with monkeypatch.context() as patch:
        patch.setenv(CREDENTIAL_VARIABLE, secret)
        harness.cli("auth", "whoami", config="ci.toml")
    harness.serve_agent(tmp_path / "n2")
    eventually_sync(lambda: harness.nodes("eu.toml") == ["n1", "n2"], every_s=0.2, what="n2")
    # The federation accepts the region's new key, and the region an operator who has it.
    (eu / "operator" / JOIN_ENDPOINTS).write_text(region.join_address)
    expire(eu / "operator", eu / "ca")
    harness.cli("auth", "whoami", config="eu.toml")
    assert "24 hours" in rejoin(harness, expect=7)
    assert (
        "24 hours" in harness.cli("admin", "ca", "retire", str(tmp_path / "root"), expect=7).output
    )

    expire(ann, tmp_path / "ca")
    harness.cli("auth", "whoami", config="ann.toml")
    rejoin(harness, "--force")
    harness.cli("admin", "ca", "retire", str(tmp_path / "root"), "--force")
    rotate_signer(harness, roots=1)

    new_root = root_pin(load_authority(tmp_path / "root", TD).root)
    assert pins(load(tmp_path / "identity", TD).trust_pem) == [new_root]
    assert len(pins(load(eu / "identity", TD).region_trust_pem)) == 1
    harness.cli("auth", "whoami", config="eu.toml")
    assert harness.nodes("eu.toml") == ["n1", "n2"]
    harness.cli(
        "--retry-timeout", "1ms", "auth", "whoami", expect=5
    )  # its certificate is from the old root
    harness.cli(
        "submit", "--cpu", "0.1", "--memory", "64MiB", "--wait", "--", "true", config="ann.toml"
    )
    assert "RUNNING" in harness.task_state("long")
    assert harness.json("task", "show", "long", config="ann.toml")["attempts"] == 1
    entries = harness.json("admin", "audit", "list", "--pool", config="eu.toml")["entries"]
    assert any(entry.get("action") == "LoadCa" for entry in entries)
    harness.cli("task", "cancel", "long", "--wait", config="ann.toml")
