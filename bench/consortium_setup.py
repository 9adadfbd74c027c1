"""Install the sites of `bench.consortium` from the bundle: one lab, and regions that join it."""

import json
import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench.consortium_sites import (
    AREA,
    DEVICES,
    DISK,
    DISK_BYTES,
    FEDERATION_UNIT,
    FIRST_LAB,
    HOMES,
    LEASE_S,
    NODE,
    PROJECTS,
    REGION,
    STATE,
    VOLUME,
    Consortium,
    log,
    operator,
    unit_property,
)
from tests.support.s3_server import WEED
from tests.support.sites.deployment import PRICES
from tests.support.sites.host import HOME, Host
from tests.support.sites.network import why_unavailable
from tests.support.sites.runbook import code_blocks, wait_until_prints
from tests.support.squid import LOGIN
from tools import environment

ML_PYTHON = environment.ML_VENV.resolve() / "bin" / "python"
REGION_USER = "intertie-region"
INSTALL_TIMEOUT_S = 900
LINK_COMMAND = "ln -sft /usr/local/bin /opt/intertie/bin/intertie"
PACKAGES = {
    "binutils": "/usr/bin/readelf",
    "debian-archive-keyring": str(environment.DEBIAN_KEYRING),
    "squid": "/usr/sbin/squid",
    "systemd": "/lib/systemd/systemd",
}
SMALL_DISK = f"""[Service]
Environment=INTERTIE_REGIONAL_STORE=sqlite:///{DISK}/store.sqlite
Environment=INTERTIE_REGIONAL_BLOBS={DISK}/blobs
ReadWritePaths={DISK}
"""


def install_software() -> None:
    """Install what this machine lacks, or exit with the reason why it cannot run the trial."""
    if os.geteuid() != 0:
        sys.exit("the trial needs root")
    for hidden in filter(ML_PYTHON.is_relative_to, ("/opt", "/var/lib")):
        sys.exit(f"each host has its own {hidden}, which hides {ML_PYTHON}; move the checkout")
    missing = [package for package, path in PACKAGES.items() if not Path(path).exists()]
    environment.install_debian_packages([*environment.missing_packages("test"), *missing])
    if reason := why_unavailable():
        sys.exit(reason)
    installed = {path.name for path in environment.ML_VENV.glob("lib/*/site-packages/*")}
    if not (WEED.exists() and {"duckdb", "transformers"} <= installed):
        environment.install_heavy_software()


def start_first_lab(sites: Consortium, archive: Path) -> None:
    """Start the federation with its own lab, and add the users."""
    head = sites.federation
    _install_site(sites, archive, FIRST_LAB, "")
    settings = {"allow_simulated_devices": True, "timing.lease": f"{LEASE_S}s"}
    head.configure(f"{STATE}/federation/config.toml", {**settings, **_forward_port_443(head)})
    sites.stop_server(head, FEDERATION_UNIT)
    sites.start_server(head, FEDERATION_UNIT)
    sites.internet.service.wait_for_ports(443)
    _start_nodes(sites, FIRST_LAB)
    for project in HOMES:
        sites.admin(f"project create {project}")
    for name, laptop in sites.users.items():
        member = f"--project {PROJECTS[name]} --name {name} --location {AREA}/home"
        token = sites.admin(f"admin token create --role client {member} -o name").strip()
        laptop.run(f"intertie join {token}")
        laptop.run("intertie task list")  # The bed cannot start a host's CLI from two threads.


def add_labs(sites: Consortium, archive: Path) -> None:
    """Let the other sites join the federation as regions, and give each project its home."""
    create = "admin token create --role region --pre-approved -o name --region"
    tokens = {name: sites.admin(f"{create} {name}").strip() for name in DEVICES}
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(_install_site, sites, archive), tokens, tokens.values()))
        # An agent's self-test should not compete with the installations.
        list(pool.map(partial(_start_nodes, sites), tokens))
    for project, home in HOMES.items():
        sites.heads[home].run(f"{operator(home)} pool lend --add-home {project} --reason 'ours'")
        sites.admin(f"project update {project} --home {home}")
    for name in ("ann", "chen"):
        wait_until_prints(sites.users[name], "intertie project show", "AGREED")
    sites.bed.set_wan(rtt_ms=50, mbit_per_s=100)


def _unpack(head: Host, archive: Path) -> str:
    """Run the page's first command, and return the second."""
    unpack, init = code_blocks("start/lab.md", "Start the head")[0].splitlines()
    shutil.copy(archive, head.home)
    head.run(unpack, INSTALL_TIMEOUT_S)
    return init


