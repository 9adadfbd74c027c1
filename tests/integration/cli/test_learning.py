"""Policy files of a learned queue order, through the CLI."""

import msgspec

from tests.support.cli_harness import CliHarness
from tests.support.learning import policy_with

ADMIN = "admin/root"


def test_policy_file_is_checked_and_the_router_refuses_it(harness: CliHarness) -> None:
    file, body = harness.path / "policy.json", msgspec.json.encode(policy_with())
    command: tuple[str, ...] = ("pool", "scheduler", "set", "learning.mode=shadow")
    command += ("--learned", str(file))
    file.write_bytes(body[:-1])
    assert "is not a valid policy" in harness.cli(*command, identity=ADMIN).stderr
    command = ("admin", "router", "set", "learning.mode=shadow")
    assert "intertie pool scheduler set" in harness.cli(*command, identity=ADMIN).stderr


def test_the_router_says_where_to_set_the_queue_order(harness: CliHarness) -> None:
    result = harness.cli("admin", "router", "set", "queue.order=arrival", identity=ADMIN)
    assert "configuration file" in result.stderr
