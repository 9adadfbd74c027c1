"""A training from a laptop, through a reclaim and a move to another site, to a verified invoice."""

import json
import re

import pytest

from tests.support.sites.deployment import (
    join_node,
    join_region,
    join_user,
    start_federation,
    wait_for_nodes,
)
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.sites.pytorch import WITH_PYTORCH, copy_example, needs_pytorch
from tests.support.waiting import eventually_sync

pytestmark = [pytest.mark.heavy, needs_pytorch]

STEPS = 200
WAIT_S = 400


def start_region(federation: Host, site: Site) -> Host:
    """Start a region with two nodes of one core each, and return the host of its scheduler."""
    head = site.add_host(f"{site.name}-head")
    nodes = [site.add_host(f"{site.name}-n{number}") for number in (1, 2)]
    join_region(federation, head, site.name)
    for node in nodes:
        join_node(head, node, "--gangs", settings={**WITH_PYTORCH, "capacity.cpu": "1"}, wait=False)
    wait_for_nodes(head, *nodes)
    return head


def submit(laptop: Host, name: str, pause_s: float) -> None:
    """Submit examples/recovery without accelerators, and with the nodes' own PyTorch."""
    laptop.run(
        f"intertie submit recovery/task.yaml --set name={name} "
        f"--env STEPS={STEPS} --env PAUSE={pause_s} "
        "--set run.python=null --set 'run.variants=[]'"
    )


def wait_for_log(laptop: Host, name: str) -> str:
    """Wait for a task to succeed, and return its log."""
    laptop.run(f"intertie task wait {name}", WAIT_S)
    return laptop.run(f"intertie task logs {name}")


def test_a_reclaimed_gang_resumes_at_another_site_and_its_invoice_verifies(bed: Bed) -> None:
    bed.set_wan(rtt_ms=150)
    federation = bed.add_site("core").add_host("fed")
    laptop = bed.add_site("home", nat=True).add_host("laptop", client_only=True)
    start_federation(federation)
    lab = start_region(federation, bed.add_site("lab", nat=True))
    start_region(federation, bed.add_site("campus"))
    join_user(federation, laptop)
    copy_example("recovery", laptop)
    federation.run("intertie region cordon campus --reason 'start in the lab'")

    submit(laptop, "moved", pause_s=0.3)
    eventually_sync(
        lambda: "step 20:" in laptop.attempt("intertie task logs moved").stdout, WAIT_S, 1
    )
    federation.run("intertie region uncordon campus --reason 'ready'")
    lab.run("intertie pool reclaim --cpu 2 --deadline 60s --reason 'our own work'")
    log = wait_for_log(laptop, "moved")

    runs = laptop.json("intertie task show moved")["runs"]
    assert [(run["region"], run["outcome"]) for run in runs] == [
        ("lab", "OUTCOME_RECLAIMED"),
        ("campus", "OUTCOME_SUCCEEDED"),
    ]
    assert 10 <= int(re.findall(r"starts after step (\d+)", log)[-1]) < STEPS
    laptop.run("intertie task outputs moved --download results; test -s results/weights.pt")
    submit(laptop, "undisturbed", pause_s=0)
    weights = re.findall(r"weights \w{64}", wait_for_log(laptop, "undisturbed"))
    assert len(weights) == 2  # one for each rank
    assert re.findall(r"weights \w{64}", log) == weights

    eventually_sync(
        lambda: federation.attempt("intertie bill reconcile").returncode == 0, every_s=2
    )
    federation.run("intertie bill close --early")
    laptop.run("intertie bill invoice INV-000001 -o json > invoice.json")
    laptop.run("intertie bill metering pull logs")
    invoice = json.loads(laptop.path("invoice.json").read_text())
    lines = invoice["invoice"]["lines"]
    assert {line["region"] for line in lines} == {"lab", "campus"}
    laptop.site.link.cut()
    laptop.run("intertie bill verify invoice.json --logs logs")
    lines[0]["cost"] = "1.00"
    laptop.write("forged.json", json.dumps(invoice))
    assert laptop.attempt("intertie bill verify forged.json --logs logs").returncode == 1
