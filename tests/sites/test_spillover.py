"""A service spills from one site to another, with only the options of `join --services`."""

import re

import pytest

from tests.support.sites.deployment import deploy, join_node, join_region
from tests.support.sites.network import Bed
from tests.support.sites.runbook import wait_until_prints

pytestmark = pytest.mark.heavy

SERVER = """\
import http.server, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"started")
        while self.path == "/endless":
            self.wfile.write(b".")
            time.sleep(0.5)

http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""
SERVICE = """\
name: web
kind: service
run: {command: [python3, server.py], workdir: code}
resources: {cpu: 0.2, memory: 128MiB, disk: 64MiB}
service:
  concurrency: 1
  replicas: {regions: [{name: eu, min: 1, max: 1}, {name: far, min: 1, max: 1}]}
"""


def test_requests_spill_to_a_region_600_ms_away(bed: Bed) -> None:
    sites = deploy(bed, region_options="--services", node_options="--services")
    laptop = sites.laptop
    overseas = bed.add_site("overseas")
    far = overseas.add_host("far")
    join_region(sites.federation, far, "far", "--services")
    join_node(far, overseas.add_host("n2"), "--services")
    bed.set_wan(rtt_ms=600, loss=0.01)
    laptop.write("code/server.py", SERVER)
    laptop.write("web.yaml", SERVICE)

    printed = laptop.run("intertie service deploy web.yaml")
    (export,) = re.findall(r"export INTERTIE_API_KEY=\S+", printed)
    (curl,) = re.findall(r"curl .*//eu\.example\.net\S+", printed)
    laptop.write("call", f"{export}\n{curl.rstrip('/')}/$1 --fail -sSiN\n")
    wait_until_prints(laptop, "sh call", "intertie-region: eu")
    laptop.start("sh call endless > endless.txt")
    wait_until_prints(laptop, "cat endless.txt", "intertie-region: eu")

    wait_until_prints(laptop, "sh call", "intertie-region: far")
    for _ in range(10):
        assert "intertie-region: far" in laptop.run("sh call")
