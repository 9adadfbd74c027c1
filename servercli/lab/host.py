"""The ports, subnets and console certificate of a lab's head."""

import socket
import sys
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Network, ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.errors import Reason, error, invalid
from intertie.identity.authority import is_address
from intertie.identity.files import write_private
from intertie.identity.pending_key import load_or_create_key
from intertie.transport.renewal import hosts_of
from serverlib.model.egress import GANG_PORTS

_CONNECT_TIMEOUT_S = 5
_MOVE_PORTS = "Stop the program that `ss -ltnp` names, or add --port-offset 100."
_NAME = x509.Name.from_rfc4514_string("CN=Intertie console")
_CERTIFICATE_LIFETIME = timedelta(days=825)
"""The longest that macOS accepts."""


def check_ports(host: str, ports: Iterable[int], if_used: str = _MOVE_PORTS) -> None:
    """Raise an error unless the TCP ports are free, and `host` leads to them. 0 is any port."""
    for port in ports:
        try:
            listener = socket.create_server(("", port))
        except OSError:
            raise error(Reason.CONFIG_INVALID, f"Port {port} is in use.", remedy=if_used) from None
        address = (host, listener.getsockname()[1])
        listener.settimeout(_CONNECT_TIMEOUT_S)
        try:
            with listener, socket.create_connection(address, _CONNECT_TIMEOUT_S):
                listener.accept()[0].close()
        except OSError as exc:
            problem = f"{host}:{address[1]} does not lead to this machine: {exc.strerror or exc}."
            remedy = "Use its DNS name, or an IPv4 address from `hostname -I`. Check the firewall."
            raise invalid("--host", problem, remedy=remedy) from None


def subnet_rules() -> list[str]:
    """Return egress rules for the IPv4 subnets of this machine, without the ports of gangs."""
    rules = set()
    for line in Path("/proc/net/route").read_text().splitlines()[1:]:
        _, destination, gateway, _, _, _, _, mask, *_ = line.split()
        address = int(destination, 16).to_bytes(4, sys.byteorder)
        subnet = IPv4Network((address, int(mask, 16).bit_count()))
        # The default route of a VPN has no gateway either, and clouds keep metadata link-local.
        if not int(gateway, 16) and subnet.prefixlen >= 8 and not subnet.is_link_local:
            rules.add(f"{subnet}:0-{GANG_PORTS.start - 1}")
    return sorted(rules)


def ensure_certificate(cert_file: Path, key_file: Path, host: str) -> str:
    """Write a self-signed certificate if one is needed. Return the file's SHA-256 fingerprint."""
    now = datetime.fromtimestamp(SystemClock().now().utc_ms / 1000, UTC)
    if not lookup.exists(cert_file) or _is_outdated(cert_file, host, now):
        key, _ = load_or_create_key(key_file)
        subject = x509.IPAddress(ip_address(host)) if is_address(host) else x509.DNSName(host)
        start = now - timedelta(days=1)
        certificate = (
            x509.CertificateBuilder(_NAME, _NAME, key.public_key(), x509.random_serial_number())
            .not_valid_before(start)
            .not_valid_after(start + _CERTIFICATE_LIFETIME)
            .add_extension(x509.SubjectAlternativeName([subject]), critical=False)
            .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
            .sign(key, hashes.SHA256())
        )
        write_private(cert_file, certificate.public_bytes(serialization.Encoding.PEM))
    return x509.load_pem_x509_certificate(cert_file.read_bytes()).fingerprint(hashes.SHA256()).hex()


def _is_outdated(cert_file: Path, host: str, now: datetime) -> bool:
    pem = cert_file.read_bytes()
    certificate = x509.load_pem_x509_certificate(pem)
    if certificate.issuer != _NAME:  # The owner's own certificate is never replaced.
        return False
    return host not in hosts_of(pem) or certificate.not_valid_after_utc < now + timedelta(days=30)
