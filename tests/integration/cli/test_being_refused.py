"""What a person reads when nothing answers, or when they may not: short, soon, with a way on."""

from intertie.clock import SystemClock
from intertie.sdk.contexts import Context, Contexts
from tests.support.cli_harness import Place


def seconds() -> float:
    return SystemClock().now().boot_ns / 1e9


def test_a_federation_that_is_down_is_told_in_seconds_and_a_few_words(place: Place) -> None:
    dead = Context(
        name="dead", endpoint="127.0.0.1:1", identity=str(place.identity("project/demo/ann"))
    )
    config = place.path / "dead.toml"
    Contexts(config, "dead", {"dead": dead}).save()
    began = seconds()
    result = place.cli("task", "list", config=config)
    assert seconds() - began < 5
    assert result.exit_code == 5, result.output
    assert result.stderr.splitlines() == [
        "notice: Nothing answers at 127.0.0.1:1: connection refused; trying again.",
        "error: Nothing answers at 127.0.0.1:1: connection refused.",
        "remedy: Check the address and that the server runs; a context names both"
        " (intertie context list).",
    ]
    began = seconds()
    place.cli("--patience", "0s", "task", "list", config=config)
    assert seconds() - began < 2


def test_patience_that_is_no_duration_is_refused_by_name(place: Place) -> None:
    result = place.cli("--patience", "soon", "task", "list")
    assert result.exit_code == 2
    assert "--patience" in result.stderr


def test_who_is_denied_is_told_which_context_that_was_and_how_to_use_another(place: Place) -> None:
    result = place.cli("region", "cordon", "eu", "--reason", "x")
    assert result.exit_code == 6
    assert "You use the context 'test'" in result.stderr
    assert "intertie --context NAME" in result.stderr
    assert "(intertie context list)" in result.stderr
