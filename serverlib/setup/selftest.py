"""Run the agent's self-test in a process of its own, to learn what works on this machine."""

import json
import subprocess
import sys
from collections.abc import Mapping
from functools import cache
from typing import Any

from intertie.errors import IntertieError, Reason, error


def run_selftest(*options: str) -> dict[str, Any]:
    """Return the report of `python -m edge_agent.selftest`. Blocks for about a second.

    Raises:
        IntertieError: CONFIG_INVALID if the test itself failed, as with an invalid configuration.
    """
    command = [sys.executable, "-P", "-m", "edge_agent.selftest", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        last_line = done.stderr.strip().rpartition("\n")[2]
        raise error(Reason.CONFIG_INVALID, f"The self-test failed: {last_line}")
    report: dict[str, Any] = json.loads(done.stdout)
    return report


@cache
def host_problems() -> Mapping[str, str]:
    """Return why `sandbox`, `network`, `images`, `limits` or `installation` do not work here.

    An empty text means that the part works for an agent of this user, started from this process.
    """
    try:
        report = run_selftest()
    except IntertieError as exc:
        problems = dict.fromkeys(("sandbox", "network", "images"), exc.message)
        return problems | {"limits": "", "installation": ""}
    return {**report["parts"], "installation": report["installation"]}


@cache
def veth_problem() -> str:
    """Return why tasks cannot use veth here, or "". The test briefly changes the firewall."""
    report = run_selftest("--veth")
    return str(report["parts"]["sandbox"] or report["parts"]["network"] or report["veth"])
