"""The command table: loading, help, lazy imports and usage errors."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from devcluster import configs
from intertie.cli.app import COMMANDS, app
from intertie.errors import CATALOGUE, Exit, Reason
from serverlib.setup.node_setup import find_private_path
from tools.docs import cli, errors, tasks

QUICK = """
import sys
sys.argv = ["intertie", *{argument!r}.split()]
from intertie.cli.app import run
assert run() == 0
loaded = {{name.split(".")[0] for name in sys.modules}}
heavy = {{"grpc", "google", "cryptography", "sqlalchemy", "rich", "serverlib", "servercli"}}
print(*sorted(loaded & heavy))
"""


def run(*arguments: str) -> Result:
    return CliRunner().invoke(app, list(arguments))


@pytest.mark.parametrize("name", sorted(COMMANDS))
def test_every_command_loads_and_has_help(name: str) -> None:
    result = run(name, "--help")
    assert result.exit_code == 0, result.output
    assert f"{name} [OPTIONS]" in result.output


@pytest.mark.parametrize("argument", ["version", "--help", "server --help"])
def test_version_and_help_load_nothing_heavy(argument: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", QUICK.format(argument=argument)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1] == ""


def test_help_groups_at_most_19_commands_by_who_uses_them() -> None:
    sections = re.findall(r"^(\w[^:\n]*):\n((?:  .*\n)+)", run("--help").output, re.MULTILINE)
    listed = {
        title: " ".join(re.findall(r"^  (\w+)", rows, re.MULTILINE))
        for title, rows in sections
        if title != "Options"
    }
    assert listed == {
        "Run tasks (engineers)": "submit plan task workspace service secret region ui status",
        "Get access (everyone)": "login join auth",
        "Track costs (project owners and finance)": "project bill",
        "Operate (pool operators and administrators)": "pool admin server",
        "On this machine": "dev version",
    }
    assert len(COMMANDS) <= 19


@pytest.mark.parametrize("line", ["node list", "regional serve", "region guard", "bill prices"])
def test_old_name_is_an_unknown_command(line: str) -> None:
    result = run(*line.split())
    assert result.exit_code == Exit.USAGE
    assert "No such command" in result.stderr


def test_unknown_command_or_option_exits_2() -> None:
    assert run("tsak").exit_code == Exit.USAGE
    assert run("task", "list", "--colour").exit_code == Exit.USAGE
    assert run("task", "list", "-o", "xml").exit_code == Exit.USAGE


def test_missing_configuration_exits_2_with_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("INTERTIE_CONFIG", str(tmp_path / "none.toml"))
    result = run("task", "list")
    assert result.exit_code == Exit.USAGE
    assert result.stderr.startswith(f"error: {tmp_path / 'none.toml'} does not exist.")
    assert "remedy: " in result.stderr
    assert "Traceback" not in result.output


def test_traceback_option_raises_the_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("INTERTIE_CONFIG", str(tmp_path / "none.toml"))
    result = run("--traceback", "task", "list")
    assert result.exception is not None
    assert result.exit_code == 1


def test_version_prints_text_and_json() -> None:
    assert run("version").output.startswith("intertie ")
    assert '"version"' in run("version", "-o", "json").output


def test_schemas_are_json_schemas() -> None:
    for kind in ("", "tariff", "policy"):
        assert "json-schema.org" in run("task", "schema", *kind.split()).output


def test_completion_works_without_loading_commands() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "intertie.cli"],
        env={"_INTERTIE_COMPLETE": "complete_bash", "COMP_WORDS": "intertie ta", "COMP_CWORD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Traceback" not in done.stderr


def test_errors_page_lists_every_reason_and_exit_code() -> None:
    text = errors.page()
    assert set(CATALOGUE) == set(Reason)
    for reason, entry in CATALOGUE.items():
        assert f"| `{reason}` | {entry.code} | {entry.exit} |" in text
    codes = {value for name, value in vars(Exit).items() if name.isupper()}
    assert codes == set(errors.EXITS)


def test_cli_and_tasks_pages_are_complete() -> None:
    pages = cli.pages()
    for name in COMMANDS:
        assert pages[f"{name}.md"].startswith(f"# intertie {name}\n")
        assert f"]({name}.md)" in pages["README.md"]
    assert "\n#### intertie pool node circuit-breaker ack\n" in pages["pool.md"]
    page = tasks.page()
    assert all(line.count("|") >= 5 for line in page.splitlines() if line.startswith("| `"))


def test_find_private_path_returns_private_parent(tmp_path: Path) -> None:
    program = tmp_path / "private" / "bin" / "python"
    program.parent.mkdir(parents=True)
    program.touch(mode=0o755)
    program.parents[1].chmod(0o700)
    assert find_private_path(program) == program.parents[1]


def test_dev_warns_when_tasks_run_as_current_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1_000)
    problems = {"sandbox": "crun is not installed", "limits": "CPU is not limited"}
    monkeypatch.setattr(configs, "host_problems", lambda: problems)
    assert "Limits are weak. CPU is not limited." in configs.isolation_warning()
    assert configs.first_uid(1) == 0
    assert "crun is not installed" in configs.isolation_warning()
    assert "only root" in configs.isolation_warning()
    assert "anything that you can" in configs.isolation_warning()


@pytest.mark.parametrize(
    "line",
    [
        "submit t.yaml --timeout 5",
        "submit t.yaml --validate-only --wait",
        "submit t.yaml -q -o json",
        "pool submit-native t.yaml --propagate-exit-code",
        "task list --all --limit 100",
        "admin token create --role node --project demo",
        "admin audit verify export --pool",
    ],
)
def test_option_without_effect_is_usage_error(line: str) -> None:
    result = run(*line.split())
    assert result.exit_code == 2
    assert "has no effect" in result.stderr


def test_serve_writes_no_unit_on_a_host_without_systemd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("servercli.systemd._unit_directory", lambda: tmp_path)
    config = tmp_path / "config.toml"
    config.write_text(f'state_dir = "{tmp_path}"\nidentity_dir = "{tmp_path}"\n')
    result = run("server", "federation", "serve", "--config", str(config), "--systemd")
    assert "to run the replica in the foreground" in f"{result.output}{result.exception}"
    assert list(tmp_path.iterdir()) == [config]
