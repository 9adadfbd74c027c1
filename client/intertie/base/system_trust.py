"""The CAs that this host trusts. A Python with its own OpenSSL, as from conda, looks elsewhere."""

import os
import ssl
from pathlib import Path

SYSTEM_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
"""Where Debian and Red Hat keep them."""


def system_ca_file() -> str | None:
    """Return `SSL_CERT_FILE` if it is set, or else the host's PEM bundle, or else Python's."""
    bundles = () if "SSL_CERT_FILE" in os.environ else SYSTEM_BUNDLES
    return next(filter(os.path.isfile, bundles), ssl.get_default_verify_paths().cafile)


def system_tls_context(ca_file: str = "", *, added_pem: str = "") -> ssl.SSLContext:
    """Return a client's context that trusts only `ca_file`, or else the host's and Python's CAs."""
    context = ssl.create_default_context(cafile=ca_file or None)
    if not ca_file and (bundle := system_ca_file()):
        context.load_verify_locations(bundle)
    if added_pem:
        context.load_verify_locations(cadata=added_pem)
    return context


def write_trusted_cas(path: Path, added_pem: str) -> None:
    """Atomically write a world-readable bundle of the host's CAs and further ones."""
    bundle = system_ca_file()
    system = Path(bundle).read_bytes() if bundle else b""
    content = system if added_pem.encode() in system else system + b"\n" + added_pem.encode()
    if path.exists() and path.read_bytes() == content:
        return  # A restart must work on a full disk.
    unfinished = path.with_suffix(".new")
    unfinished.write_bytes(content)
    unfinished.chmod(0o644)
    unfinished.replace(path)
