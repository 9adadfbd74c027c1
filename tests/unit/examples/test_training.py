"""The training example gives identical results after being killed or stopped and resumed."""

import json
import re
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.examples import CopyExample

np = pytest.importorskip("numpy", reason="the extra `examples` is not installed")

SHORT = ("train.py", "--epochs", "6", "--copies", "4", "--checkpoint-every", "0")


def weights(outputs: Path) -> dict[str, Any]:
    with np.load(outputs / "model.npz") as stored:
        return dict(stored)


def assert_same_weights(first: Path, second: Path) -> None:
    first_weights, second_weights = weights(first), weights(second)
    assert first_weights.keys() == second_weights.keys()
    assert all(np.array_equal(first_weights[name], second_weights[name]) for name in first_weights)


def read_until(process: subprocess.Popen[str], line: str) -> list[str]:
    """Read stdout up to and including `line`. The test timeout bounds the wait."""
    seen: list[str] = []
    assert process.stdout is not None
    for read in process.stdout:
        seen.append(read.strip())
        if seen[-1] == line:
            return seen
    raise AssertionError(seen)


@pytest.mark.heavy
def test_killed_training_resumes_to_identical_result(
    copy_example: CopyExample,
) -> None:
    whole = copy_example("digits-training", "whole")
    assert whole.run(*SHORT).returncode == 0

    broken = copy_example("digits-training", "broken")
    process = broken.start(*SHORT, "--pace", "3600")  # Avoids a kill during a checkpoint.
    read_until(process, "checkpoint at step 1")
    process.send_signal(signal.SIGKILL)
    process.communicate()
    assert process.returncode == -signal.SIGKILL
    assert not list(broken.outputs.iterdir())

    result = broken.run(*SHORT)
    assert result.returncode == 0, result.stderr
    resumed = re.match(r"resumed from step (\d+)$", result.stdout.splitlines()[0])
    assert resumed is not None
    assert int(resumed[1]) == 1
    assert_same_weights(whole.outputs, broken.outputs)
    assert (whole.outputs / "metrics.json").read_text() == (
        broken.outputs / "metrics.json"
    ).read_text()


@pytest.mark.heavy
def test_sigterm_checkpoints_and_training_resumes(
    copy_example: CopyExample,
) -> None:
    whole = copy_example("digits-training", "whole")
    assert whole.run(*SHORT).returncode == 0

    stopped = copy_example("digits-training", "stopped")
    process = stopped.start(*SHORT, "--checkpoint-every", "3600")
    read_until(process, "started from step 0")
    process.send_signal(signal.SIGTERM)
    out, _ = process.communicate(timeout=60)
    assert process.returncode == 128 + signal.SIGTERM
    assert "checkpoint at step 1" in out
    assert [entry.name for entry in stopped.checkpoints.iterdir()] == ["last.npz"]

    result = stopped.run(*SHORT)
    assert result.stdout.startswith("resumed from step 1\n")
    assert_same_weights(whole.outputs, stopped.outputs)


@pytest.mark.heavy
@pytest.mark.timeout(900)
def test_classifier_reaches_target_accuracy(copy_example: CopyExample) -> None:
    task = copy_example("digits-training", "good")
    process = task.start()
    _, stderr = process.communicate()  # All 40 epochs can take minutes on a busy machine.
    assert process.returncode == 0, stderr
    metrics = json.loads((task.outputs / "metrics.json").read_text())
    assert metrics["train_images"] == 1437
    assert metrics["test_images"] == 360
    assert metrics["test_accuracy"] > 0.95
