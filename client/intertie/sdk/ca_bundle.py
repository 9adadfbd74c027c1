"""Write a trust store for stock clients, whose settings replace the default one."""

import os
import re
import ssl
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

import certifi
from cryptography.exceptions import UnsupportedAlgorithm

from intertie.base.clock import SystemClock
from intertie.base.system_trust import SYSTEM_BUNDLES
from intertie.errors import invalid
from intertie.identity.authority import constrained_trust_pem
from intertie.identity.files import write_private
from intertie.identity.hosts import check_host_syntax
from intertie.model.services import ServiceRegion

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def write_ca_bundle(directory: Path, site: ServiceRegion, trust_domain: str) -> Path:
    """Write a region's CA and the roots that this machine trusts, and return the file's path.

    The CA is trusted only for the host of `site.url`, and for the region's name in the federation.

    Raises:
        IntertieError: INVALID_FIELD if the region's address or CA is malformed.
        OSError: The file cannot be written.
    """
    try:
        host = urlsplit(site.url).hostname or ""
        check_host_syntax(host, "url")
        hosts = (host, f"scheduler.{site.region}.{trust_domain}")
        anchors = constrained_trust_pem(site.trust_pem.encode(), hosts, SystemClock().now())
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise invalid(site.region, f"has a malformed address or CA: {exc}") from None
    defaults = ssl.get_default_verify_paths()
    chosen = (*SYSTEM_BUNDLES, os.getenv("SSL_CERT_FILE"), os.getenv("REQUESTS_CA_BUNDLE"))
    # Python's HTTP clients use certifi, and macOS has no file with its roots.
    files = [Path(name) for name in (defaults.openssl_cafile, certifi.where(), *chosen) if name]
    files += sorted(Path(defaults.capath or defaults.openssl_capath).glob("*.[0-9]"))
    found = _CERTIFICATE.findall(anchors)
    for file in files:
        if file.parent != directory:  # An earlier bundle would keep removed roots for ever.
            with suppress(OSError):
                found += _CERTIFICATE.findall(file.read_bytes())
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{sha256((host + site.trust_pem).encode()).hexdigest()[:12]}.pem"
    write_private(path, b"\n".join(dict.fromkeys(found)) + b"\n")  # atomic, for running clients
    path.chmod(0o644)
    return path
