"""Connect a sandbox to the host's network with a veth pair and NAT. Needs root.

Each sandbox has its own interface, address and nftables table on the host. None of them needs a
cleanup. The interface dies with the sandbox's namespace. The table has the `owner` flag (Linux
5.12), so it lives as long as the netlink socket that created it, and `nft flush ruleset` skips it.
On older kernels, a Unix socket has the table's name instead. Whoever lists the tables next deletes
those whose name is free.

Replies need forwarding on the host's other interfaces. Where it was off, routing rules limit it to
packets for sandboxes. The rules also record which interfaces `restore_forwarding` must reset.
"""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from edge_agent.supervisor.machine import linux, procfs

ANNOTATION: Final = "intertie.veth"
"""The OCI annotation with a `VethSpec` as JSON."""
OWNER_ANNOTATION: Final = "intertie.veth-owner"
"""The OCI annotation with the arguments of `record_owner` as JSON."""
PREFIX: Final = "itie"
"""The start of the names of the host's interfaces and tables."""
NETWORK: Final = "169.254.208.0/20"
HOST_ADDRESS: Final = "169.254.208.1"
OVERLAY_INTERFACE: Final = "gang0"
OWNED_TABLES_SINCE: Final = (5, 12)
_VXLAN_HEADER_BYTES: Final = 50
_ADDRESSES: Final = 4_093
_PASS_PRIORITY, _DROP_PRIORITY = 32_700, 32_701
_LOCK: Final = "/run/intertie-network.lock"
_SYSCTL: Final = "/proc/sys/net"
_SIOCGIFMTU: Final = 0x8921
_IP_MTU: Final = 14
_OWN_NAMESPACE: Final = "/proc/self/ns/net"
_PROBE_TIMEOUT_S: Final = 1.5
"""Allows one retransmission. The kernel answers at once, however loaded the host is."""


class OverlaySpec(NamedTuple):
    """How to connect a sandbox to the other ranks of its gang."""

    bridge: str
    """Path of bridge(8)."""
    options: str
    """The options of its VXLAN interface, as for ip-link(8)."""
    setup: str
    """The commands of ip(8) for the sandbox's namespace."""
    peers: str
    """The commands of bridge(8) for the sandbox's namespace."""


class VethSpec(NamedTuple):
    """How to connect a sandbox. In the texts, `$link` is its interface on the host, and `$address`
    is its address.
    """

    ip: str
    """Path of ip(8)."""
    interface: str
    """The name of the interface in the sandbox."""
    host_chains: str
    """The content of its table on the host."""
    setup: str
    """The commands of ip(8) for the sandbox's namespace."""
    rules: str
    """The commands of nft(8) for the sandbox's namespace, apart from the egress filter."""
    overlay: OverlaySpec | None = None
    peers: Sequence[str] = ()
    """The addresses of the other hosts of its gang."""

    @classmethod
    def parse(cls, text: str) -> VethSpec:
        """Read a spec that was written as JSON."""
        spec = cls(*json.loads(text))
        return spec._replace(overlay=OverlaySpec(*spec.overlay)) if spec.overlay else spec


class VethPair(NamedTuple):
    """The host's side of a connection. Closing `owner` releases the table."""

    name: str
    address: str
    owner: socket.socket

    def fill(self, text: str) -> str:
        """Replace the placeholders in a text of `VethSpec`."""
        return text.replace("$link", self.name).replace("$address", self.address)


def create(spec: VethSpec, namespace: str) -> VethPair:
    """Connect the network namespace at a path to that of this process. Raises OSError."""
    with _locked():
        # Connection tracking remembers an address for a while, so avoid those of recent runs.
        names = {name for _, name in socket.if_nameindex()} | _live_tables()
        numbers = (2 + (os.getpid() + step) % _ADDRESSES for step in range(_ADDRESSES))
        number = next((each for each in numbers if f"{PREFIX}{each}" not in names), None)
        if number is None:
            raise OSError(errno.EADDRNOTAVAIL, f"all addresses of {NETWORK} are in use")
        name, address = f"{PREFIX}{number}", f"169.254.{208 + number // 256}.{number % 256}"
        chains = spec.host_chains.replace("$link", name).replace("$address", address)
        link = VethPair(name, address, _create_owned_table(name, chains))
        try:
            _add_interface(spec, link, namespace)
        except OSError:
            link.owner.close()
            raise
    return link


def configure(spec: VethSpec, link: VethPair) -> None:
    """Send the sandbox's traffic through the link. Call it in the sandbox's namespace."""
    nft(link.fill(spec.rules))
    if spec.overlay:
        _ip(spec.ip, spec.overlay.setup)
        _ip(spec.overlay.bridge, link.fill(spec.overlay.peers))
    _ip(spec.ip, link.fill(spec.setup))