def _forward_port_443(head: Host) -> dict[str, list[str]]:
    """Follow "Use only port 443" in docs/operate/closed-sites.md, and return the settings."""
    second = f"{head.address.rpartition('.')[0]}.60"
    head.site.bed.set_name("join.example.net", second)
    head.run(f"""
        ip address add {second} dev eth0
        nft add table ip front
        nft 'add chain ip front inbound {{ type nat hook prerouting priority dstnat; }}'
        nft add rule ip front inbound ip daddr {second} tcp dport 443 dnat to {head.address}:7444
        nft add rule ip front inbound tcp dport 443 dnat to {head.address}:7443""")
    return {
        "enrollment.endpoints": [f"{head.dns_name}:443"],
        "enrollment.join_endpoints": ["join.example.net:443"],
    }


def _install_site(sites: Consortium, archive: Path, name: str, token: str) -> None:
    """Start a head that lends to both projects at `PRICES`, and install its workers.

    Without a region's `token`, the head starts a lab, which has the federation.
    """
    head = sites.heads[name]
    log.warning("installing %s", head.name)
    head.run(f"""
        useradd --system --user-group --no-log-init {REGION_USER}
        mkdir {DISK}
        mount -t tmpfs -o size={DISK_BYTES},mode=700 none {DISK}
        chown {REGION_USER}: {DISK}""")
    head.write(f"/etc/systemd/system/intertie-regional-{name}.service.d/disk.conf", SMALL_DISK)
    sites.internet.copy_to(head, "ca.pem")
    export = (
        f"export SSL_CERT_FILE={HOME}/ca.pem HF_ENDPOINT=https://hub.example.net "
        "PIP_INDEX_URL=https://index.example.net/simple"
    )
    if name == "campus":
        export += f" https_proxy=http://{LOGIN}@proxy.example.net:3128 no_proxy={head.dns_name}"
    init = _unpack(head, archive)
    options = f"--host {head.dns_name} --jurisdiction {AREA}/{name}"
    start = f"{init} --name {name} {options}"
    if token:
        options += " --lend 100% --free --no-gateway --no-beacon --systemd"
        start = f"{LINK_COMMAND}; intertie join {token} --dir {REGION} {options}"
    head.run(f"{export}; {start}", INSTALL_TIMEOUT_S)
    wait_until_prints(head, f"{operator(name)} pool lending -o json", "{")
    node_token = head.run(f"{operator(name)} admin token create --role node --max-uses 2 -o name")
    head.write("prices.yaml", PRICES.replace("eu-", f"{name}-"))
    head.write("lending.yaml", json.dumps({"projects": sorted(set(PROJECTS.values()))}))
    head.run(f"""
        {export}
        ls {DISK}/store.sqlite {DISK}/blobs
        {operator(name)} bill tariff publish prices.yaml --yes
        intertie pool lend lending.yaml --reason 'the consortium'""")
    services = "--services" if name in ("lab", "metro") else ""
    if name != "campus":
        head.run(f"intertie join --dir {REGION} --gateway {services}")
    sites.restart_region(name)
    user = unit_property(head, f"intertie-regional-{name}", "User")
    assert token or user == REGION_USER, f"{name} is not confined"
    # The agent starts later, when its configuration has the simulated devices.
    worker = f"{LINK_COMMAND}; intertie join {node_token.strip()} --dir {NODE} --try-services"
    for node in sites.nodes_of(name):
        log.warning("installing %s", node.name)
        node.run(f"mkdir -p {NODE}; mount -t tmpfs -o size=2g,mode=755 none {NODE}")
        _unpack(node, archive)
        node.run(f"{worker} --gangs {services}", INSTALL_TIMEOUT_S)


def _start_nodes(sites: Consortium, region: str) -> None:
    for node in sites.nodes_of(region):
        log.warning("starting %s", node.name)
        settings: dict[str, object] = {
            "fake_gpus": DEVICES.get(region, "L40S:4"),
            "task_path": f"/opt/intertie/bin:{ML_PYTHON.parent}",
        }
        if region == sites.heir:
            node.write(f"{VOLUME}/weights", sites.model().read_text())
            settings["volumes.models"] = {"path": VOLUME, "projects": ["*"]}
        node.configure(f"{NODE}/config.toml", settings)
        node.run(f"intertie join --dir {NODE} --systemd")
        sites.start_server(node, f"intertie-agent-{node.name}")
        # As everywhere in the bed, tasks do not yield, because all hosts share the same CPUs.
        node.run("systemctl set-property intertie.slice CPUWeight=100 IOWeight=100")
    sites.wait_for_nodes(region)
