"""`intertie bill metering` and `intertie bill` against a real mirror and witness, and offline."""

import json
import shutil
from pathlib import Path

import pytest
from typer.testing import Result

from intertie.billing.metering.log.trust import parse_trust
from regional.domain import metering_records
from tests.support.cli_harness import CliHarness


@pytest.fixture(scope="module")
def metered(harness: CliHarness) -> CliHarness:
    """A federation in which one task has used 900 core milliseconds, in three records."""
    run = harness.wait_for_run(harness.submit("used"))
    harness.log.append(metering_records.heartbeat("eu", 1))
    for interval in (1, 2, 3):
        harness.log.usage(run, quantity=300, interval=interval)
    harness.publish()
    return harness


def pull(harness: CliHarness, directory: Path, identity: str = "billing/acme") -> str:
    text: str = harness.ok("bill", "metering", "pull", str(directory), identity=identity)
    return text


def verify(harness: CliHarness, directory: Path, *options: str) -> Result:
    policy = str(directory / "trust.policy")
    return harness.cli("bill", "verify", "--trust", policy, str(directory), *options)


def reasons(harness: CliHarness, directory: Path, *options: str) -> list[str]:
    result = verify(harness, directory, "-o", "json", *options)
    assert result.exit_code == 1, result.output
    matches = json.loads(result.stdout)
    assert matches["ok"] is False
    return [finding["reason"] for log in matches["logs"] for finding in log["findings"]]


def test_pulled_log_verifies_offline(metered: CliHarness, tmp_path: Path) -> None:
    assert metered.log.origin in pull(metered, tmp_path)
    result = verify(metered, tmp_path)
    assert result.exit_code == 0, result.output
    assert "OK: all logs are valid" in result.stdout
    assert "federation at " in result.stdout
    output = json.loads(verify(metered, tmp_path, "-o", "json").stdout)
    assert output["ok"] is True
    assert output["logs"][0]["records"] == metered.log.cosigned


