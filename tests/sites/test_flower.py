"""examples/flower on two kinds of simulated device, at sites 150 ms apart, through a reclaim."""

import re
from typing import Any

import pytest

from intertie.model.meters import LINK_METER
from tests.support.sites.deployment import join_node, join_region, join_user, start_federation
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.pytorch import copy_example
from tests.support.waiting import eventually_sync
from tools.environment import FLOWER_VENV

WAIT_S = 800
"""Timeout of one training. It is long because Flower starts PyTorch again for each round."""
ROUNDS = 8
UNDISTURBED = f"""
import os
from types import SimpleNamespace as Fields
from flwr.app import ArrayRecord
from digits import client, model

client.Message = lambda content, reply_to: content
net = model.new_model()
for _ in range({ROUNDS}):
    message = Fields(content=dict(arrays=ArrayRecord(net.state_dict())))
    results = []
    for shard, batch_size in enumerate(("64", "32")):
        os.environ.update(BATCH_SIZE=batch_size, INTERTIE_VARIANT="local")
        context = Fields(node_config=dict(shard=shard), run_config=dict(workers=2))
        results.append(client.train(message, context)["arrays"].to_torch_state_dict())
    net.load_state_dict({{key: (results[0][key] + results[1][key]) / 2 for key in results[0]}})
images, labels = model.load(slice(model.TEST_IMAGES))
print(100 * (net(images).argmax(1) == labels).float().mean().item())
"""
"""Prints the accuracy in percent of the same training in one process, which takes seconds."""

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(3 * WAIT_S),
    pytest.mark.skipif(not FLOWER_VENV.exists(), reason="make test-all installs Flower"),
]


def start_region(federation: Host, site: Site, devices: str, options: str) -> Host:
    """Start a region whose node has Flower, because the test bed has no package index."""
    head = site.add_host(f"{site.name}-head")
    join_region(federation, head, site.name, options)
    settings = {
        "task_path": str(FLOWER_VENV.resolve() / "bin"),
        "fake_gpus": devices,
        "capacity.cpu": "2",
    }
    join_node(head, site.add_host(f"{site.name}-node"), settings=settings)
    return head


class Training:
    """One submission of the example."""

    def __init__(self, laptop: Host, rounds: int = ROUNDS) -> None:
        self.laptop = laptop
        self.hub, self.workers = laptop.run(
            "intertie submit flower/group.yaml -q --set run.python=null "
            "--set 'hub:placement.only=[campus]' "
            f"--set hub:run.env.ROUNDS={rounds}"
        ).split()
        self._follower = laptop.start(f"intertie task logs {self.hub} --follow")

    def log(self) -> str:
        return self._follower.output()

    def results(self) -> str:
        """Return one digit for each round: the number of workers that have contributed to it."""
        return "".join(re.findall(r"aggregate_train: Received (\d) results", self.log()))

    def wait_for_results(self, pattern: str) -> None:
        def is_reached() -> bool:
            assert re.search(pattern, self.results()), self.log()
            return True

        eventually_sync(is_reached, WAIT_S, 0.5)

    def accuracy(self) -> float:
        """Wait until the whole group has ended well, and return the final accuracy in percent."""
        self.laptop.run(f"intertie task wait {self.hub} {self.workers}", WAIT_S)
        self._follower.wait()
        return float(re.findall(r"accuracy ([\d.]+)%", self.log())[-1])

    def members(self) -> list[Any]:
        return [self.laptop.json(f"intertie task show 'workers[{i}]'") for i in range(2)]


def test_flower_trains_across_vendors_and_a_reclaimed_worker_rejoins(bed: Bed) -> None:
    federation = bed.add_site("core").add_host("fed")
    laptop = federation.site.add_host("laptop", client_only=True)
    start_federation(federation, settings={"allow_simulated_devices": True})
    start_region(federation, bed.add_site("campus"), "H100:1", "--gateway")
    lab = start_region(federation, bed.add_site("lab", nat=True), "910B:1", "--no-gateway")
    join_user(federation, laptop)
    copy_example("flower", laptop)
    # On a busy machine, a worker can need longer than the example's timeout to import PyTorch.
    laptop.run(f"sed -i '/^ROUND_TIMEOUT_S/s/=.*/= {WAIT_S}/' flower/app/digits/server.py")
    bed.set_wan(rtt_ms=150)

    disturbed = Training(laptop)
    disturbed.wait_for_results("2")
    reclaim = lab.json("intertie pool reclaim --devices 1 --deadline 10s --reason 'our own work'")
    disturbed.wait_for_results("211")
    lab.run(f"intertie pool give-back {reclaim['name']}")
    accuracy = disturbed.accuracy()
    print(f"workers in each round: {disturbed.results()}; accuracy: {accuracy}")
    assert re.fullmatch("2+1+2+", disturbed.results()), disturbed.members()
    runs = {task["runs"][0]["region"]: task["runs"] for task in disturbed.members()}
    assert runs["lab"][-1]["region"] == "lab"
    assert runs["lab"][0]["outcome"] == "OUTCOME_RECLAIMED"
    assert len(runs["campus"]) == 1
    logs = laptop.run(f"intertie task logs {disturbed.workers}")
    assert set(re.findall(r"trained with variant (\w+)", logs)) == {"h100", "ascend"}
    laptop.run(f"intertie task outputs {disturbed.hub} --download out; test -s out/model.pt")

    eventually_sync(
        lambda: federation.attempt("intertie bill reconcile").returncode == 0, every_s=2
    )
    federation.run("intertie bill close --early")
    invoice = laptop.json("intertie bill invoice INV-000001")["invoice"]
    assert {line["region"] for line in invoice["lines"]} == {"lab", "campus"}
    assert LINK_METER in laptop.run("intertie bill statement -o json")
    laptop.run("intertie bill invoice INV-000001 -o json > invoice.json")
    laptop.run("intertie bill metering pull logs; intertie bill verify invoice.json --logs logs")

    undisturbed = Training(laptop, rounds=2)
    undisturbed.accuracy()
    assert undisturbed.results() == "22"

    laptop.write("flower/app/undisturbed.py", UNDISTURBED)
    expected = float(laptop.run(f"{FLOWER_VENV}/bin/python flower/app/undisturbed.py").split()[-1])
    print(f"undisturbed accuracy: {expected}")
    assert expected > 94
    assert abs(accuracy - expected) <= 2
