"""The federation's keys, stored in `keys_dir` with mode 0600 and created on first start.

    witness.key    Ed25519 seed; cosigns log checkpoints      witness.vkey  public key
    grant.key      Ed25519 seed; signs grants and statements  grant.pub     public key
    token.key      32 bytes; authenticates page and watch tokens
    principal.key  32 bytes; derives pseudonyms of users
    secret.key     32 bytes; encrypts the secrets of projects

All replicas share one set of keys. A rotation leaves these files alone: it stores the successors of
witness.key and grant.key in the store (`signing_keys`).
"""

import hashlib
import hmac
import os
from dataclasses import dataclass, field
from pathlib import Path

from federation.domain.key_pair import KeyPair
from intertie.base.interfaces import IdSource
from intertie.billing.metering.dsse import StatementSigner
from intertie.identity.files import (
    FEDERATION_KEYS,
    load_or_create_secret,
    make_private_directory,
    write_private,
)
from serverlib.metering.witness import WitnessKeys


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of a federation. `SigningKeys` switches `witness` and `statements` to successors."""

    witness: WitnessKeys
    statements: StatementSigner
    first: KeyPair
    tokens: bytes = field(repr=False)
    principals: bytes = field(repr=False)
    secrets: bytes = field(repr=False)

    def principal_of(self, identity: str) -> str:
        """Return the stable pseudonym that represents an identity in usage records."""
        digest = hmac.new(self.principals, identity.encode(), hashlib.sha256).hexdigest()
        return f"p-{digest[:24]}"


def load_keys(directory: Path, trust_domain: str, ids: IdSource) -> Keys:
    """Load the keys, creating any that are missing. Raises CONFIG_INVALID for a bad file."""
    make_private_directory(directory)
    secrets = {
        name: load_or_create_secret(directory / f"{name}.key", ids) for name in FEDERATION_KEYS
    }
    first = KeyPair(trust_domain, secrets["grant"], secrets["witness"])
    keys = Keys(
        WitnessKeys(first.witness, (first.witness.key,)),
        StatementSigner.from_seed(first.grant_seed),
        first,
        secrets["token"],
        secrets["principal"],
        secrets["secret"],
    )
    if os.access(directory, os.W_OK):  # These copies are only for the operator.
        write_private(directory / "witness.vkey", first.witness.key.vkey.encode() + b"\n")
        write_private(directory / "grant.pub", keys.statements.key.public.hex().encode() + b"\n")
    return keys
