"""The sites of the test bed, with their routers, NAT and DNS."""

import functools
import math
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Network
from pathlib import Path

from intertie.base.programs import SYSTEM_PATH
from tests.support.namespaces import Namespace
from tests.support.sites.host import DOMAIN, Host
from tests.support.sites.install import installed
from tests.support.sites.link import Link, compile_link
from tests.support.waiting import eventually_sync

_PROGRAMS = ("catatonit", "dnsmasq", "gcc", "ip", "nft", "nsenter", "setpriv", "unshare")
_PUBLIC_NETWORKS = tuple(IPv4Network("203.0.113.0/24").subnets(new_prefix=27))
"""One for each site. The egress policy treats documentation ranges as public."""
_PRIVATE_NETWORK = IPv4Network("192.168.1.0/24")
_FORWARD = "echo 1 > /proc/sys/net/ipv4/ip_forward"
_NAT = """
table ip nat {
    chain inbound { type nat hook prerouting priority dstnat; }
    chain outbound {
        type nat hook postrouting priority srcnat
        oifname "wan" masquerade
        iifname "lan" ct status dnat masquerade
    }
    chain input {
        type filter hook input priority filter
        iifname "wan" ct state new drop
    }
}
"""
"""As a home router: it drops what it does not forward, and forwarded ports also work inside."""


