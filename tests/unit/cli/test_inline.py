"""A task on the command line, the short form of accelerators, and mistakes with secrets."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.errors import CallerError
from intertie.formats.specfile import parse_spec
from intertie.model.spec import Accelerators


def accelerators(text: str, **changes: str) -> Accelerators:
    data = f"run: {{command: [a]}}\nresources:\n  accelerators: {text}".encode()
    paths = {f"resources.accelerators.{name}": value for name, value in changes.items()}
    return parse_spec(data, changes=paths).resources.accelerators


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("H100:8", Accelerators(count=8, model=("H100",))),
        ("H100", Accelerators(count=1, model=("H100",))),
        ("2", Accelerators(count=2)),
        ("H100, A100:4", Accelerators(count=4, model=("H100", "A100"))),
        ("L4:0.5", Accelerators(fraction=500, model=("L4",))),
    ],
)
def test_short_form_of_accelerators(text: str, expected: Accelerators) -> None:
    assert accelerators(text) == expected


def test_set_changes_one_field_of_the_short_form() -> None:
    assert accelerators("H100:8", count="2") == Accelerators(count=2, model=("H100",))


@pytest.mark.parametrize("text", ["H100:many", '"H100:"', "H100:-1", "H100:1.5", "H100:0", "true"])
def test_bad_short_form_names_the_field(text: str) -> None:
    with pytest.raises(CallerError, match=r"resources\.accelerators"):
        accelerators(text)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("submit -- true", "it is your home directory"),
        ("submit --gpus H100:1", "a command after --"),
        ("submit --secret NOT_EXPORTED --workdir . -- true", "not set in your environment"),
        ("submit --secret TOKEN=hunter2 --workdir . -- true", "takes only a name"),
        ("secret set TOKEN hunter2", "must not be on the command line"),
        ("secret set TOKEN=hunter2", "must not be on the command line"),
        ("task exec train", "Give the command after --"),
        ("task exec train nvidia-smi", "write -- before it"),
        ("submit python train.py", "write -- before it"),
    ],
)
def test_mistake_is_explained_without_echoing_a_value(
    arguments: str, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(app, arguments.split(), env={"HOME": str(tmp_path)})
    assert result.exit_code != 0
    assert expected in " ".join(result.output.split())
    assert "hunter2" not in result.output
