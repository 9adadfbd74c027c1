"""The example `image-service`, with a real model. It needs PyPI and the Hugging Face Hub."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from intertie.billing.metering.records import parse_record
from intertie.sdk.metering.directory import list_logs
from tests.support.cluster import RealCluster
from tests.support.examples import EXAMPLES
from tests.support.waiting import eventually_sync

EXAMPLE = EXAMPLES / "image-service"
WHEELS = EXAMPLES.with_name(".tools") / "wheels"
CAMPUS = {"suzhou-edge", "suzhou-core"}
LONG_S = 1_500

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(2 * LONG_S),
    pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel"),
]


def test_requests_spill_to_the_core_and_both_sites_are_billed(
    campus: RealCluster, tmp_path: Path
) -> None:
    # On a busy machine, measured round trips and queues are much longer than on a campus.
    slack = ("--set", "service.max_rtt=2s", "--set", "service.queue_timeout=50s")
    deploy = ("service", "deploy", EXAMPLE / "service.yaml", *slack, "-o", "json")
    deployed = campus.cli(*deploy, timeout_s=LONG_S)
    assert deployed.returncode == 0, deployed.stderr
    service = json.loads(deployed.stdout)
    assert {site["region"] for site in service["regions"]} == CAMPUS

    packages = str(tmp_path / "site-packages")
    install = [uv.find_uv_bin(), "pip", "install", "-q", "--python", sys.executable]
    subprocess.run([*install, "--target", packages, "matplotlib"], check=True)
    settings = {"INTERTIE_CONFIG": str(campus.layout.context_file), "PYTHONPATH": packages}
    load = subprocess.run(
        [sys.executable, EXAMPLE / "load.py", "--rate=0.5", f"--plot={tmp_path / 'load.png'}"],
        env=os.environ | settings | {"INTERTIE_API_KEY": service["key"]},
        capture_output=True,
        text=True,
        check=False,
    )
    assert load.returncode == 0, load.stdout + load.stderr
    summary = json.loads(load.stdout)
    assert (set(summary["served_by"]), set(summary["labels"])) == (CAMPUS, {"palace"})
    assert (tmp_path / "load.png").read_bytes().startswith(b"\x89PNG")
    assert campus.cli("service", "delete", "classify").returncode == 0

    def billed_regions() -> set[str]:
        bill = campus.cli("bill", "statement", "--service", "classify", "-o", "json")
        return {line["region"] for line in json.loads(bill.stdout)["statement"]["lines"]}

    eventually_sync(lambda: billed_regions() == CAMPUS, 120, 2, what="both regions on the bill")
    pulled = tmp_path / "pulled"
    assert (
        campus.cli("--context", "dev-billing", "bill", "metering", "pull", pulled).returncode == 0
    )
    verified = campus.cli("bill", "verify", "--trust", pulled / "trust.policy", pulled)
    assert verified.returncode == 0, verified.stdout
    leaves = [leaf for log in list_logs(pulled) for leaf in log.leaves()]
    records = [parse_record(leaf) for leaf in leaves if isinstance(leaf, bytes)]
    prefix = service["revisions"][0]["task"][:-6]
    assert {r["region"] for r in records if str(r.get("task")).startswith(prefix)} == CAMPUS
