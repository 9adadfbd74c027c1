"""Rotate and revoke the signing keys of a real federation, region and agent through the CLI."""

import json
import re
import shlex
import shutil
from base64 import b64decode
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest

from federation.app import Application
from intertie.billing.metering.dsse import StatementKey, StatementSigner
from intertie.billing.metering.log.note import Signer
from intertie.billing.metering.log.rotation import sign_rotation
from intertie.billing.pricing.invoice import PAYLOAD_TYPE
from intertie.errors import Exit
from intertie.identity.authority import create_root
from intertie.identity.ca_files import write_authority
from tests.support.federation_harness import CLOCK
from tests.support.joining_harness import JoinHarness
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.parametrize("harness", ["intermediate"], indirect=True)

RUNBOOKS = Path(__file__).parents[3] / "docs" / "operate" / "runbooks.md"
SUBMIT = ("submit", "--cpu", "0.1", "--memory", "64MiB")


@pytest.fixture(autouse=True)
def working_directory(harness: JoinHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("regional.adapters.membership.EXCHANGE_INTERVAL_S", 0.2)
    monkeypatch.chdir(harness.path)
    write_authority(harness.path / "fed" / "root", harness.pki.root)
    Path("empty").mkdir()


def start_billed_federation(harness: JoinHarness) -> None:
    """Run a task, save its invoice and a receipt, and pin the keys in `pinned/`."""
    harness.start_region_with_node()
    harness.serve_agent(harness.path / "n1")
    harness.join_user()
    run_task(harness)
    eventually_sync(lambda: bool(harness.json("bill", "usage")["rows"]), every_s=0.2, what="usage")
    harness.cli("bill", "close", "--early")
    save_invoice(harness, "old.json")
    harness.cli("bill", "metering", "receipt", "0", "--out", "old.txt")
    harness.cli("bill", "metering", "pull", "logs")
    Path("pinned").mkdir()
    for name in ("trust.policy", "grant.keys"):
        shutil.copy(f"logs/{name}", "pinned")


def run_task(harness: JoinHarness) -> None:
    submit(harness, "--wait", "--", "sleep", "0.1")


def submit(harness: JoinHarness, *arguments: str) -> None:
    with chdir("empty"):  # A task uploads its directory.
        harness.cli(*SUBMIT, *arguments, config="ann.toml")


def save_invoice(harness: JoinHarness, file: str) -> None:
    Path(file).write_text(harness.cli("bill", "invoice", "INV-000001", "-o", "json").stdout)


def verify(harness: JoinHarness, path: str, *options: str, expect: int = 0) -> str:
    """Verify with the files that were pinned before any rotation."""
    if path.endswith(".txt"):
        options += ("--successions", "logs/key.successions")
    else:
        options += ("--grant-keys", "pinned/grant.keys")
    if path.endswith(".json"):
        options += ("--logs", "logs")
    command = ("bill", "verify", path, "--trust", "pinned/trust.policy", *options)
    return harness.cli(*command, expect=expect).output


def signing_key_ids(harness: JoinHarness) -> list[str]:
    statement = harness.json("bill", "statement", "--payer", "demo")
    return [each["keyid"] for each in json.loads(b64decode(statement["envelope"]))["signatures"]]


def key_id(rotation: dict[str, Any]) -> str:
    return StatementKey(bytes.fromhex(rotation["grant_key"])).id


def condition(harness: JoinHarness) -> dict[str, Any]:
    conditions = harness.json("status")["conditions"]
    return next((each for each in conditions if each["name"] == "signing keys"), {})


def restart(harness: JoinHarness, *, save_to: str = "", restore_from: str = "") -> None:
    """Restart the federation on the same ports. Meanwhile, copy its state or put a copy back."""
    old = harness.replica
    enrollment = old.config.enrollment.model_copy(update={"listen": old.join_address})
    config = old.config.model_copy(update={"listen": old.address, "enrollment": enrollment})
    harness.background.run(old.stop())
    if save_to:
        shutil.copytree("state", save_to)
    if restore_from:
        shutil.rmtree("state")
        shutil.copytree(restore_from, "state")
    harness.replica = Application(config, clock=CLOCK)
    harness.background.run(harness.replica.start())


def join_offline_region(harness: JoinHarness) -> None:
    token = harness.token("region", "--region", "us", "--pre-approved")
    harness.join_region(token, harness.path / "us")


def test_rotation_waits_for_every_region_and_verifiers_follow(harness: JoinHarness) -> None:
    start_billed_federation(harness)
    submit(harness, "--name", "long", "--", "sleep", "600")
    eventually_sync(lambda: "RUNNING" in harness.task_state("long"), every_s=0.2, what="the task")
    first_ids = signing_key_ids(harness)
    join_offline_region(harness)

    waiting = harness.cli("admin", "rotate-keys", "--timeout", "1s", expect=Exit.UNAVAILABLE)
    assert "us: it is not connected" in waiting.stdout
    restart(harness)
    assert signing_key_ids(harness) == first_ids
    harness.serve_region(harness.path / "us")
    eventually_sync(lambda: signing_key_ids(harness) != first_ids, every_s=0.2, what="the new key")
    assert signing_key_ids(harness)[0] in waiting.stdout

    rotation = harness.json("admin", "rotate-keys")
    assert signing_key_ids(harness) == [key_id(rotation)]
    log_key = harness.json("bill", "metering", "rotate-key", config="eu.toml")["vkey"]
    run_task(harness)

    def has_new_signatures() -> bool:
        origin = log_key.partition("+")[0]
        harness.cli("bill", "metering", "receipt", "0", "--origin", origin, "--out", "new.txt")
        lines = Path("new.txt").read_text().splitlines()[-2:]
        ids = [b64decode(line.split()[2])[:4].hex() for line in lines]
        return ids == [vkey.split("+")[1] for vkey in (log_key, rotation["witness_key"])]

    eventually_sync(has_new_signatures, every_s=0.2, what="a checkpoint")
    harness.cli("bill", "metering", "pull", "logs", "--origin", log_key.partition("+")[0])
    for path in ("old.json", "old.txt", "new.txt", "logs"):
        verify(harness, path)
    assert Path("logs/trust.policy").read_text() == Path("pinned/trust.policy").read_text()
    assert harness.json("task", "show", "long", config="ann.toml")["state"].endswith("RUNNING")
    harness.cli("bill", "metering", "pull", "fresh")
    harness.cli("bill", "verify", "old.json", "--logs", "fresh")


def test_runbook_ends_the_forgeries_of_a_thief(harness: JoinHarness) -> None:
    start_billed_federation(harness)
    seed = bytes.fromhex(Path("state/keys/grant.key").read_text())
    forged = json.loads(Path("old.json").read_text())
    payload = json.dumps(forged["invoice"]).encode()
    forged["envelope"] = json.loads(StatementSigner.from_seed(seed).sign(PAYLOAD_TYPE, payload))
    Path("forged.json").write_text(json.dumps(forged))
    harness.cli("admin", "rotate-keys")
    harness.cli("bill", "metering", "pull", "logs")
    verify(harness, "forged.json")  # A rotation alone does not stop the thief.
    successor = sign_rotation(
        Signer.from_seed("grant", seed), Signer.from_seed("grant", bytes(32)).key
    )
    Path("thief.successions").write_text(json.dumps([successor]))
    thief = ("--successions", "thief.successions")
    assert "two successors" in verify(harness, "forged.json", *thief, expect=Exit.ERROR)

    assert "--root" in harness.cli("admin", "rotate-keys", "--stolen", expect=Exit.USAGE).output
    intermediate = harness.cli(
        "admin", "rotate-keys", "--stolen", "--root", "ca", expect=Exit.USAGE
    )
    assert "not that of an intermediate" in intermediate.output
    section = RUNBOOKS.read_text().partition("## A signing key was stolen")[2].partition("\n## ")[0]
    commands = re.findall(r"^ +intertie (.+?)(?: > (.+))?$", section, re.MULTILINE)
    assert len(commands) == 6
    for command, file in commands:
        printed = harness.cli(*shlex.split(command)).stdout
        if file:
            Path(file).write_text(printed)

    verify(harness, "invoice.json", *thief)
    other_root = create_root("other.example", CLOCK.now())
    Path("other.pem").write_bytes(other_root.trust_pem)
    in_logs = ("bill", "verify", "invoice.json", "--logs", "logs", "--root", "other.pem")
    assert "no known root CA" in harness.cli(*in_logs, expect=Exit.ERROR).output
    assert "no valid signature" in verify(harness, "forged.json", expect=Exit.ERROR)
    assert "quorum_not_met" in verify(harness, "old.txt", expect=Exit.ERROR)
    harness.cli("bill", "metering", "receipt", "0", "--out", "new.txt")
    verify(harness, "new.txt")
    restart(harness)
    run_task(harness)


def test_offline_region_does_not_delay_a_revocation_at_the_others(harness: JoinHarness) -> None:
    start_billed_federation(harness)
    join_offline_region(harness)
    (stolen_id,) = signing_key_ids(harness)
    command = ("admin", "rotate-keys", "--stolen", "--root", "fed/root", "--timeout", "1s")
    rotation = json.loads(harness.cli(*command, "-o", "json", expect=Exit.UNAVAILABLE).stdout)
    eventually_sync(lambda: condition(harness)["have"].endswith("waits for us"), what="eu")
    assert not condition(harness).get("passed")
    assert signing_key_ids(harness) == [key_id(rotation), stolen_id]
    run_task(harness)
    harness.cli("bill", "metering", "pull", "logs")
    verify(harness, "logs")
    harness.cli("region", "remove", "us", "--reason", "it is gone", "--yes")
    eventually_sync(lambda: signing_key_ids(harness) == [key_id(rotation)], what="one key")


def test_state_from_before_a_rotation_gives_no_key_a_second_successor(harness: JoinHarness) -> None:
    start_billed_federation(harness)
    restart(harness, save_to="backup")
    lost = harness.json("admin", "rotate-keys")
    restart(harness, restore_from="backup")
    eventually_sync(lambda: "--root" in condition(harness).get("have", ""), what="the region")
    assert lost["grant_key"] in harness.cli("bill", "metering", "trust", "--grant-keys").stdout
    assert "--root" in harness.cli("admin", "rotate-keys", expect=Exit.CONFLICT).output
    run_task(harness)

    rotation = harness.json("admin", "rotate-keys", "--root", "fed/root")
    assert signing_key_ids(harness) == [key_id(rotation)]
    assert condition(harness)["passed"]
    assert key_id(rotation) in condition(harness)["have"]
    run_task(harness)
    harness.cli("bill", "metering", "pull", "logs")
    verify(harness, "old.json")


def test_state_from_before_a_revocation_drops_its_revoked_rotation(harness: JoinHarness) -> None:
    harness.start_region_with_node()
    join_offline_region(harness)
    rotate = ("admin", "rotate-keys", "--timeout", "1s")
    harness.cli(*rotate, expect=Exit.UNAVAILABLE)
    restart(harness, save_to="backup")
    harness.cli(*rotate, "--stolen", "--root", "fed/root", expect=Exit.UNAVAILABLE)
    eventually_sync(lambda: condition(harness)["have"].endswith("waits for us"), what="eu")
    restart(harness, restore_from="backup")
    eventually_sync(lambda: "--stolen" in condition(harness)["have"], what="the revocation")
    assert "--stolen" in harness.cli(*rotate, expect=Exit.CONFLICT).output
