"""Install the labs of `bench.consortium` from the bundle, and share as docs/start/lab.md says."""

import json
import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

from bench.consortium_sites import (
    ANNEX,
    AREA,
    DISK,
    DISK_BYTES,
    FEDERATION_UNIT,
    GPU_MODEL,
    HEIR,
    HOMES,
    LABS,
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


def start_labs(sites: Consortium, archive: Path) -> None:
    """Start the labs and the annex, and add the users. The labs share nothing yet."""
    sites.internet.service.wait_for_ports(443)
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(_install_lab, sites, archive), LABS))
        _install_annex(sites, archive)
        # An agent's self-test should not compete with the installations.
        list(pool.map(partial(_start_nodes, sites), sites.heads))


def share_machines(sites: Consortium) -> None:
    """Let each lab lend to both others, except that `clinic` borrows only from `metro`."""
    _invite(sites, "metro", "campus")
    _invite(sites, "metro", "clinic")
    # The proxy of `campus` allows only port 443, on which `clinic` does not listen.
    _invite(sites, "campus", "clinic", "--lend-only")
    for lab in HOMES.values():
        for other in LABS.keys() - {lab}:
            wait_until_prints(sites.heads[lab], f"intertie region show {other}", " REACHABLE")
    for name in ("ann", "chen"):
        wait_until_prints(sites.users[name], "intertie project show", "AGREED")
    sites.bed.set_wan(rtt_ms=50, mbit_per_s=100)


def _invite(sites: Consortium, lab: str, other: str, option: str = "") -> None:
    """Run the three commands of "Share machines". The other lab calls this one by its name."""
    log.warning("%s invites %s", lab, other)
    line = sites.heads[lab].json(f"intertie server init --invite-lab {other}")["lab"]
    line = line.replace(f"{lab}-example-net", lab)
    if return_line := sites.heads[other].json(f"{line} {option}")["lab"]:
        sites.heads[lab].run(return_line)


def _unpack(head: Host, archive: Path) -> str:
    """Run the page's first command, and return the second."""
    unpack, init = code_blocks("start/lab.md", "Start the head")[0].splitlines()
    shutil.copy(archive, head.home)
    head.run(unpack, INSTALL_TIMEOUT_S)
    return init


def _forward_port_443(head: Host) -> dict[str, list[str]]:
    """Follow "Use only port 443" in docs/operate/closed-sites.md, and return the settings."""
    second = str(IPv4Address(head.address) + 20)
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


def _prepare_head(sites: Consortium, name: str) -> str:
    """Give a region a small disk. Return the command that exports the site's variables."""
    head = sites.heads[name]
    log.warning("installing %s", head.name)
    head.run(f"""
        useradd --system --user-group --no-log-init {REGION_USER}
        mkdir {DISK}
        mount -t tmpfs -o size={DISK_BYTES},mode=700 none {DISK}
        chown {REGION_USER}: {DISK}""")
    head.write(f"/etc/systemd/system/intertie-regional-{name}.service.d/disk.conf", SMALL_DISK)
    head.write("prices.yaml", PRICES.replace("eu-", f"{name}-"))
    sites.internet.copy_to(head, "ca.pem")
    export = (
        f"export SSL_CERT_FILE={HOME}/ca.pem HF_ENDPOINT=https://hub.example.net "
        "PIP_INDEX_URL=https://index.example.net/simple"
    )
    if name == "campus":
        export += f" https_proxy=http://{LOGIN}@proxy.example.net:3128 no_proxy={head.dns_name}"
    return export


