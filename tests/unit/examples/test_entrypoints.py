"""A command that repeats an entrypoint gets a warning, and none of our examples does that."""

import pytest

from intertie.model.entrypoints import entrypoint_warning
from intertie.model.spec import RunSpec, TaskSpec
from intertie.sdk.entrypoints import entrypoint_warnings
from tests.support.gpu_examples import ENTRYPOINTS, gpu_examples


@pytest.mark.parametrize(
    ("entrypoint", "command", "warns"),
    [
        ("vllm serve", "vllm serve model", True),
        ("vllm serve", "serve model", True),
        ("vllm serve", "python3 bench.py", True),
        ("python3 -m vllm.entrypoints.openai.api_server", "vllm serve model", True),
        ("/bin/ollama", "ollama serve", True),
        ("tini -- /app/llama-server", "./llama-server -m x", True),
        ("python3", "python train.py", True),
        ("/app/run.sh", "/app/run.sh --fast", True),
        ("vllm serve", "Qwen/Qwen2.5 --port 1", False),
        ("/bin/ollama", "serve", False),
        ("python3", "train.py", False),
        ("/opt/nvidia/nvidia_entrypoint.sh", "python train.py", False),
        ("bash /start.sh", "bash train.sh", False),
        ("conda run -n base", "python train.py", False),
        ("tini -g --", "python train.py", False),
        ("", "python train.py", False),
    ],
)
def test_a_program_in_place_of_arguments(entrypoint: str, command: str, warns: bool) -> None:
    assert bool(entrypoint_warning(entrypoint.split(), command.split())) == warns


@pytest.mark.parametrize(("entrypoint", "count"), [((), 1), (("",), 0)])
def test_the_client_knows_popular_images(entrypoint: tuple[str, ...], count: int) -> None:
    run = RunSpec(image="vllm/vllm-openai:v1", entrypoint=entrypoint, command=("vllm", "serve"))
    assert len(entrypoint_warnings(TaskSpec(run=run))) == count


def test_the_examples_suit_the_entrypoints_of_their_images() -> None:
    runs = {name: file["run"] for name, file in gpu_examples().items()}
    assert {run["image"] for run in runs.values()} == ENTRYPOINTS.keys()
    for name, run in runs.items():
        entrypoint = run.get("entrypoint", ENTRYPOINTS[run["image"]])
        assert not entrypoint_warning(entrypoint, run["command"]), name
