"""The federation's keys, stored in `keys_dir` with mode 0600 and created on first start.

    witness.key    Ed25519 seed; cosigns log checkpoints      witness.vkey  public key
    grant.key      Ed25519 seed; signs grants and statements  grant.pub     public key
    token.key      32 bytes; authenticates page and watch tokens
    principal.key  32 bytes; derives pseudonyms of users
    secret.key     32 bytes; encrypts the secrets of projects

All replicas share one set of keys.
"""

import hashlib
import hmac
import os
from dataclasses import dataclass, field
from pathlib import Path

from intertie.base.interfaces import IdSource
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, Signer
from intertie.identity.files import (
    FEDERATION_KEYS,
    load_or_create_secret,
    make_private_directory,
    write_private,
)


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of a federation."""

    witness: Signer
    statements: StatementSigner
    tokens: bytes = field(repr=False)
    principals: bytes = field(repr=False)
    secrets: bytes = field(repr=False)

    def principal_of(self, identity: str) -> str:
        """Return the stable pseudonym that represents an identity in usage records."""
        digest = hmac.new(self.principals, identity.encode(), hashlib.sha256).hexdigest()
        return f"p-{digest[:24]}"


def witness_name(trust_domain: str) -> str:
    """Return the name of the federation's witness key."""
    return f"{trust_domain}/witness"


def load_keys(directory: Path, trust_domain: str, ids: IdSource) -> Keys:
    """Load the keys, creating any that are missing. Raises CONFIG_INVALID for a bad file."""
    make_private_directory(directory)
    secrets = {
        name: load_or_create_secret(directory / f"{name}.key", ids) for name in FEDERATION_KEYS
    }
    keys = Keys(
        Signer.from_seed(witness_name(trust_domain), secrets["witness"], ED25519_COSIGNATURE),
        StatementSigner.from_seed(secrets["grant"]),
        secrets["token"],
        secrets["principal"],
        secrets["secret"],
    )
    if os.access(directory, os.W_OK):  # These copies are only for the operator.
        write_private(directory / "witness.vkey", keys.witness.key.vkey.encode() + b"\n")
        write_private(directory / "grant.pub", keys.statements.key.public.hex().encode() + b"\n")
    return keys
