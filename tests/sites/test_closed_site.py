"""A region behind Squid and a private CA, set up as in docs/operate/closed-sites.md."""

import json
from dataclasses import dataclass
from typing import Any

import pytest
import yaml

from tests.support import s3_server
from tests.support.sites.deployment import PRICES, join_node, serve
from tests.support.sites.host import COMMAND_TIMEOUT_S, Host
from tests.support.sites.internet import close_site, start_internet
from tests.support.sites.network import Bed
from tests.support.squid import LOGIN, PASSWORD
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.heavy

PROXY = f"http://{LOGIN}@proxy.example.net:3128"
BUCKET = {
    "AWS_ENDPOINT_URL": f"https://{s3_server.DOMAIN}",
    "AWS_S3_ADDRESSING_STYLE": "virtual",
    "AWS_ACCESS_KEY_ID": s3_server.KEY_ID,
    "AWS_SECRET_ACCESS_KEY": s3_server.SECRET,
}


@dataclass(frozen=True)
class ClosedSite:
    laptop: Host
    region: Host
    node: Host
    proxy: Host
    internet: Host

    def submit(self, name: str, script: str, run: dict[str, Any], **fields: Any) -> None:
        resources = {"cpu": 1, "memory": "1GiB", "disk": "256MiB"}
        run = {"command": script, "shell": True, **run}
        spec = {"name": name, "run": run, "resources": resources, **fields}
        self.laptop.write("task.yaml", yaml.safe_dump(spec))
        self.laptop.run("intertie submit task.yaml")

    def show(self, name: str) -> str:
        return self.laptop.run(f"intertie task show {name} -o json")

    def output(self, name: str) -> str:
        code = self.laptop.attempt(f"intertie task wait {name} --timeout 3m").returncode
        logs = self.laptop.attempt(f"intertie task logs {name}")
        assert code == 0, f"{logs}\n{self.show(name)}"
        return logs.stdout

    def wait_for(self, name: str, text: str) -> None:
        eventually_sync(lambda: text in self.show(name), COMMAND_TIMEOUT_S, 1, what=text)

    def node_status(self) -> str:
        return " ".join(self.region.run("intertie pool node show n1").split())


@pytest.fixture(scope="module")
def site(module_bed: Bed) -> ClosedSite:
    bed = module_bed
    internet = start_internet(bed)
    core = bed.add_site("core")
    federation = core.add_host("fed")
    laptop = core.add_host("laptop", client_only=True)
    second = f"{federation.address.rpartition('.')[0]}.60"
    bed.set_name("join.example.net", second)
    federation.run(f"""
        ip address add {second} dev eth0
        echo 127.0.0.1 localhost > /etc/hosts
        intertie server federation init --dir fed --jurisdiction DE/DE-HE --currency EUR \
            --host fed.example.net --listen {federation.address}:443 \
            --join-host join.example.net --join-listen {second}:443""")
    serve(federation, "federation", "fed").service.wait_for_ports(443)

    def join(role: str) -> str:
        token = federation.run(f"intertie admin token create --role {role} -o name").strip()
        return f"intertie join {token} --endpoint join.example.net:443"

    campus = bed.add_site("campus")
    proxy = close_site(campus)
    region = campus.add_host("eu")
    node = campus.add_host("n1")
    internet.copy_to(region, "ca.pem")
    region.write("prices.yaml", PRICES)
    printed = region.run(f"""
        export https_proxy={PROXY} SSL_CERT_FILE=$PWD/ca.pem
        export PIP_INDEX_URL=https://index.example.net/simple HF_ENDPOINT=https://hub.example.net
        {join("region --region eu --pre-approved")} --dir eu --jurisdiction DE/DE-HE/fra1 \
            --host eu.example.net --lend 100% --tariff prices.yaml 2>&1
        echo '"docker.io" = "https://registry.example.net"' >> eu/config.toml""")
    assert PASSWORD not in printed
    internet.service.wait_for_ports(443)
    region.configure("eu/config.toml", {"blobs": "s3://bucket/blobs"})
    keys = " ".join(f"{name}={value}" for name, value in BUCKET.items())
    # Like a unit, neither service has the variables of that shell.
    region.service = region.start(f"{keys} intertie server region serve --config eu/config.toml")
    region.service.wait_for_ports(7171, 7172)
    join_node(
        region, node, settings={"timing.transfer_stall": "2s", "sandbox.max_bandwidth": "50MB"}
    )
    laptop.run(join("client --project vision --name ann"))
    return ClosedSite(laptop, region, node, proxy, internet)


def test_a_task_gets_an_image_packages_a_model_and_a_bucket(site: ClosedSite) -> None:
    fetch = "import urllib.request as u; print(u.urlopen('https://files.example.net').status)"
    site.submit(
        "all",
        f'alpha; cat data/model/* data/copy/* data/mount/* data/page; python3 -c "{fetch}"; env',
        {"image": "python:3", "python": ["alpha"], "env": BUCKET, "public_env": list(BUCKET)},
        data=[
            {"name": "model", "uri": "hf://team/model"},
            {"name": "copy", "uri": "s3://bucket/corpus/"},
            {"name": "mount", "uri": "s3://bucket/corpus/", "mode": "mount"},
            {"name": "page", "uri": "https://files.example.net/notes.txt"},
        ],
    )
    output = site.output("all")
    assert "alpha 1.0\na model\nan object\nan object\na web page\n200\n" in output
    assert PASSWORD not in output + site.region.service.output() + site.node.service.output()
    search = f"intertie server agent connections {site.internet.address} --config node/config.toml"
    assert "vision" in site.node.run(f"{search} -o json")
    assert site.node.attempt("curl -k https://files.example.net").returncode, "the site is closed"


