"""`bill verify` reports a distinct reason code for each kind of invalid record."""

import json
from base64 import b64encode
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from intertie.billing.metering import canonical
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import Grant, sign_grants
from intertie.billing.metering.log.checkpoint import LogCheckpoint, cosign, sign
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Signer
from intertie.billing.metering.log.trust import Trust, format_trust
from intertie.billing.metering.observation import RunObservation
from intertie.cli.app import app
from intertie.model.units import HOUR_MS
from intertie.sdk.metering.directory import LogDirectory
from regional.domain import metering_records

ORIGIN = "fed.example/region/r1/metering"
NOON = 1_796_036_400_000
GRANTS = StatementSigner.from_seed(b"\x03" * 32)


@dataclass
class Log:
    """The log of a dishonest region: arbitrary records with valid signatures."""

    leaves: list[bytes] = field(default_factory=list)
    log: Signer = field(default_factory=lambda: Signer.from_seed(ORIGIN, b"\x01" * 32))
    witness: Signer = field(default_factory=lambda: Signer.from_seed("fed/w", b"\x02" * 32, 4))
    grant: Grant = field(
        default_factory=lambda: Grant(
            task="t-1",
            epoch="1-1",
            region="r1",
            project="p",
            payer="p",
            assigned_ms=NOON,
            resources={"cpu.held_core_ms": 200_000},
            price_version="v",
            policy_sha256="ab" * 32,
            spec_sha256="ee" * 32,
            not_after_ms=NOON,
        )
    )

    def body(
        self, interval: int = 1, quantity: int = 60_000, **changes: Any
    ) -> metering_records.Body:
        start = changes.pop("start", NOON + interval * 60_000)
        boot = changes.pop("boot", 60_000)
        fields: dict[str, Any] = {"grant_sha256": self.grant.sha256, "task": "t-1", "payer": "p"}
        key = metering_records.MeteredRunKey(
            region="r1",
            project="p",
            principal="u",
            run="1-1.0",
            rank=0,
            node="n",
            **(fields | changes),
        )
        span = metering_records.Span(start, start + 60_000, boot)
        meter = "cpu.held_core_ms"
        return metering_records.usage(key, span, meter=meter, interval=interval, quantity=quantity)

    def add(self, body: metering_records.Body, **changes: Any) -> None:
        fields = {"seq": len(self.leaves), "recorded_ms": NOON + HOUR_MS, "salt": "0" * 32}
        self.leaves.append(canonical.encode(dict(body) | fields | changes))

    def write(self, path: Path) -> Path:
        """Write the log as a pulled directory and return the path of the trust file."""
        tree = CompactRange().absorb(self.leaves)
        head = sign(LogCheckpoint(ORIGIN, tree.size, tree.root()), self.log)
        signed = cosign(head, self.witness, NOON // 1000)
        directory = LogDirectory(path, ORIGIN)
        directory.begin(Cursor.start(ORIGIN))
        directory.write(self.leaves)
        directory.commit(Cursor(ORIGIN, tree, signed))
        policy = path / "trust.policy"
        trust = Trust((self.log.key,), {"w": self.witness.key}, {}, "w")
        policy.write_text(format_trust(trust))
        (path / "grant.keys").write_text(f"grant-key {GRANTS.key.public.hex()}\n")
        (path / "grants").mkdir()
        (matches,) = sign_grants([self.grant.encode()], GRANTS)
        observed = RunObservation(
            grant=self.grant, until_ms=2 * NOON, ended=True, billable_ms=1_000
        )
        state = {
            "observation": b64encode(observed.sign(GRANTS)).decode(),
            "grant": b64encode(matches.grant).decode(),
            "index": matches.index,
            "proof": [b64encode(part).decode() for part in matches.proof],
            "envelope": b64encode(matches.envelope).decode(),
        }
        (path / "grants" / f"{self.grant.sha256}.json").write_text(json.dumps(state))
        return policy


def verify(path: Path, policy: Path, *options: str) -> Result:
    arguments = ["bill", "verify", "--trust", str(policy), str(path), *options]
    return CliRunner().invoke(app, arguments)


def _adjustment(log: Log) -> None:
    log.add(log.body())
    log.add(
        metering_records.adjustment(log.leaves[0], n=1, quantity=-1, reason="r"),
        adjusts=_elsewhere(),
    )


def _elsewhere() -> dict[str, Any]:
    return {"seq": 0, "leaf_hash": "00" * 32}


def _each(*bodies: Callable[[Log], metering_records.Body]) -> Callable[[Log], None]:
    def append(log: Log) -> None:
        for body in bodies:
            log.add(body(log))

    return append


def _usage(interval: int = 1, **changes: Any) -> Callable[[Log], metering_records.Body]:
    return lambda log: log.body(interval, **changes)


INVALID_RECORDS: dict[str, Callable[[Log], None]] = {
    "non_canonical": lambda log: log.leaves.append(b'{"b":1, "a":2}'),
    "seq_gap": lambda log: log.add(log.body(), seq=5),
    "duplicate_rid": _each(_usage(), _usage()),
    "no_grant": _each(_usage(grant_sha256="cd" * 32)),
    "over_grant": _each(*(_usage(n) for n in range(1, 6))),
    "overlap": _each(_usage(1), _usage(2, start=NOON + 60_000)),
    "bad_adjustment": _adjustment,
    "clock_anomaly": _each(_usage(boot=1)),
    "late": lambda log: log.add(log.body(), recorded_ms=NOON + 30 * 24 * HOUR_MS),
}


@pytest.mark.parametrize("reason", sorted(INVALID_RECORDS))
def test_verify_reports_reason_code_for_invalid_record(reason: str, tmp_path: Path) -> None:
    log = Log()
    log.add(metering_records.heartbeat("r1", 1))
    if reason in ("bad_adjustment", "seq_gap"):
        log.leaves.clear()
    INVALID_RECORDS[reason](log)
    policy = log.write(tmp_path)
    result = verify(tmp_path, policy, "-o", "json")
    assert result.exit_code == 1, result.output
    matches = {finding["reason"] for finding in json.loads(result.stdout)["logs"][0]["findings"]}
    assert reason in matches
    assert verify(tmp_path, policy, "-o", "name").stdout.split() == sorted(matches)
    assert reason in verify(tmp_path, policy).stdout


def test_verify_accepts_valid_log_with_grants(tmp_path: Path) -> None:
    log = Log()
    for interval in (1, 2, 3):
        log.add(log.body(interval))
    policy = log.write(tmp_path)
    result = verify(tmp_path, policy)
    assert result.exit_code == 0, result.output
    assert "checked: 1 grants" in result.stdout
    (tmp_path / "grant.keys").unlink()
    assert "no_grant" in verify(tmp_path, policy).stdout


def test_verify_names_grant_file_with_bad_signature(tmp_path: Path) -> None:
    log = Log()
    log.add(log.body())
    policy = log.write(tmp_path)
    (tmp_path / "grant.keys").write_text(f"grant-key {'ab' * 32}\n")
    result = verify(tmp_path, policy)
    assert result.exit_code == 4
    assert f"{log.grant.sha256}.json" in result.stderr
    (tmp_path / "grant.keys").write_text("grant-key zz\n")
    assert verify(tmp_path, policy).exit_code == 2
