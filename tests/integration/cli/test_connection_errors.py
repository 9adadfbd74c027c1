"""Errors for an unreachable server or a denied request are prompt, short and actionable."""

from intertie.base.clock import SystemClock
from intertie.sdk.contexts import Context, Contexts
from tests.support.cli_harness import CliHarness


def seconds() -> float:
    return SystemClock().now().boot_ns / 1e9


def test_unreachable_federation_is_reported_within_seconds(harness: CliHarness) -> None:
    dead = Context(
        name="dead", endpoint="127.0.0.1:1", identity=str(harness.identity("project/demo/ann"))
    )
    config = harness.path / "dead.toml"
    Contexts(config, "dead", {"dead": dead}).save()
    started = seconds()
    result = harness.cli("task", "list", config=config)
    assert seconds() - started < 5
    assert result.exit_code == 5, result.output
    assert result.stderr.splitlines() == [
        "notice: Cannot reach 127.0.0.1:1: connection refused; retrying.",
        "error: Cannot reach 127.0.0.1:1: connection refused.",
        (
            "remedy: Check the address and that the server is running. "
            "Behind NAT, its port must be forwarded."
        ),
    ]
    started = seconds()
    harness.cli("--retry-timeout", "0s", "task", "list", config=config)
    assert seconds() - started < 2


def test_invalid_retry_timeout_option_is_rejected(harness: CliHarness) -> None:
    result = harness.cli("--retry-timeout", "soon", "task", "list")
    assert result.exit_code == 2
    assert "--retry-timeout" in result.stderr


def test_permission_denied_names_current_context(harness: CliHarness) -> None:
    result = harness.cli("region", "cordon", "eu", "--reason", "x")
    assert result.exit_code == 6
    assert "The current context is 'test'" in result.stderr
    assert "intertie --context NAME" in result.stderr
    assert "(see intertie auth context list)" in result.stderr
