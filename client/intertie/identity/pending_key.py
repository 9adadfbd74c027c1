"""Store a new key on disk before requesting its certificate.

If the response is lost or the process crashes, the retry presents the same key. The issuer accepts
that as a replay, but would reject a different key.
"""

from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from intertie.base import lookup
from intertie.identity.authority import new_key
from intertie.identity.files import make_private_directory, read_private, write_private
from intertie.identity.load import key_to_pem, load_tls_key


def load_or_create_key(path: Path) -> tuple[ec.EllipticCurvePrivateKey, bool]:
    """Load the key at `path`, or create it. Also return whether it already existed."""
    if lookup.exists(path):
        return load_tls_key(path, read_private(path)), True
    make_private_directory(path.parent)
    key = new_key()
    write_private(path, key_to_pem(key), replace=False)
    return key, False
