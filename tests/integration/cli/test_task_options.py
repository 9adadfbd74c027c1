"""`plan` takes the options of `submit`, and both read `.env` files."""

from pathlib import Path

import pytest

from tests.support.cli_harness import CliHarness


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    directory = tmp_path / "project"
    directory.mkdir()
    monkeypatch.chdir(directory)
    return directory


@pytest.mark.usefixtures("project")
def test_plan_takes_a_command_and_its_resources(harness: CliHarness) -> None:
    Path("task.yaml").write_text("run: {command: [echo, hi]}\nresources: {accelerators: 1}")
    inline = harness.cli("plan", "--gpus", "1", "--", "echo", "hi")
    from_file = harness.cli("plan", "task.yaml")
    assert "eu" in inline.stdout
    assert (inline.exit_code, inline.stdout) == (from_file.exit_code, from_file.stdout)
    assert inline.stdout != harness.cli("plan", "--", "echo", "hi").stdout


def test_credentials_of_an_env_file_become_secrets(harness: CliHarness, project: Path) -> None:
    (project / ".env").write_text("RATE=0.1\nMODE=file\nexport HF_TOKEN='hunter2hunter2'\n")
    (project / ".env.local").write_text("RATE=0.2\n")
    options = ("--env-file=.env", "--env-file=.env.local", "--env=MODE=option")
    result = harness.cli("submit", *options, "-o", "json", "--", "true")
    assert result.exit_code == 0, result.output
    assert "secrets from --env-file: HF_TOKEN" in result.stderr
    assert "hunter2" not in result.output
    (task,) = harness.ok("task", "list", "-o", "name").split()
    run = harness.json("task", "show", task)["spec"]["run"]
    assert (run["env"], run["secrets"]) == ({"RATE": "0.2", "MODE": "option"}, ["HF_TOKEN"])


def test_an_env_file_with_credentials_is_not_uploaded(harness: CliHarness, project: Path) -> None:
    (project / "prod.env").write_text("STRIPE_KEY=hunter2hunter2\n")
    command = ("submit", "--env-file=prod.env", "--validate-only", "--", "true")
    assert "would be uploaded" in " ".join(harness.cli(*command).stderr.split())
    (project / ".intertieignore").write_text("prod.env\n")
    harness.ok(*command)