def _install_lab(sites: Consortium, archive: Path, name: str) -> None:
    """Start a head that charges `PRICES` everywhere, and paste its lines on workers and laptops."""
    head = sites.heads[name]
    export = _prepare_head(sites, name)
    init = _unpack(head, archive).partition(" --host")[0]
    init += f" --name {name} --host {head.dns_name} --jurisdiction {AREA}/{name}"
    if name == HEIR:
        init += " --services"
    for user, project in PROJECTS.items():
        if HOMES[project] == name:
            init += f" --invite {user}"
    lines = json.loads(head.run(f"{export}; {init} -o json", INSTALL_TIMEOUT_S))
    unit = f"intertie-regional-{name}"
    assert unit_property(head, unit, "User") == REGION_USER, f"{name} is not confined"
    head.run(f"ls {DISK}/store.sqlite {DISK}/blobs")
    sites.start_server(head, unit)

    settings: dict[str, object] = {"allow_simulated_devices": True, "timing.lease": f"{LEASE_S}s"}
    if name == "metro":  # `campus` lends to it through the proxy.
        settings |= _forward_port_443(head)
    head.configure(f"{STATE}/federation/config.toml", settings)
    sites.stop_server(head, FEDERATION_UNIT)
    sites.start_server(head, FEDERATION_UNIT)
    head.run(f"{operator(name)} bill tariff publish prices.yaml --yes")
    head.write("partners.yaml", PRICES.replace("eu-", "partners-"))
    sites.admin(name, "bill tariff publish partners.yaml --yes")

    for user, line in lines["colleagues"].items():
        # The laptops have the client already, with the bed's faster start for frequent commands.
        token = line.split()[1]
        sites.users[user].run(f"intertie join {token}")
        # The bed cannot start a host's CLI from two threads.
        sites.users[user].run("intertie task list")
    for node in sites.nodes_of(name):
        _prepare_node(node)
        node.run(lines["worker"], INSTALL_TIMEOUT_S)
        sites.stop_server(node, f"intertie-agent-{node.name}")


def _install_annex(sites: Consortium, archive: Path) -> None:
    """Join the heir's federation as an ordinary region, as docs/operate/joining.md says."""
    head = sites.heads[ANNEX]
    export = _prepare_head(sites, ANNEX)
    _unpack(head, archive)
    create = "admin token create -o name --role"
    token = sites.admin(HEIR, f"{create} region --pre-approved --region {ANNEX}").strip()
    options = f"--host {head.dns_name} --jurisdiction {AREA}/{ANNEX} --lend 100% --systemd"
    join = f"intertie join {token} --dir {REGION} --tariff prices.yaml {options}"
    head.run(f"{export}; {LINK_COMMAND}; {join}", INSTALL_TIMEOUT_S)
    sites.start_server(head, f"intertie-regional-{ANNEX}")
    node = sites.annex_node
    _prepare_node(node)
    _unpack(node, archive)
    token = head.run(f"{operator(ANNEX)} {create} node").strip()
    node.run(f"{LINK_COMMAND}; intertie join {token} --dir {NODE}", INSTALL_TIMEOUT_S)


def _prepare_node(node: Host) -> None:
    log.warning("installing %s", node.name)
    node.run(f"mkdir -p {NODE}; mount -t tmpfs -o size=2g,mode=755 none {NODE}")


def _start_nodes(sites: Consortium, region: str) -> None:
    """Start the agents with their simulated devices."""
    for node in sites.nodes_of(region):
        log.warning("starting %s", node.name)
        settings: dict[str, object] = {
            "fake_gpus": f"{GPU_MODEL}:{LABS.get(region, 4)}",
            "task_path": f"/opt/intertie/bin:{ML_PYTHON.parent}",
        }
        if region == HEIR:
            node.write(f"{VOLUME}/weights", sites.model().read_text())
            settings["volumes.models"] = {"path": VOLUME, "projects": ["*"]}
        node.configure(f"{NODE}/config.toml", settings)
        node.run(f"intertie join --dir {NODE} --gangs --systemd")
        sites.start_server(node, f"intertie-agent-{node.name}")
        # As everywhere in the bed, tasks do not yield, because all hosts share the same CPUs.
        node.run("systemctl set-property intertie.slice CPUWeight=100 IOWeight=100")
    sites.wait_for_nodes(region)
