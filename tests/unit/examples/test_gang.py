"""The gang example, with two local processes as its ranks."""

import json

import pytest

from devcluster.ports import free_ports
from tests.support.examples import CopyExample


@pytest.mark.heavy
def test_two_ranks_train_identical_model(
    copy_example: CopyExample,
) -> None:
    (port,) = free_ports(1)
    where = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port), "INTERTIE_NODES": "2"}
    tasks = [copy_example("gang", f"rank{rank}") for rank in range(2)]
    started = [
        task.start(extra={**where, "INTERTIE_NODE_RANK": str(rank)})
        for rank, task in enumerate(tasks)
    ]
    printed = [process.communicate(timeout=90) for process in started]
    assert [process.returncode for process in started] == [0, 0], printed
    first, second = (out.splitlines() for out, _ in printed)
    assert first[-1] == second[-1]
    metrics = json.loads((tasks[0].outputs / "metrics.json").read_text())
    assert metrics["ranks"] == 2
    assert metrics["test_accuracy"] > 0.9
    assert not list(tasks[1].outputs.iterdir())
