"""Write a trust store for stock clients, whose settings replace the default one."""

import os
import re
import ssl
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import certifi

from intertie.base.system_trust import SYSTEM_BUNDLES
from intertie.identity.files import write_private

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def write_ca_bundle(directory: Path, trust_pem: str) -> Path:
    """Write a region's CA and the roots that this machine trusts, and return the file's path.

    Raises:
        OSError: The file cannot be written.
    """
    defaults = ssl.get_default_verify_paths()
    chosen = (*SYSTEM_BUNDLES, os.getenv("SSL_CERT_FILE"), os.getenv("REQUESTS_CA_BUNDLE"))
    # Python's HTTP clients use certifi, and macOS has no file with its roots.
    files = [Path(name) for name in (defaults.openssl_cafile, certifi.where(), *chosen) if name]
    files += sorted(Path(defaults.capath or defaults.openssl_capath).glob("*.[0-9]"))
    found = _CERTIFICATE.findall(trust_pem.encode())
    for file in files:
        if file.parent != directory:  # An earlier bundle would keep removed roots for ever.
            with suppress(OSError):
                found += _CERTIFICATE.findall(file.read_bytes())
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{sha256(trust_pem.encode()).hexdigest()[:12]}.pem"
    write_private(path, b"\n".join(dict.fromkeys(found)) + b"\n")  # atomic, for running clients
    path.chmod(0o644)
    return path
