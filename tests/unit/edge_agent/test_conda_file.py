"""Planning a conda environment. tests/differential/test_conda.py builds some."""

import json

import pytest

from edge_agent.software.build_plan import BuildInputs, plan_build
from edge_agent.software.conda import parse_activation
from intertie.errors import CallerError
from intertie.model.spec import PythonSpec


def plan(text: str) -> BuildInputs:
    files = {"envs/a.yml": text, "envs/more.txt": "rich", "train.py": ""}
    return plan_build(PythonSpec(file="envs/a.yml", version="3.12"), files, files.__getitem__, {})


def test_the_file_is_divided_between_micromamba_and_uv() -> None:
    inputs = plan("name: a\nchannel: [x]\ndependencies: [sel(unix): jq, pip: [-r more.txt]]")
    assert json.loads(inputs.written["conda.yml"]) == {
        "channels": ["conda-forge"],
        "dependencies": ["jq", "python=3.12", "pip"],
    }
    assert inputs.written["requirements.txt"] == "rich"
    assert inputs.key_files == {"envs/a.yml", "envs/more.txt"}
    assert inputs.plan.warnings == ("envs/a.yml: `channel` has no effect",)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "dependencies"),
        ("[", "not a conda environment"),
        ("- numpy", "not a conda environment"),
        ("dependencies: [npm: [a]]", "`npm:`"),
        ("dependencies: [pip: [-r gone.txt]]", "envs/gone.txt was not uploaded"),
        ("dependencies: [jq]\nvariables: {PATH: /bin}", "cannot set 'PATH'"),
    ],
)
def test_a_bad_file_is_refused(text: str, problem: str) -> None:
    with pytest.raises(CallerError, match=problem):
        plan(text)


def test_activation_keeps_only_its_own_changes() -> None:
    before = "PATH=/bin\0https_proxy=secret\0RATE=1"
    after = f"{before}\0PATH=/env/bin:/bin\0NEW=a\nb\0INTERTIE_RUN=9"
    packages = "ipython-9.1.0-0.json python-3.12.1-0.json cuda-cudart-13.0.1-0.json"
    output = "\0\0".join((before, after, after, packages))
    found = parse_activation(output.encode(), {"RATE": "1"})
    assert found.variables == {"RATE": "1", "NEW": "a\nb"}
    assert (found.path, found.python_version) == (("/env/bin",), (3, 12))
    assert found.packages == ("cuda-cudart-13.0.1-0",)
