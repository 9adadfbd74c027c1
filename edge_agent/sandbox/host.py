"""Find the host's programs, system files and addresses that a sandbox needs."""

import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv6Address, IPv6Network, ip_address, ip_network
from pathlib import Path

from edge_agent.sandbox.egress import DENIED, NAMESERVER, EgressPolicy, IpNetwork
from edge_agent.supervisor.machine import linux
from intertie.base.programs import BUNDLED, python_library_path, python_variables
from serverlib.model.egress import EgressRule

_SYSTEM = ("usr", "bin", "sbin", "lib", "lib32", "lib64")
_ETC = (
    *("alternatives", "ld.so.cache", "ld.so.conf", "ld.so.conf.d", "localtime", "os-release"),
    *("ssl/certs", "ssl/cert.pem", "ssl/openssl.cnf", "pki/tls/certs", "pki/tls/cert.pem"),
    *("pki/ca-trust", "pki/tls/openssl.cnf", "crypto-policies", "protocols", "services"),
    *("mime.types", "fonts", "java-*", "python3*", "R", "OpenCL", "libibverbs.d"),
    "openmpi/openmpi-mca-params.conf",
)
"""The files of /etc that programs need and that hold no secrets."""
_MIN_SUBNET_PREFIX = 8
"""A wider route without a gateway leads to the internet, as those of a VPN do."""
_PREFIX = (
    *("pyvenv.cfg", "bin", "lib", "lib64", "include", "ssl", "share/zoneinfo"),
    "components.json",  # The bundle's `intertie` reads it.
)


def system_files() -> tuple[list[str], dict[str, str]]:
    """Return the paths of the minimal host, and the symbolic links among its top directories."""
    tops = [Path("/", name) for name in _SYSTEM]
    links = {str(path): str(path.readlink()) for path in tops if path.is_symlink()}
    paths = [*tops, *(path for pattern in _ETC for path in Path("/etc").glob(pattern))]
    return [str(path) for path in paths if path.exists() and str(path) not in links], links


def program_directories(directories: Iterable[str]) -> Iterator[str]:
    """Yield what the programs in some PATH directories need, which for Python is more than `bin`.

    That is the virtual environment and the installation that it is based on.
    """
    for directory in map(Path, directories):
        yield str(directory)
        if directory == Path(sys.executable).parent:
            yield from python_library_path()
        program = directory / "python3"
        while program.exists():
            prefix = program.parent.parent
            is_venv = (prefix / "pyvenv.cfg").exists()
            if is_venv or any(prefix.glob("lib/python3*/os.py")):
                # Not the whole prefix, which may be a home directory.
                yield from (str(prefix / name) for name in _PREFIX if prefix != prefix.parent)
            if is_venv:
                for package in filter(Path.is_symlink, prefix.glob("lib/*/site-packages/*")):
                    target = package.resolve()
                    yield str(target.parent if target.parent.name == "site-packages" else target)
            if not program.is_symlink():
                break
            program = Path(os.path.normpath(program.parent / program.readlink()))


def linked_own_python(path: str) -> list[str]:
    """Return the directory of the agent's base Python, if a program in a PATH links to it.

    Builds always see that Python, so an environment may be based on such a link.
    """
    own = Path(sys.executable).resolve()
    is_linked = any(
        each.parent.resolve() != own.parent and each.resolve() == own for each in _pythons(path)
    )
    return [str(own.parent)] if is_linked else []


def identify_pythons(path: str) -> str:
    """Return a text that changes when a Python in a PATH is added, removed or replaced.

    An environment links to its interpreter, and a build may choose any of them.
    """
    programs = dict.fromkeys(each.resolve() for each in _pythons(path) if each.exists())
    return " ".join(f"{each} {each.stat().st_mtime_ns}" for each in programs)


def with_base_pythons(path: str) -> str:
    """Add to a PATH the real directory of each Python link in it.

    uv bases no environment on a virtual one, and would download a Python that the node has.
    """
    bases = (str(each.resolve().parent) for each in _pythons(path) if each.exists())
    return ":".join(dict.fromkeys((*path.split(":"), *bases)))


def _pythons(path: str) -> list[Path]:
    return [each for part in path.split(":") for each in sorted(Path(part).glob("python3*"))]