def test_second_pull_resumes_at_cursor(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    before = metered.log.cosigned
    metered.log.append(metering_records.heartbeat("eu", before + 100))
    metered.publish()
    again = metered.json("bill", "metering", "pull", str(tmp_path), identity="billing/acme")
    assert again["logs"] == [{"origin": metered.log.origin, "size": before + 1, "pulled": 1}]
    assert verify(metered, tmp_path).exit_code == 0


def test_pull_continues_partial_bundle(metered: CliHarness, tmp_path: Path) -> None:
    for _ in range(2):
        first = len(metered.log.leaves)
        for n in range(first, first + 300):
            metered.log.append(metering_records.heartbeat("eu", n + 1000))
        metered.publish()
        pull(metered, tmp_path)
    assert verify(metered, tmp_path).exit_code == 0
    entries = tmp_path / metered.log.origin / "entries"
    assert len(list(entries.iterdir())) == len(metered.log.leaves) // 256 + 1


@pytest.mark.parametrize("at", [0, 1, 40, -1], ids=["length-1", "length-2", "record", "last"])
def test_verify_reports_flipped_bit(metered: CliHarness, tmp_path: Path, at: int) -> None:
    pull(metered, tmp_path)
    victim = min((tmp_path / metered.log.origin / "entries").iterdir())
    broken = bytearray(victim.read_bytes())
    broken[at] ^= 1
    victim.write_bytes(bytes(broken))
    matches = reasons(metered, tmp_path)
    assert set(matches) & {"root_mismatch", "bad_proof", "seq_gap"}, matches
    text = verify(metered, tmp_path).stdout
    assert "NOT OK" in text
    assert matches[0] in text


def test_verify_reports_missing_entries_as_gap(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    shutil.rmtree(tmp_path / metered.log.origin / "entries")
    assert reasons(metered, tmp_path) == ["seq_gap"]


def test_verify_reports_untrusted_checkpoint(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    policy = tmp_path / "trust.policy"
    saved = policy.read_text()
    lines = [line for line in saved.splitlines() if not line.startswith("#")]
    policy.write_text("quorum none\n")
    assert reasons(metered, tmp_path) == ["unknown_origin"]
    other = lines[0].replace("log ", "").split("+")[0]
    assert other == metered.log.origin
    policy.write_text(saved)
    checkpoint = tmp_path / metered.log.origin / "checkpoint"
    signed = checkpoint.read_bytes()
    checkpoint.write_bytes(b"\n".join(signed.split(b"\n")[:-2]) + b"\n")
    assert reasons(metered, tmp_path) == ["quorum_not_met"]
    checkpoint.write_bytes(signed.replace(b"\n", b"\r\n"))
    assert reasons(metered, tmp_path) == ["bad_note"]


def test_verify_reports_checkpoint_older_than_max_age(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    assert verify(metered, tmp_path, "--max-age", "1h").exit_code == 0
    assert reasons(metered, tmp_path, "--max-age", "0") == ["stale_checkpoint"]


def test_pull_rejects_inconsistent_cursor(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    cursor = tmp_path / metered.log.origin / "cursor.json"
    state = json.loads(cursor.read_text())
    state["hashes"] = state["hashes"][::-1] if len(state["hashes"]) > 1 else ["00" * 32]
    cursor.write_text(json.dumps(state))
    result = metered.cli("bill", "metering", "pull", str(tmp_path), identity="billing/acme")
    assert result.exit_code == 2
    assert "cursor" in result.stderr


def test_other_project_verifies_log_from_hashes_only(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path, "project/other/bob")
    output = json.loads(verify(metered, tmp_path, "-o", "json").stdout)
    assert output["ok"] is True
    assert output["logs"][0]["hidden"] == 3
    stored = b"".join(p.read_bytes() for p in tmp_path.rglob("*") if p.is_file())
    assert b"used_core" not in stored
    assert b'"payer":"demo"' not in stored


def test_receipt_is_fetched_and_checked_offline(metered: CliHarness, tmp_path: Path) -> None:
    pull(metered, tmp_path)
    receipt = tmp_path / "receipt"
    metered.ok("bill", "metering", "receipt", "1", "--out", str(receipt), identity="billing/acme")
    arguments = ("bill", "verify", str(receipt), "--trust")
    policy = str(tmp_path / "trust.policy")
    output = metered.json(*arguments, policy)
    assert output["ok"] is True
    assert output["record"]["quantity"] == 300
    assert "OK: the record is included in the log" in metered.ok(*arguments, policy)
    assert "--trust: is required" in metered.cli(*arguments[:-1]).stderr
    assert "does not apply" in metered.cli(*arguments, policy, "--max-age=1h").stderr
    receipt.write_bytes(receipt.read_bytes().replace(b"index 1\n", b"index 2\n"))
    result = metered.cli(*arguments, policy)
    assert result.exit_code == 1
    assert "NOT OK  bad_proof" in result.stdout


def test_trust_prints_trust_file_with_fingerprints(metered: CliHarness) -> None:
    text = metered.ok("bill", "metering", "trust", identity="billing/acme")
    assert metered.log.signer.key.fingerprint in text
    assert parse_trust(text).quorum == "federation"


def test_statement_lines_add_up_to_total(metered: CliHarness) -> None:
    text = metered.ok("bill", "statement")
    assert "cpu.held_core_ms" in text
    output = metered.json("bill", "statement", "--payer", "demo", identity="billing/acme")
    (line,) = output["statement"]["lines"]
    assert (line["quantity"], line["pricing_quantity"]) == (900, "0.000250000")
    (total,) = output["statement"]["totals"]
    assert total["amount"] == {"currency": "EUR", "units": 0, "nanos": 0}
    assert total["exact"].rstrip("0") == "0.0009"
    assert output["envelope"]


def test_invoice_is_issued_printed_verified_and_traced(metered: CliHarness, tmp_path: Path) -> None:
    billing = {"identity": "billing/acme"}
    assert metered.cli("bill", "close", "--early").exit_code == 6
    assert metered.json("bill", "close", **billing)["invoices"] == []
    for is_new in (True, False):
        closed = metered.json("bill", "close", "--early", **billing)
        assert (closed["closed"], closed["warnings"]) == (is_new, [])
        assert [(each["number"], each["due"]) for each in closed["invoices"]] == [
            ("INV-000001", "0.00")
        ]
    assert "INV-000001" in metered.ok("bill", "invoice")
    assert "INV-000001" not in metered.ok("bill", "invoice", identity="project/other/bob")
    assert metered.cli("bill", "invoice", "INV-000001", identity="project/other/bob").exit_code == 3
    assert "0.0009 EUR" in metered.ok("bill", "invoice", "INV-000001")
    page, file, logs = tmp_path / "invoice.html", tmp_path / "invoice.json", tmp_path / "logs"
    file.write_text(metered.ok("bill", "invoice", "INV-000001", "--html", str(page), "-o", "json"))
    assert "<h1>Invoice INV-000001</h1>" in page.read_text()
    pull(metered, logs, "project/demo/ann")
    assert "OK: INV-000001" in metered.ok("bill", "verify", str(file), "--logs", str(logs))
    assert "--logs: is required" in metered.cli("bill", "verify", str(file)).stderr
    traced = metered.ok(
        "bill", "verify", str(file), "--line", "1", "--logs", str(logs)
    ).splitlines()
    assert [json.loads(line)["seq"] for line in traced] == [1, 2, 3]


def test_prices_prints_lists_and_verifies_signatures(metered: CliHarness, tmp_path: Path) -> None:
    keys = tmp_path / "grant.keys"
    keys.write_text(metered.ok("bill", "metering", "trust", "--grant-keys"))
    text = metered.ok("bill", "tariff", "show", "test-1", "--grant-keys", str(keys))
    assert "3.60 EUR" in text
    assert "core-hour" in text
    (output,) = metered.json("bill", "tariff", "show")["prices"]
    assert (output["list"]["version"], output["common"], output["regions"]) == ("test-1", True, [])
    keys.write_text(f"grant-key {'ab' * 32}\n")
    assert metered.cli("bill", "tariff", "show", "--grant-keys", str(keys)).exit_code != 0
    assert metered.cli("bill", "tariff", "show", "test-2").exit_code == 3


def test_empty_statement_reports_nothing_billed(metered: CliHarness) -> None:
    text = metered.ok("bill", "statement", identity="project/nobody/ann")
    assert "nothing is billed" in text


def test_statement_of_other_payer_is_denied(metered: CliHarness) -> None:
    assert metered.cli("bill", "statement", "--payer", "other").exit_code == 6
    assert metered.cli("bill", "statement", "--since", "yesterday").exit_code == 2


def test_verify_of_empty_directory_suggests_pull(metered: CliHarness, tmp_path: Path) -> None:
    (tmp_path / "trust.policy").write_text("quorum none\n")
    result = verify(metered, tmp_path)
    assert result.exit_code == 3
    assert "intertie bill metering pull" in result.stderr