def record_owner(directory: str, run: str) -> None:
    """Link the sandbox's address to the name of its run. Call it in the sandbox's namespace."""
    with socket.socket(type=socket.SOCK_DGRAM) as unused:
        unused.connect((HOST_ADDRESS, 9))
        path = f"{directory}/{unused.getsockname()[0]}"
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    os.symlink(run, path)


def probe(spec: VethSpec) -> None:
    """Raise OSError unless the host forwards a sandbox's connection. Nothing leaves the host.

    A second namespace stands in for the internet.
    """
    host = f"/proc/{os.getpid()}/fd/{os.open(_OWN_NAMESPACE, os.O_RDONLY)}"
    ends = []
    with contextlib.ExitStack() as stack:
        for side in (spec, spec._replace(host_chains="", rules="")):
            linux.unshare(linux.CLONE_NEWNET)
            inside = f"/proc/{os.getpid()}/fd/{os.open(_OWN_NAMESPACE, os.O_RDONLY)}"
            end = stack.enter_context(socket.socket())
            linux.enter_namespace(host)
            link = create(side, inside)
            stack.enter_context(link.owner)
            linux.enter_namespace(inside)
            configure(side, link)
            ends.append(end)
        _ip(spec.ip, f"link add {OVERLAY_INTERFACE} type vxlan id 1 dstport 4789")  # for gangs
        client, server = ends
        server.bind((link.address, 443))
        server.listen()
        client.settimeout(_PROBE_TIMEOUT_S)
        if client.connect_ex(server.getsockname()):
            message = (
                "the host's firewall does not forward packets, as with Docker, ufw or firewalld; "
                f"let it forward from and to the interfaces {PREFIX}*, and restart the agent"
            )
            raise OSError(errno.EHOSTUNREACH, message)


def restore_forwarding(ip: str) -> None:
    """Undo the changes to the host, unless a sandbox of any agent needs them. Raises OSError."""
    with _locked():
        tables = _live_tables()
        guarded = _guarded_interfaces(ip)
        # Other software has made the host a router since, and the rules would drop its packets.
        is_router = procfs.read(f"{_SYSCTL}/ipv4/ip_forward").strip() == b"1"
        if not guarded or (tables and not is_router):
            return
        for name in guarded:
            if not is_router:
                with contextlib.suppress(FileNotFoundError):
                    _set(f"ipv4/conf/{name}/forwarding", 0)
            _ip(ip, *(f"rule delete {rule}" for rule in reversed(_guard_rules(name))))


def _add_interface(spec: VethSpec, link: VethPair, namespace: str) -> None:
    ip, uplinks = spec.ip, _uplinks()
    mtu = min((_mtu(name) for name, is_default in uplinks.items() if is_default), default=1500)
    gang_mtu = min(map(_path_mtu, spec.peers), default=mtu)
    if not spec.overlay:  # Any traffic between ranks then passes through the pair itself.
        mtu = gang_mtu
    # udev would replace a random MAC address after the sandbox has learned it.
    mac = "02:00:" + socket.inet_aton(link.address).hex(":")
    peer = f"peer name {spec.interface} mtu {mtu} netns {namespace}"
    _ip(ip, f"link add {link.name} address {mac} mtu {mtu} type veth {peer}")
    if spec.overlay:
        inside = f"{OVERLAY_INTERFACE} mtu {gang_mtu - _VXLAN_HEADER_BYTES} netns {namespace}"
        _ip(ip, f"link add {inside} type vxlan {spec.overlay.options}")
    with contextlib.suppress(FileNotFoundError):
        _set(f"ipv6/conf/{link.name}/disable_ipv6", 1)
    _set(f"ipv4/conf/{link.name}/forwarding", 1)
    closed = [
        name
        for name in sorted(uplinks)
        if procfs.read(f"{_SYSCTL}/ipv4/conf/{name}/forwarding").strip() == b"0"
    ]
    unguarded = set(closed) - _guarded_interfaces(ip) if closed else ()
    _ip(
        ip,
        f"address add {HOST_ADDRESS} peer {link.address} dev {link.name} scope link",
        f"link set {link.name} up",
        *(f"rule add {rule}" for name in unguarded for rule in _guard_rules(name)),
    )
    for name in closed:
        _set(f"ipv4/conf/{name}/forwarding", 1)


def _uplinks() -> dict[str, bool]:
    """Return the host's interfaces that have routes, and whether each has a default route."""
    uplinks: dict[str, bool] = {}
    with open("/proc/net/route", "rb") as file:
        for route in map(bytes.split, file.readlines()[1:]):
            name, mask = os.fsdecode(route[0]), int(route[7], 16)
            if name not in ("lo", "*") and not name.startswith(PREFIX):
                uplinks[name] = uplinks.get(name, False) or mask == 0
    return uplinks


