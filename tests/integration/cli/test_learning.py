"""Policy files of a learned queue order, through the CLI."""

import msgspec

from tests.support.cli_harness import CliHarness
from tests.support.learning import policy_with

ADMIN = "admin/root"


def test_policy_file_is_checked_and_the_router_refuses_it(harness: CliHarness) -> None:
    file, body = harness.path / "policy.json", msgspec.json.encode(policy_with())
    command = ("admin", "router", "set", "learning.mode=shadow", "--learned", str(file))
    file.write_bytes(body[:-1])
    assert "is not a valid policy" in harness.cli(*command, identity=ADMIN).stderr
    file.write_bytes(body)
    assert "intertie pool scheduler set" in harness.cli(*command, identity=ADMIN).stderr
