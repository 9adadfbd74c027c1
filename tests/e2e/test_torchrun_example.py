"""The example `torchrun`, in containers on two nodes."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.formats.specfile import load_spec
from intertie.model.states import TaskState
from tests.support.cluster import connect
from tests.support.examples import EXAMPLES
from tests.support.registry import busybox_layer, entry, layer, python_layer
from tests.support.software_cluster import SoftwareCluster, software_cluster
from tools.environment import ML_VENV

LONG_S = 600
VOLUMES = {"python": Path(sys.base_prefix), "torch": ML_VENV.resolve()}
"""The task mounts these, because an image with PyTorch takes many minutes to unpack."""
TORCHRUN = b"""#!/bin/sh
export PYTHONPATH=$(echo "$INTERTIE_DATA_TORCH"/lib/python*/site-packages)
exec "$INTERTIE_DATA_PYTHON/bin/python3" -m torch.distributed.run "$@"
"""

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(2 * LONG_S),
    pytest.mark.skipif(not ML_VENV.exists(), reason="make test-all installs PyTorch"),
]


@pytest.fixture
def site() -> Iterator[SoftwareCluster]:
    settings: dict[str, Any] = {
        "capacity": {"memory": "6GiB"},
        "volumes": {name: {"path": str(path), "projects": ["*"]} for name, path in VOLUMES.items()},
    }
    with software_cluster({"west": 2}, settings) as site:
        yield site


async def test_torchrun_on_two_nodes_in_containers(site: SoftwareCluster) -> None:
    launcher = layer(entry("usr/bin/torchrun", TORCHRUN))
    site.registry.push("pytorch", busybox_layer(), python_layer(), launcher)
    directory = EXAMPLES / "torchrun"
    data = [{"name": name, "uri": f"volume:{name}"} for name in VOLUMES]
    changes = {"run.image": f"{site.registry.address}/pytorch", "data": json.dumps(data)}
    async with connect(site.cluster) as user:
        task = await user.create(load_spec(directory / "task.yaml", changes), base=directory)
        ended = await user.wait(task, LONG_S)
        assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
        assert len(set(ended.runs[-1].nodes)) == 2
        for rank in (0, 1):
            expected = f"rank {rank} of 2: weights [1.0, 2.0, 3.0, 4.0]"
            assert expected.encode() in await user.logs(task, rank=rank)
