"""A log that version 0.3 wrote still verifies. It was saved with `bill metering pull`."""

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
