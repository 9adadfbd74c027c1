"""The first mistakes of a new user get their fix in a line or two."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.formats.specfile import parse_spec
from intertie.model.validate import validate, with_defaults


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("INTERTIE_CONFIG", str(tmp_path / "missing.toml"))
    (tmp_path / ".dev").mkdir()
    for name in ("x.py", "requirements.txt", ".dev/context.toml"):
        (tmp_path / name).touch()


def answer(line: str, task_file: str = "") -> str:
    return CliRunner().invoke(app, line.split(), input=task_file).stderr


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("logs train", "`intertie task logs`"),
        ("cancel train", "`intertie task cancel`"),
        ("run x.py", "`intertie submit`"),
        ("task lgos", "`intertie task logs`"),
        ("service key rm", "`intertie service key revoke`"),
        ("workspace ssh", "`intertie workspace open`"),
        ("task list", "export INTERTIE_CONFIG="),
        ("submit x.py", "intertie submit -- python x.py"),
        ("submit -- python x.py", "--requirements requirements.txt"),
        ("submit --workdir= --gpus 4090 -- true", "'RTX 4090:1'"),
        ("submit .", "--workdir ."),
        ("submit -- A=1 true", "--env"),
        ("submit -- train --follow", "before --"),
    ],
)
def test_command_line(line: str, fix: str) -> None:
    assert fix in "".join(answer(line).splitlines()[:2])


@pytest.mark.parametrize(
    ("text", "fix"),
    [
        ("{run: {command: [a]}, resources: {gpus: 1}}", "accelerators: 1"),
        ("{run: {command: [a]}, image: b}", "below `run:`"),
        ("{run: {command: [a]}, zzz: b}", "task-file.md"),
        ("{run: python x.py, setup: a, envs: {}, num_nodes: 2}", "from-skypilot.md"),
        ("{apiVersion: batch/v1, kind: Job}", "from-kubernetes.md"),
        ("run: {command: [a], env: [A=1, KEY]}", "{NAME: value}"),
        ("run: {command: [python, x.py]}", "`workdir: .`"),
        ("run:\n\tcommand: [a]", "indent with spaces"),
        ("{run: {command: [a]}, data: x.csv}", "file:PATH"),
        ("run: {command: [echo a]}", "shell: true"),
        ("run: {command: [a, '&&', b]}", "shell: true"),
    ],
)
def test_task_file(text: str, fix: str) -> None:
    line = answer("submit -", text).splitlines()[0]
    assert fix in line
    assert len(line) < 200


def test_an_unknown_option_gets_its_replacement() -> None:
    assert "--set run.timeout" in answer("submit --time 1h -- true")
    assert "write -- before it" in answer("submit python x.py --lr 1")
    assert "before the command" in answer("task list --context lab")


def test_version_is_also_an_option() -> None:
    assert CliRunner().invoke(app, ["--version"]).stdout.startswith("intertie ")


def test_a_correct_submission_gets_no_warning() -> None:
    assert (
        "missing.toml"
        in answer("submit --requirements requirements.txt -- python x.py").splitlines()[0]
    )


@pytest.mark.parametrize("write_time", ["30s", "10m"])
def test_write_time_needs_no_interval(write_time: str) -> None:
    text = f"run: {{command: [a]}}\ncheckpoint: {{write_time: {write_time}}}"
    validate(with_defaults(parse_spec(text.encode())))
