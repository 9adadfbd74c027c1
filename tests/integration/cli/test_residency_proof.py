"""The offline commands `intertie task residency` and `intertie admin policy test`."""

import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from intertie.billing.metering import canonical
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.log.checkpoint import LogCheckpoint, cosign, sign
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Signer
from intertie.billing.metering.log.trust import Trust, format_trust
from intertie.cli.app import app
from intertie.sdk.metering.directory import LogDirectory
from regional.domain import metering_records

ORIGIN = "fed.example/region/r1/metering"
NOON = 1_796_036_400_000
TASK = "10-01a22f83-fcbe-702f-827d-7930a7cb6978"
POLICY = "ab" * 32
EXAMPLES = Path(__file__).resolve().parents[3] / "examples"


def _key(task: str, run: str = "1-1.1") -> metering_records.MeteredRunKey:
    fields = {"region": "r1", "project": "p", "payer": "p", "principal": "u", "node": "n"}
    return metering_records.MeteredRunKey(
        task=task, run=run, rank=0, grant_sha256="cd" * 32, **fields
    )


def placement(task: str = TASK, run: str = "1-1.1") -> metering_records.Body:
    return metering_records.placement(
        _key(task, run),
        start_ms=NOON,
        jurisdiction="DE/DE-HE/fra1",
        policy_sha256=POLICY,
        verdict="allowed: within EU",
    )


def usage(task: str = TASK, run: str = "1-1.1", start_ms: int = NOON) -> metering_records.Body:
    span = metering_records.Span(start_ms, start_ms + 60_000, 60_000)
    meter = "cpu.held_core_ms"
    return metering_records.usage(_key(task, run), span, meter=meter, interval=1, quantity=60_000)


def write(path: Path, *bodies: metering_records.Body, tampered: bool = False) -> Path:
    """Write these records as a pulled, cosigned log and return the path of the trust file."""
    leaves = [
        canonical.encode(dict(body) | {"seq": i, "recorded_ms": NOON + 200_000, "salt": "0" * 32})
        for i, body in enumerate(bodies)
    ]
    log = Signer.from_seed(ORIGIN, b"\x01" * 32)
    witness = Signer.from_seed("fed/w", b"\x02" * 32, 4)
    tree = CompactRange().absorb(leaves)
    head = sign(LogCheckpoint(ORIGIN, tree.size, tree.root()), log)
    signed = cosign(head, witness, NOON // 1000 + 120)
    if tampered:
        leaves[0] = leaves[0].replace(b"DE-HE", b"DE-BY")
    directory = LogDirectory(path, ORIGIN)
    directory.begin(Cursor.start(ORIGIN))
    directory.write(leaves)
    directory.commit(Cursor(ORIGIN, tree, signed))
    trust = path / "trust.policy"
    trust.write_text(format_trust(Trust((log.key,), {"w": witness.key}, {}, "w")))
    return trust


def run_residency(path: Path, trust: Path, *options: str) -> tuple[int, str]:
    command = ["task", "residency", TASK, "--logs", str(path), "--trust", str(trust), *options]
    completed = CliRunner().invoke(app, command)
    return completed.exit_code, completed.output


def test_residency_reports_jurisdiction_policy_and_verdict(tmp_path: Path) -> None:
    trust = write(tmp_path, placement(), usage(), placement("11-" + TASK[3:]))
    code, text = run_residency(tmp_path, trust, "-o", "json")
    assert code == 0, text
    listed: Any = json.loads(text[: text.rindex("}") + 1])
    (matches,) = listed["placements"]
    record = matches["record"]
    assert (record["jurisdiction"], record["policy_sha256"]) == ("DE/DE-HE/fra1", POLICY)
    assert record["verdict"] == "allowed: within EU"


def test_residency_fails_for_billed_run_without_placement(tmp_path: Path) -> None:
    trust = write(tmp_path, placement(), usage(), usage(run="1-2.1", start_ms=NOON + 60_000))
    code, text = run_residency(tmp_path, trust)
    assert code == 1
    assert "run 1-2.1 was billed but has no placement record" in text


def test_residency_ignores_tampered_log(tmp_path: Path) -> None:
    trust = write(tmp_path, placement(), usage(), tampered=True)
    code, text = run_residency(tmp_path, trust)
    assert code == 1
    assert "this log is ignored" in text
    assert "DE-BY" not in text


@pytest.mark.parametrize(("expect", "code"), [("refused", 0), ("allowed", 1)])
def test_policy_test_exit_code_reflects_case_result(tmp_path: Path, expect: str, code: int) -> None:
    cases = tmp_path / "cases.yaml"
    cases.write_text(f"cases: [{{within: [EU], place: US, expect: {expect}}}]")
    policy = str(EXAMPLES / "policy.yaml")
    completed = CliRunner().invoke(app, ["admin", "policy", "test", str(cases), "--policy", policy])
    assert completed.exit_code == code, completed.output


def test_policy_test_rejects_unknown_zone(tmp_path: Path) -> None:
    cases = tmp_path / "cases.yaml"
    cases.write_text("cases: [{within: [EUU], place: DE, expect: refused}]")
    policy = str(EXAMPLES / "policy.yaml")
    completed = CliRunner().invoke(app, ["admin", "policy", "test", str(cases), "--policy", policy])
    assert completed.exit_code != 0
    assert "the nearest is EU" in completed.output
