"""A task submits from a site behind NAT that gives guests no network."""

import pytest

from tests.support.inside import PIPELINE
from tests.support.sites.deployment import join_node, join_region, join_user, start_federation
from tests.support.sites.network import Bed

pytestmark = pytest.mark.heavy


def test_a_task_without_a_route_runs_a_pipeline(bed: Bed) -> None:
    federation = bed.add_site("core").add_host("fed")
    laptop = federation.site.add_host("laptop", client_only=True)
    start_federation(federation)
    site = bed.add_site("campus", nat=True)
    head = site.add_host("head")
    join_region(federation, head, "campus")
    join_node(head, site.add_host("n1"))
    join_user(federation, laptop)
    head.write("lending.yaml", "network: none\n")
    head.run("intertie pool lend lending.yaml --reason test")
    laptop.run("mkdir code")
    laptop.write("code/main.sh", f"[ $(wc -l < /proc/net/route) -le 1 ] || exit 1\n{PIPELINE}")
    printed = laptop.run("cd code; intertie submit --allow-submit --follow -- sh main.sh 2>&1")
    assert "may cost 100.00" in printed
    assert "sum: code-0 code-1" in printed
