"""Logs and invoices that earlier versions wrote still verify."""

import json
from pathlib import Path

from typer.testing import CliRunner

from intertie.cli.app import app

LOGS = Path(__file__).parents[2] / "data" / "metering" / "version-0.3"


def test_log_and_grant_of_version_0_3_verify() -> None:
    keys = [f"--trust={LOGS}/trust.policy", f"--grant-keys={LOGS}/grant.keys"]
    result = CliRunner().invoke(app, ["bill", "verify", str(LOGS), *keys, "-o", "json"])

    assert result.exit_code == 0, result.output
    (log,) = json.loads(result.stdout)["logs"]
    assert (log["records"], log["findings"]) == (7, [])


def test_invoice_and_logs_of_version_0_4_verify() -> None:
    logs = LOGS.with_name("version-0.4")
    arguments = ["bill", "verify", f"{logs}/INV-000001.json", f"--logs={logs}", "-o", "json"]
    result = CliRunner().invoke(app, arguments)

    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["ok"]
