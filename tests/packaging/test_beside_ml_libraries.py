"""Adding the client to a current ML environment lowers none of its packages.

Only the resolver runs, so the test needs neither those Pythons nor the large wheels.
"""

import subprocess
import tomllib

import pytest
import uv
from packaging.version import Version

from tools.environment import ROOT

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

CLIENT = tomllib.loads((ROOT / "client/pyproject.toml").read_text(encoding="utf-8"))["project"]
PYTHONS = [each.rpartition(" ")[2] for each in CLIENT["classifiers"] if "Python :: 3." in each]
ENVIRONMENTS = (
    "torch transformers datasets accelerate lightning wandb",
    "vllm",
    "ray[default,serve,tune]",
    "tensorflow",
    "jax flax orbax-checkpoint",
    "mlflow",
)


def resolve(python: str, requirements: list[str]) -> subprocess.CompletedProcess[str]:
    command = [uv.find_uv_bin(), "pip", "compile", "-", "--no-config", "--system-certs"]
    command += [f"--python-version={python}", "--python-platform=x86_64-manylinux_2_35"]
    command += ["--only-binary=:all:", "--no-header", "--no-annotate"]
    text = "\n".join(requirements)
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def versions(done: subprocess.CompletedProcess[str]) -> dict[str, Version]:
    assert done.returncode == 0, done.stderr
    pins = (line.partition("==") for line in done.stdout.splitlines())
    return {name: Version(version) for name, _, version in pins}


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("libraries", ENVIRONMENTS, ids=lambda each: each.split()[0])
def test_the_client_lowers_nothing(python: str, libraries: str) -> None:
    alone = resolve(python, libraries.split())
    if "no wheels with a matching Python" in " ".join(alone.stderr.split()):
        pytest.skip(f"{libraries} has no wheels for Python {python}")
    before = versions(alone)
    extras = [each for extra in CLIENT["optional-dependencies"].values() for each in extra]

    after = versions(resolve(python, [*libraries.split(), *CLIENT["dependencies"], *extras]))

    assert {name: after[name] for name in before if after[name] < before[name]} == {}
