"""Follow pinned keys to their successors (docs/billing/metering.md#key-successions).

A verifier trusts its pinned keys and each key that a signed statement names as their successor.
It stops if a key has two successors, unless the root CA has revoked that key. There are two
statements:

- A rotation is a signed note in which a key names its successor (`log.rotation`).
- A replacement is an X.509 certificate (RFC 5280) of the root CA for the new key. Its URIs name
  the key that it succeeds, and the keys that it revokes. A revoked key counts for nothing, because
  its thief can put any date into a document.
"""

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log.note import ED25519_NOTE, NoteKey
from intertie.billing.metering.log.rotation import open_rotation
from intertie.billing.metering.log.trust import Trust

GRANT_KEY_NAME = "grant"
"""The name of the key for grants and statements, where a statement needs its vkey."""
SUCCEEDS_URI = "intertie:succeeds:"
REVOKES_URI = "intertie:revokes:"


@dataclass(frozen=True, slots=True)
class Succession:
    """One statement. `text` is the note or the PEM certificate, and only the latter can revoke."""

    old: NoteKey
    new: NoteKey
    revoked: frozenset[NoteKey]
    text: str = field(compare=False)
    certificate: x509.Certificate | None = field(default=None, compare=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a statement. The issuer of a certificate is not checked. Raises MeteringError."""
        if not text.startswith("-----BEGIN CERTIFICATE-----"):
            old, new = open_rotation(text)
            return cls(old, new, frozenset(), text)
        try:
            certificate = x509.load_pem_x509_certificate(text.encode())
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
            uris = names.value.get_values_for_type(x509.UniformResourceIdentifier)
            (old,) = _keys_in(uris, SUCCEEDS_URI)
            public = certificate.public_key()
        except Exception:  # noqa: BLE001 - the errors of the X.509 parser share no other base class
            public = None
        if not isinstance(public, Ed25519PublicKey):
            raise MeteringError(ErrorCode.BAD_NOTE, "expected the certificate of a signing key")
        new = NoteKey(old.name, old.kind, public.public_bytes_raw())
        return cls(old, new, frozenset(_keys_in(uris, REVOKES_URI)), text, certificate)

    def is_authentic(self, roots_pem: bytes) -> bool:
        """Return whether it is a rotation, or was signed by a root itself.

        An intermediate CA does not count, because it is stolen together with the signing keys.
        """
        if self.certificate is None:
            return True
        try:
            roots = x509.load_pem_x509_certificates(roots_pem)
        except ValueError:
            return False
        for root in roots:
            with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
                self.certificate.verify_directly_issued_by(root)
                return True
        return False


@dataclass(frozen=True, slots=True)
class Successions:
    """What a verifier has learned.

    Attributes:
        accepted: The authentic statements.
        unverified: Certificates that no known root has signed.
    """

    accepted: tuple[Succession, ...] = ()
    unverified: tuple[Succession, ...] = ()

    @classmethod
    def restore(cls, texts: Iterable[str]) -> Self:
        """Read the verifier's own `texts` again. Their root may have been retired since."""
        return cls(tuple(map(Succession.parse, texts)))

    @property
    def texts(self) -> tuple[str, ...]:
        """The accepted statements, to store or to send."""
        return tuple(each.text for each in self.accepted)

    @property
    def revoked(self) -> frozenset[NoteKey]:
        """The keys that the root CA has revoked."""
        return frozenset(key for each in self.accepted for key in each.revoked)

    def extended(self, texts: Iterable[str], roots_pem: bytes) -> "Successions":
        """Add statements from an untrusted source. A malformed one proves nothing."""
        accepted = dict.fromkeys(self.accepted)
        unverified = list(self.unverified)
        known = set(self.texts)
        for text in (text for text in texts if text not in known):
            with suppress(MeteringError):
                succession = Succession.parse(text)
                if succession.is_authentic(roots_pem):
                    accepted.setdefault(succession)
                else:
                    unverified.append(succession)
        return Successions(tuple(accepted), tuple(unverified))

    def follow(self, pinned: Sequence[NoteKey]) -> tuple[NoteKey, ...]:
        """Return the keys to trust, oldest first, given the pinned keys of one signer in order.

        Raises:
            MeteringError: key_fork if a key has two successors, or unknown_root if a revocation
                cannot be checked.
        """
        revoked = self.revoked
        chain = self._replacement_of(pinned) or [key for key in pinned if key not in revoked]
        successors_of: dict[NoteKey, set[NoteKey]] = {}
        for each in self.accepted:
            if each.new not in revoked:
                successors_of.setdefault(each.old, set()).add(each.new)
        for key in chain:  # The chain grows during the loop.
            successors = successors_of.get(key, set())
            unseen = successors.difference(chain)
            if unseen and key != chain[-1]:
                # The pinned file already names another key after this one.
                successors = successors | {chain[chain.index(key) + 1]}
            if len(successors) > 1:
                raise _fork_error(key, successors)
            chain += unseen
        if any(each.revoked.intersection(chain) for each in self.unverified):
            raise MeteringError(
                ErrorCode.UNKNOWN_ROOT,
                f"a certificate revokes the key {chain[0].vkey}, but no known root CA signed it",
                remedy="Use the federation's trust.pem. `bill verify` takes it as --root. If that "
                "root was retired, pin the current keys (intertie bill metering trust).",
            )
        return tuple(chain)

    def statement_keys(self, pinned: Iterable[StatementKey]) -> tuple[StatementKey, ...]:
        """Like `follow`, for the keys that sign grants and statements."""
        followed = self.follow([grant_note_key(key) for key in pinned])
        return tuple(StatementKey(key.public) for key in followed)

    def trust(self, pinned: Trust) -> Trust:
        """Like `follow`, for all logs and witnesses of a trust file."""
        origins = dict.fromkeys(key.name for key in pinned.logs)
        logs = [key for origin in origins for key in self.follow(pinned.log_keys(origin))]
        followed: dict[str, tuple[NoteKey, ...]] = {}
        for key_name in {key.name for key in pinned.witnesses.values()}:
            # A trust file lists each key of a witness under a name of its own.
            names = [name for name, key in pinned.witnesses.items() if key.name == key_name]
            owners = {key: name for name in names for key in pinned.witness_keys(name)}
            chain = self.follow(list(owners))
            for name in names:
                followed[name] = tuple(key for key in chain if owners.get(key, names[-1]) == name)
        return replace(pinned, logs=tuple(logs), followed=followed)

    def _replacement_of(self, pinned: Sequence[NoteKey]) -> list[NoteKey]:
        """Return the one key that the root CA has put in the place of pinned keys, or nothing."""
        revoking = [each for each in self.accepted if each.revoked.intersection(pinned)]
        replacements = {each.new for each in revoking} - self.revoked
        if len(replacements) > 1:
            raise _fork_error(pinned[0], replacements)
        return list(replacements)


def grant_note_key(key: StatementKey) -> NoteKey:
    """Return a key for grants and statements in the form that successions name."""
    return NoteKey(GRANT_KEY_NAME, ED25519_NOTE, key.public)


def encode_statements(texts: Iterable[str]) -> bytes:
    """Return the content of a file of successions: a JSON array of strings."""
    return json.dumps(list(texts), indent=0).encode() + b"\n"


def decode_statements(data: bytes, source: str) -> list[str]:
    """Parse a file of successions, which `source` names in errors. Raises MeteringError."""
    with suppress(ValueError):
        texts = json.loads(data)
        if isinstance(texts, list) and all(isinstance(text, str) for text in texts):
            return texts
    raise MeteringError(ErrorCode.BAD_NOTE, f"{source}: expected a JSON array of key successions")


def _keys_in(uris: Iterable[str], prefix: str) -> list[NoteKey]:
    return [NoteKey.parse(uri.removeprefix(prefix)) for uri in uris if uri.startswith(prefix)]


def _fork_error(key: NoteKey, successors: Iterable[NoteKey]) -> MeteringError:
    named = " and ".join(sorted(each.vkey for each in successors))
    return MeteringError(
        ErrorCode.KEY_FORK,
        f"the key {key.vkey} has two successors, {named}, so it may have been stolen",
        remedy="Keep the statements as evidence. Ask the federation's administrator to follow "
        "'A signing key was stolen' in docs/operate/runbooks.md.",
    )