def test_the_proxy_does_not_lead_into_the_site(site: ClosedSite) -> None:
    site.region.start("python -m http.server 443").wait_for_ports(443)
    inside = "http://eu.example.net:443"
    site.node.run(f"curl -fp -x {PROXY} {inside}")
    script = f"""
        beta
        curl -sp -w '%{{http_connect}} ' --noproxy '' {inside} || true
        curl -sp -w '%{{http_connect}} ' http://{site.region.address}:443 || true
        curl -sp -w '%{{http_connect}} ' -x proxy.example.net:3128 https://files.example.net || true
    """
    site.submit("inside", script, {"setup": "pip install beta"})
    assert "beta 1.0\n403 403 000" in site.output("inside")


def test_a_running_task_keeps_its_proxy_when_the_agent_restarts(site: ClosedSite) -> None:
    script = """
        until curl -fs https://files.example.net/later; do sleep 0.5; done
        head -c 20M /dev/urandom > $INTERTIE_OUTPUT_DIR/large
    """
    site.submit("patient", script, {})
    eventually_sync(lambda: "GET /later" in site.internet.service.output(), COMMAND_TIMEOUT_S)
    site.node.service.restart()
    site.internet.write("www/later", "after the restart")
    assert "after the restart" in site.output("patient")
    assert "cannot use the region's S3 store" not in site.node.service.output()


@pytest.mark.parametrize(
    ("hosts", "expected"), [("files.example.net", "501"), ("a.org", "not in notifications.hosts")]
)
def test_a_notification_uses_the_proxy(site: ClosedSite, hosts: str, expected: str) -> None:
    """Only the proxy knows the name, and the server answers every POST with 501."""
    proxy = f"http://{LOGIN}@{site.proxy.address}:3128"
    network = {"proxy": proxy, "no_proxy": [], "trust_proxy_dns": False}
    message = {"url": "jsons://files.example.net/", "title": "a", "body": "b", "timeout_s": 99}
    settings = {"hosts": [hosts], "internal_hosts": [], "network": network}
    site.region.write("request.json", json.dumps(message | settings))
    sender = "REQUESTS_CA_BUNDLE=ca.pem python -m federation.adapters.apprise_sender < request.json"
    script = f"mount --bind /dev/null /etc/resolv.conf; {sender}"
    assert expected in site.region.run(f"unshare --mount sh -c '{script}'")


def test_mistakes_of_a_tenant_mark_nothing(site: ClosedSite) -> None:
    site.submit("lacking", "true", {"python": {"requirements": ["delta"]}})
    site.wait_for("lacking", "a mirror (index.example.net)")
    data = [{"name": "x", "uri": "https://files.example.net:444/x"}]
    site.submit("wrong", "true", {}, data=data, tolerance={"max_attempts": 1})
    site.wait_for("wrong", "proxy answers 403")
    assert "site's network" not in site.show("lacking") + site.show("wrong")
    assert "unreachable sources" not in site.node.service.output()


@pytest.mark.parametrize("fault", ["is down", "answers 407"])
def test_a_task_outlasts_an_outage_of_the_proxy(site: ClosedSite, fault: str) -> None:
    """Only the node loses the proxy, so that the region still gets tasks."""
    name = fault.replace(" ", "-")
    rule = f"dnat to {site.proxy.address}:9"
    if fault == "answers 407":
        site.proxy.run(f"sed 's/{PASSWORD}/other/; s/3128/3129/' squid.conf > other.conf")
        site.proxy.start("squid -N -n other -f other.conf").wait_for_ports(3129)
        rule = f"dnat to {site.proxy.address}:3129"
    chain = f"chain out {{ type nat hook output priority 0; tcp dport 3128 {rule}; }}"
    site.node.run(f"nft 'table ip outage {{ {chain}; }}'")
    data = [{"name": "x", "uri": f"https://files.example.net/notes.txt?{name}"}]
    site.submit(name, "cat data/x", {}, data=data)
    eventually_sync(lambda: "source proxy" in site.node_status(), COMMAND_TIMEOUT_S, 1)
    report = site.node.json("intertie server agent doctor --config node/config.toml")
    assert "unavailable" in report["source packages"]["value"]
    assert fault in report["source proxy"]["value"]
    site.submit(f"{name}-later", "cat data/x", {}, data=data)
    site.submit(f"{name}-local", "echo local", {})
    assert "local" in site.output(f"{name}-local")
    assert "reaches_proxy" in site.laptop.run(f"intertie task explain {name}-later")
    site.node.run("nft delete table ip outage")
    assert "a web page" in site.output(name)
    assert "a web page" in site.output(f"{name}-later")
    assert "site's network" not in site.show(f"{name}-later")