@functools.cache
def why_unavailable() -> str:
    """Return why this machine cannot run the test bed, or "" if it can."""
    if os.geteuid() != 0:
        return "the test bed of sites needs root"
    missing = [name for name in _PROGRAMS if not shutil.which(name, path=SYSTEM_PATH)]
    if missing:
        return f"the test bed of sites needs {', '.join(missing)}; run make environment-test"
    probe = ["unshare", "-Cnmpuif", "--mount-proc", "ip", "tuntap", "add", "mode", "tun"]
    done = subprocess.run(probe, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        return f"the test bed of sites needs namespaces and TUN devices: {done.stderr.strip()}"
    return ""


@contextmanager
def open_bed() -> Iterator["Bed"]:
    """Yield a bed without sites. At the end, kill all its processes and remove its files."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="sites-"))
        yield Bed(stack, Path(directory))


class Bed:
    """The internet, and the sites on it. There is no delay until `set_wan` adds it."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self.directory = directory
        self.sites: dict[str, Site] = {}
        self.names: dict[str, str] = {}
        self.internet = Namespace(stack, "")
        self.internet.shell(_FORWARD)
        self.link_program = compile_link(directory)
        self._stack = stack
        self.set_wan()

    @property
    def hosts(self) -> list[Host]:
        """The hosts of all sites."""
        return [host for site in self.sites.values() for host in site.hosts]

    def add_site(self, name: str, *, nat: bool = False) -> "Site":
        """Add a site. Behind NAT, its hosts have private addresses and names."""
        site = Site(self._stack, self, name, _PUBLIC_NETWORKS[len(self.sites)], nat=nat)
        self.sites[name] = site
        self._apply_wan(site)
        if nat:
            self.names[site.dns_name] = site.public_address
        self.publish_names()
        return site

    def set_wan(self, *, rtt_ms: float = 0, loss: float = 0, mbit_per_s: float = 0) -> None:
        """Set the round trip, the loss in each direction and the bandwidth between any two sites.

        This replaces the properties of all links, and also applies to sites that are added later.
        """
        self._wan = (rtt_ms / 2, 1 - math.sqrt(1 - loss), mbit_per_s)
        for site in self.sites.values():
            self._apply_wan(site)

    def set_name(self, name: str, address: str | None) -> None:
        """Add, change or remove a public DNS name, such as `fed.example.net`. Its TTL is 0."""
        if address is None:
            del self.names[name]
        else:
            self.names[name] = address
        self.publish_names()

    def publish_names(self) -> None:
        """Load the current names into the DNS servers of all sites."""
        for site in self.sites.values():
            site.dns.load(self.names | site.private_names)

    def logs(self, lines: int = 40) -> Iterator[tuple[str, str]]:
        """Yield a title and the last lines of output for each background process."""
        for host in self.hosts:
            for log in host.directory.glob("units.log"):
                yield f"{host.name}: units", "\n".join(log.read_text().splitlines()[-lines:])
            for process in host.processes:
                tail = process.output().splitlines()[-lines:]
                yield f"{host.name}: {process.command}", "\n".join(tail)

    def _apply_wan(self, site: "Site") -> None:
        rtt_ms, loss, mbit_per_s = self._wan
        site.link.set(rtt_ms=rtt_ms, loss=loss, mbit_per_s=mbit_per_s)


class Site:
    """A local network with a router, a DNS server and an uplink.

    Attributes:
        link: The uplink. Traffic within the site does not cross it.
        router: The router's network namespace, for firewall rules. Its devices are `lan` and `wan`.
        public_address: The router's address on the internet.
        dns_name: Behind NAT, the public name of that address, such as `lab.example.net`.
    """

    def __init__(
        self, stack: ExitStack, bed: Bed, name: str, public: IPv4Network, *, nat: bool
    ) -> None:
        self.bed = bed
        self.name = name
        self.dns_name = f"{name}.{DOMAIN}"
        self.has_nat = nat
        self.public_address = str(public[1])
        self.hosts: list[Host] = []
        self.private_names: dict[str, str] = {}
        self._stack = stack
        self._networks = {"lan": _PRIVATE_NETWORK if nat else public}
        self._ports = 0
        self.router = Namespace(stack, str(self._networks["lan"][1]))
        device = f"site{len(bed.sites)}"
        self.link = Link(stack, bed.link_program, self.router, bed.internet, device)
        bed.internet.shell(f"ip route add {public} dev {device}")
        self.router.shell(
            f"{_FORWARD}; ip link add lan up address 02:00:00:00:00:01 type bridge\n"
            f"ip address add {self.router.address}/{self._networks['lan'].prefixlen} dev lan\n"
            f"ip address add {self.public_address} dev wan; ip route add default dev wan"
        )
        if nat:
            self.router.shell(f"nft '{_NAT}'")
        self.dns = _DnsServer(stack, self.router, bed.directory / f"{name}.names")

    def add_host(self, name: str, *, client_only: bool = False, bare: bool = False) -> Host:
        """Boot the host `NAME.example.net`, with both wheels or only the client's on its PATH.

        A `bare` host has no Intertie, but systemd and its own /opt, /usr/local/bin and /var/lib.
        """
        wheels = "client" if client_only else "server"
        host = Host(self._stack, self, name, None if bare else installed() / wheels)
        self.hosts.append(host)
        host.address = self.connect(host, "lan")
        host.run(f"ip route add default via {self.router.address}")
        names = self.private_names if self.has_nat else self.bed.names
        names[host.dns_name] = host.address
        self.bed.publish_names()
        return host

    def connect(self, host: Host, network: str) -> str:
        """Give a host its next interface, `eth0`, `eth1` and so on, and return its address."""
        if network not in self._networks:
            self._networks[network] = IPv4Network(f"10.0.{len(self._networks)}.0/24")
            self.router.shell(f"ip link add {network} type bridge; ip link set {network} up")
        addresses = self._networks[network]
        address = addresses[2 + self.hosts.index(host)]
        device = f"eth{Path(f'/proc/{host.pid}/net/dev').read_text().count(' eth')}"
        self._ports += 1
        self.router.shell(
            f"ip link add port{self._ports} type veth peer name {device} netns {host.pid}\n"
            f"ip link set port{self._ports} master {network} up"
        )
        host.run(
            f"ip address add {address}/{addresses.prefixlen} dev {device}; ip link set {device} up"
        )
        return str(address)

    def forward(self, port: int, host: Host, host_port: int | None = None) -> None:
        """Forward a TCP and UDP port of the public address to a host behind NAT."""
        match = f"ip daddr {self.public_address} meta l4proto {{ tcp, udp }} th dport {port}"
        target = f"{host.address}:{host_port or port}"
        self.router.shell(f"nft 'add rule ip nat inbound {match} dnat to {target}'")


class _DnsServer:
    """dnsmasq on a router. It answers without crossing the uplink, as a resolver's cache does."""

    def __init__(self, stack: ExitStack, router: Namespace, names: Path) -> None:
        self._names = names
        self._log = names.with_suffix(".log")
        names.touch()
        command = [
            *(*router.enter, "setpriv", "--pdeathsig=KILL"),
            shutil.which("dnsmasq", path=SYSTEM_PATH) or "dnsmasq",
            *("--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"),
            f"--addn-hosts={names}",
        ]
        with self._log.open("wb") as log:
            self._process = stack.enter_context(subprocess.Popen(command, stderr=log))
        stack.callback(self._process.kill)
        eventually_sync(self._loads, what="the start of dnsmasq")

    def load(self, names: dict[str, str]) -> None:
        self._names.write_text("".join(f"{address} {name}\n" for name, address in names.items()))
        before = self._loads()
        self._process.send_signal(signal.SIGHUP)
        eventually_sync(lambda: self._loads() > before, what="the reload of dnsmasq")

    def _loads(self) -> int:
        return self._log.read_text().count(f"read {self._names}")
