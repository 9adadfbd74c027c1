"""A checkpoint crosses a slow link that keeps failing."""

import asyncio
import re

import pytest

from tests.support.sites.deployment import deploy, join_node, join_region
from tests.support.sites.host import COMMAND_TIMEOUT_S
from tests.support.sites.network import Bed
from tests.support.waiting import eventually_sync, let_pass

pytestmark = pytest.mark.heavy

OUTAGE_S = 20
TASK = """\
name: {name}
run: {{command: [sh, -c, 'cd "$INTERTIE_CHECKPOINT_DIR"; {script}']}}
resources: {{cpu: 0.1, memory: 128MiB, disk: 256MiB}}
checkpoint: {{copies: 1}}
placement: {{only: [{region}]}}
"""
SAVE = "head -c 128M /dev/urandom > state; sha256sum state > sum"


def test_an_import_resumes_after_each_outage_and_shows_its_progress(bed: Bed) -> None:
    deployment = deploy(bed)
    laptop, far = deployment.laptop, bed.add_site("far")
    head, node = far.add_host("us"), far.add_host("n2")
    join_region(deployment.federation, head, "us")
    join_node(head, node)
    laptop.write("save.yaml", TASK.format(name="save", region="eu", script=SAVE))
    laptop.write("load.yaml", TASK.format(name="load", region="us", script="sha256sum -c sum"))
    laptop.run("intertie submit save.yaml --wait")
    # On a faster link the restore would begin at once, and the node would report the progress.
    bed.set_wan(rtt_ms=100, mbit_per_s=5)
    laptop.run("intertie submit load.yaml --resume-from save")
    percents = [0]

    def has_advanced() -> bool:
        shown = " ".join(laptop.run("intertie task show load").split())
        found = re.search(r"from eu .* \S+ of \S+ \((\d+)%\), \S+/s, \S+ left", shown)
        assert found is not None, shown
        assert int(found[1]) > percents[-1], shown
        percents.append(int(found[1]))
        return True

    for _ in range(2):
        eventually_sync(has_advanced, COMMAND_TIMEOUT_S, 1, what="more progress")
        with deployment.region.site.link.outage():
            asyncio.run(let_pass(OUTAGE_S, "an outage"))
    bed.set_wan(rtt_ms=20)
    laptop.run("intertie task wait load")
    assert "state: OK" in laptop.run("intertie task logs load --run 1")
