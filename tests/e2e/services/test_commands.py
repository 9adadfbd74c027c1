"""A restricted service on four regions, through every command, and a policy change."""

import re
from pathlib import Path

import pytest

from tests.e2e.services.test_service import SERVICE, call
from tests.support.cluster import RealCluster
from tests.support.examples import EXAMPLES
from tests.support.waiting import eventually_sync

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


def test_a_restricted_service_through_its_life(campus: RealCluster, tmp_path: Path) -> None:
    def cli(*arguments: str | Path, code: int = 0) -> str:
        result = campus.cli(*arguments, timeout_s=300)
        assert result.returncode == code, result.stderr
        print(f"$ {arguments}\n{result.stderr}{result.stdout}")
        return result.stdout + result.stderr

    file, page = tmp_path / "service.yaml", tmp_path / "site" / "index.html"
    file.write_text(SERVICE + "residency: {within: [contracted]}\nplacement: {prefer: [cn-guian]}")
    page.parent.mkdir()
    page.write_text("one")
    assert "intertie service deploy" in cli("submit", file, code=2)
    deployed = cli("service", "deploy", file, "--set", "service.scale_down_after=2s")
    assert "eu-frankfurt" not in deployed
    (key,) = re.findall(r"export INTERTIE_API_KEY=(\S+)", deployed)
    curl = dict(re.findall(r"To call it in (\S+):\n\s+(curl .*)", deployed))
    eventually_sync(lambda: {call(each, key) for each in curl.values()} == {"one 200"})
    # http.server prints a traceback whenever a client resets its connection.
    assert '"GET / HTTP' in cli("service", "logs", "hello", "--tail", "200")

    page.write_text("two")
    cli("service", "deploy", file)
    deaf = ("--set", "service.port=1234", "--set", "service.readiness.timeout=3s")
    assert "not ready after 3s" in cli("service", "deploy", file, *deaf, code=10)
    assert "not ready after 3s" in cli("service", "show", "hello")
    assert call(curl["suzhou-edge"], key) == "two 200"
    assert "revision 1" in cli("service", "rollback", "hello")
    eventually_sync(lambda: call(curl["suzhou-edge"], key) == "one 200", what="the rollback")

    key = cli("service", "key", "create", "hello", "second").strip()
    assert "second" in cli("service", "key", "list", "hello")
    cli("service", "scale", "hello", "--min", "0")
    eventually_sync(
        lambda: "WAITING" not in cli("service", "show", "hello"), 120, what="no replica"
    )
    assert " 0/0 " in cli("service", "list")
    assert call(curl["cn-guian"], key) == "one 200"

    cli("service", "scale", "hello", "1")
    policy = tmp_path / "policy.yaml"
    policy.write_text((EXAMPLES / "policy.yaml").read_text().replace("CN-JS, CN/CN-GZ", "CN-JS"))
    cli(
        "--context", "dev-admin", "admin", "policy", "set", policy, "--reason", "the contract ended"
    )
    eventually_sync(
        lambda: "it in cn-guian" not in cli("service", "show", "hello"), 120, what="a move"
    )
    assert not call(curl["cn-guian"], key).endswith("200")
    eventually_sync(lambda: call(curl["suzhou-edge"], key) == "one 200", what="a new replica")
    cli("service", "delete", "hello")
    cli("service", "show", "hello", code=3)