def program_files(path: str, *modules: str) -> list[str]:
    """Return a dynamically linked program, its libraries, and last its loader. Blocks.

    `modules` are shared objects that the program loads later. Their libraries are included.
    """
    command = [path]
    # See ld.so(8).
    environment = {**python_variables(), "LD_TRACE_LOADED_OBJECTS": "1"}
    environment["LD_PRELOAD"] = ":".join(modules)
    real = BUNDLED / "lib" / Path(path).name
    if Path(path).is_relative_to(BUNDLED) and real.exists():
        path = str(real)
        command = [str(next(real.parent.glob("ld-*"))), "--library-path", str(real.parent), path]
    listing = subprocess.run(
        command, env=environment, input="", capture_output=True, text=True, check=False
    ).stdout
    libraries = re.findall(r"^\t(?:.* => )?(/.*) \(0x", listing, re.MULTILINE)
    return [path, *sorted(libraries, key=lambda each: "/ld-" in each)]


def mount_of(path: str) -> tuple[int, str]:
    """Return the ID and the mount point of the mount that has a real path, without accessing it."""
    found = (0, "/")
    for point, (number, _) in linux.mounts().items():
        if len(point) >= len(found[1]) and f"{path}/".startswith(f"{point}/"):
            found = (number, point)
    return found


def has_mounts_below(directory: str) -> bool:
    """Return whether another file system is mounted somewhere below a real path."""
    return any(point.startswith(f"{directory}/") for point in linux.mounts())


def load_policy(rules: tuple[EgressRule, ...], *, is_restricted: bool = False) -> EgressPolicy:
    """Return the egress policy with the current addresses of the host and the rules. Blocks."""
    local = re.findall(r"-- (\S+)\n\s+/32 host LOCAL", read_text("/proc/net/fib_trie"))
    version6 = re.findall(r"^\w{32}", read_text("/proc/net/if_inet6"), re.MULTILINE)
    addresses = {*map(ip_address, local), *(IPv6Address(int(each, 16)) for each in version6)}
    resolved = {}
    for rule in rules:
        with suppress(OSError):
            if rule.host is not None:
                found = socket.getaddrinfo(rule.host, None, type=socket.SOCK_STREAM)
                resolved[rule.host] = tuple(str(each[4][0]).partition("%")[0] for each in found)
    return EgressPolicy(rules, frozenset(addresses), resolved, is_restricted, connected_subnets())


def connected_subnets() -> frozenset[IpNetwork]:
    """Return the public networks that any routing table reaches without a gateway. Blocks."""
    found: list[IpNetwork] = []
    for leaf in read_text("/proc/thread-self/net/fib_trie").split("|-- ")[1:]:
        lengths = re.findall(r"/(\d+) (?:link UNICAST|host LOCAL)", leaf)
        found += [ip_network(f"{leaf.split()[0]}/{length}") for length in lengths]
    routes = read_text("/proc/thread-self/net/ipv6_route")
    for address, length in re.findall(r"^(\w{32}) (\w\w) \w+ \w+ 0{32} ", routes, re.MULTILINE):
        found.append(IPv6Network((int(address, 16), int(length, 16))))
    return frozenset(
        subnet
        for subnet in found
        if subnet.prefixlen >= _MIN_SUBNET_PREFIX
        if not any(subnet[0] in each and subnet[-1] in each for each in DENIED)
    )


def name_files(
    policy: EgressPolicy, hostname: str | None, ranks: Sequence[str] = ()
) -> dict[str, str]:
    """Return /etc/hosts and /etc/resolv.conf.

    `hostname` is None on the host's network. `ranks` has the lines for a gang, which include it.
    """
    hosts, resolver = read_text("/etc/hosts"), read_text("/etc/resolv.conf")
    if hostname is not None:
        kept = [line for line in hosts.splitlines() if _is_reachable(line, policy)]
        if policy.is_restricted:  # There is no DNS.
            found = ((name, at) for name, each in policy.resolved.items() for at in each)
            kept += [f"{address} {name}" for name, address in found if ":" not in address]
        own = ["127.0.0.1 localhost", *ranks] if ranks else [f"127.0.0.1 localhost {hostname}"]
        hosts = "\n".join([*own, "::1 ip6-localhost", *kept, ""])
        options = re.findall(r"^(?:search|options)\s.*", resolver, re.MULTILINE)
        resolver = "\n".join([f"nameserver {NAMESERVER}", *options, ""])
    return {"/etc/hosts": hosts, "/etc/resolv.conf": resolver}


def _is_reachable(hosts_line: str, policy: EgressPolicy) -> bool:
    ports = {443, *(rule.first_port for rule in policy.rules)}
    try:
        return any(policy.allows(hosts_line.split()[0], port) for port in ports)
    except IndexError, ValueError:
        return False


def read_text(path: str | Path) -> str:
    """Return the first MiB of a file, or "" if it cannot be read."""
    try:
        with Path(path).open(encoding="utf-8", errors="replace") as file:
            return file.read(1 << 20)
    except OSError:
        return ""