def _guard_rules(interface: str) -> tuple[str, str]:
    """The rules for the host's own addresses have priority 0, so these see only other packets.

    systemd-networkd removes rules that it does not know, unless their protocol is `kernel`.
    """
    to_sandbox = f"to {NETWORK} lookup main suppress_prefixlength 31"
    return (
        f"priority {_PASS_PRIORITY} iif {interface} {to_sandbox} protocol kernel",
        f"priority {_DROP_PRIORITY} iif {interface} blackhole protocol kernel",
    )


def _guarded_interfaces(ip: str) -> set[str]:
    rules = json.loads(_ip(ip, f"rule list priority {_DROP_PRIORITY}") or "[]")
    return {rule["iif"] for rule in rules if "iif" in rule and rule.get("action") == "blackhole"}


def _mtu(interface: str) -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        reply = fcntl.ioctl(any_socket, _SIOCGIFMTU, struct.pack("40s", os.fsencode(interface)))
    return min(int(struct.unpack_from("16si", reply)[1]), 65_535)


def _path_mtu(address: str) -> int:
    """Return the MTU of the route to an address. Nothing is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unused:
        unused.connect((address, 9))
        return unused.getsockopt(socket.IPPROTO_IP, _IP_MTU)


def _set(sysctl: str, value: int) -> None:
    with open(f"{_SYSCTL}/{sysctl}", "wb") as file:
        file.write(b"%d" % value)


@contextlib.contextmanager
def _locked() -> Iterator[None]:
    """Exclude the other agents and launchers of this host."""
    with open(os.open(_LOCK, os.O_RDONLY | os.O_CREAT, 0o600), "rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _ip(program: str, *commands: str) -> str:
    """Run commands of ip(8) or bridge(8), and return their output. Raises OSError."""
    batch = "\n".join((*commands, ""))
    with open(linux.memory_file(batch), "rb") as script, open(linux.memory_file(), "rb") as output:
        streams = enumerate((script, output, output))
        actions = [(os.POSIX_SPAWN_DUP2, file.fileno(), number) for number, file in streams]
        pid = os.posix_spawn(program, [program, "-json", "-batch", "-"], {}, file_actions=actions)
        status = os.waitpid(pid, 0)[1]
        text = os.fsdecode(os.pread(output.fileno(), 1 << 20, 0))
    if status:
        raise OSError(errno.EIO, f"ip: {' '.join(text.split())[:300]}")
    return text.strip()


def _live_tables() -> set[str]:
    """Delete the tables whose sandbox has ended, and return the others. Needs the lock."""
    names = {word for word in nft("list tables ip").split() if word.startswith(PREFIX)}
    if linux.KERNEL < OWNED_TABLES_SINCE:
        for name in sorted(names):
            with contextlib.suppress(OSError), _reserve(name):
                nft(f"delete table ip {name}")
                names.remove(name)
    return names


def _reserve(name: str) -> socket.socket:
    """Return a socket with an abstract address (unix(7)). Raises OSError if that is in use."""
    return socket.create_server(f"\0{name}", family=socket.AF_UNIX, backlog=0)


def nft(commands: str) -> str:
    """Run nftables commands in this process, and return their output. Raises OSError."""
    with _nftables(commands) as output:
        return output


def _create_owned_table(name: str, chains: str) -> socket.socket:
    """Create a table, and return the socket that owns it.

    libnftables does not expose its socket. The kernel gives it the lowest free descriptor, so no
    other thread may open a file meanwhile.
    """
    if linux.KERNEL < OWNED_TABLES_SINCE:
        nft(f"table ip {name} {{\n{chains}}}")
        return _reserve(name)
    lowest = os.dup(0)
    os.close(lowest)
    with _nftables(f"table ip {name} {{\nflags owner\n{chains}}}"):
        owner = socket.socket(fileno=os.dup(lowest))
    assert owner.family == socket.AF_NETLINK, "libnftables opens its socket first"
    return owner


@contextlib.contextmanager
def _nftables(commands: str) -> Iterator[str]:
    """Run commands with libnftables(3), and yield their output while its socket is open."""
    library = ctypes.CDLL("libnftables.so.1")
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_output_buffer.restype = ctypes.c_char_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
    context = ctypes.c_void_p(library.nft_ctx_new(0))
    try:
        library.nft_ctx_buffer_output(context)
        library.nft_ctx_buffer_error(context)
        if library.nft_run_cmd_from_buffer(context, commands.encode()):
            text = os.fsdecode(library.nft_ctx_get_error_buffer(context)).replace("^", "")
            raise OSError(errno.EIO, f"nft: {' '.join(text.split())[:300]}")
        yield os.fsdecode(library.nft_ctx_get_output_buffer(context))
    finally:
        library.nft_ctx_free(context)
