"""Run the first steps of programs, operators and billing systems as the pages show them."""

import re
from collections.abc import Iterator

import pytest

from devcluster.ports import free_ports
from tests.support.tutorial import ROOT, Shell, open_shell

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]


@pytest.fixture
def shell() -> Iterator[Shell]:
    with open_shell() as shell:
        yield shell


def free_region_ports() -> dict[str, str]:
    """Return replacements for the ports of a region that a page starts."""
    # The beacon and the gateway take the next two ports.
    return dict(zip((":7171", ":7172"), (f":{port}" for port in free_ports(4)), strict=False))


def test_the_readme(shell: Shell) -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    steps = readme.partition("\n## Use it\n")[2].partition("\n## ")[0]
    output = shell.follow_text(steps, free_region_ports())
    assert {"SUCCEEDED", "hello"} <= set(output.splitlines())
    [total] = re.findall(r"OK: INV-000001 matches the logs; its total is (\S+) EUR", output)
    assert float(total) >= 0.01  # Eight GPUs for five seconds at 1.20 EUR an hour.


def test_the_operator_tutorial(shell: Shell) -> None:
    output = shell.follow("operate/operator-tutorial.md", free_region_ports())
    [earnings] = re.findall(r"^lab +EUR +\S+ +\S+ +(\S+)", output, re.MULTILINE)
    assert float(earnings) >= 0.95  # Two GPUs for five seconds at 0.10 EUR, less the fee of 5%.


def test_the_billing_tutorial(shell: Shell) -> None:
    output = shell.follow("billing/billing-tutorial.md")
    [total] = re.findall(r"its total is (\S+) EUR", output)
    assert float(total) >= 1.2  # Six GPUs for two seconds at 0.10 EUR.


def test_the_grpcurl_client(shell: Shell) -> None:
    assert "\n42\n" in shell.follow("tasks/other-languages.md")


def test_the_node_client(shell: Shell) -> None:
    """It installs the client's packages with npm."""
    assert "\n500\n" in shell.follow("tasks/node.md")


def test_the_go_client(shell: Shell) -> None:
    assert "\n42\n" in shell.follow("tasks/go.md")
