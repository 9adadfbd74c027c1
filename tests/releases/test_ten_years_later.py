"""The states on the real clock, by which they are more than ten years old."""

import subprocess
from pathlib import Path

import pytest

from tests.releases import opening
from tests.releases.archive import SAVED, has_partner, unpack
from tests.releases.install import COMMITS, real_time_s
from tests.releases.workload import submit, wait_for
from tests.support.forked_cli import cli_command
from tests.support.sites.network import Bed
from tests.support.sites.runbook import code_blocks

TEN_YEARS_S = 3653 * 86_400


@pytest.mark.parametrize("version", COMMITS)
def test_a_saved_invoice_and_feed_verify_without_a_server(version: str, tmp_path: Path) -> None:
    record = unpack(version, tmp_path)
    assert real_time_s() - record.ended_s > TEN_YEARS_S

    def verify(*arguments: str) -> str:
        command = [*cli_command(), "bill", "verify", *arguments]
        return subprocess.check_output(command, cwd=tmp_path / "head/saved", text=True)

    assert "matches the logs" in verify("invoice.json", "--logs", "logs")
    if has_partner(version):
        assert "OK" in verify("feed.jsonl")


@pytest.mark.heavy
@pytest.mark.usefixtures("has_test_bed")
@pytest.mark.parametrize("version", COMMITS)
def test_the_documented_commands_recover_a_lab_whose_root_has_expired(
    version: str, bed: Bed
) -> None:
    state = opening.boot(bed, version, has_real_date=True)
    head = state.head
    state.copy_lab(head)
    (commands,) = code_blocks("operate/run-a-lab.md", "After the root CA has expired")
    head.run(commands)
    head.run(head.json("intertie server init")["worker"])
    head.run(f"""
        number=$(jq -r .invoice.number {SAVED}/invoice.json)
        intertie bill invoice $number -o json > invoice.json
        intertie bill metering pull logs
        intertie bill verify invoice.json --logs logs""")
    submit(head, "later", "true")
    wait_for(head, later="SUCCEEDED")
