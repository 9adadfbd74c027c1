"""Rotate the federation's signing keys (docs/operate/signing-keys.md)."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from intertie.api.metering.v1 import key_service_pb2 as pb
from intertie.api.metering.v1.key_service_pb2_grpc import KeyServiceStub
from intertie.base.clock import SystemClock
from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.succession import REVOKES_URI, SUCCEEDS_URI
from intertie.identity.authority import Authority
from intertie.sdk.connection import Connection

_NEVER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280, section 4.1.2.5


@dataclass(frozen=True, slots=True)
class RegionWithoutKeys:
    """A region that has not accepted new keys, or has not yet `reported` any to this leader."""

    region: str
    software: str
    connected: bool
    reported: bool


@dataclass(frozen=True, slots=True)
class KeyRotation:
    """The newest grant key and witness key, and the regions that keep them from being used."""

    keys: tuple[NoteKey, ...]
    in_use: bool
    waiting_regions: tuple[RegionWithoutKeys, ...]


class SigningKeyClient:
    """Calls KeyService as an administrator. The caller owns and closes the connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def get(self) -> KeyRotation:
        """Return the state of the last rotation."""
        return _from_pb(await self._get())

    async def rotate(self, root: Authority | None = None, *, revoke: bool = False) -> KeyRotation:
        """Publish new keys. Without `root`, an unfinished rotation is returned instead.

        Args:
            root: The root CA, to sign the new keys in the place of the old ones. It is not sent.
            revoke: Also revoke all earlier keys. This needs `root`.

        Raises:
            IntertieError: WRONG_STATE if only the root CA can name the next keys.
        """
        assert root is not None or not revoke, "only the root revokes"
        state = await self._get()
        if root is None and state.keys[0].pending:
            return _from_pb(state)
        request = pb.RotateSigningKeysRequest(candidate=state.keys[0].candidate)
        if root is not None:
            now_ms = SystemClock().now().utc_ms
            for key in state.keys:
                old = NoteKey.parse(key.newest)
                new = NoteKey.parse(key.candidate)
                revoked = [NoteKey.parse(vkey) for vkey in key.known] if revoke else []
                request.certificates.append(certify_successor(root, old, new, revoked, now_ms))
        return _from_pb(await self._connection.unary(KeyServiceStub, "RotateSigningKeys", request))

    async def _get(self) -> pb.SigningKeys:
        request = pb.GetSigningKeysRequest()
        state: pb.SigningKeys = await self._connection.unary(
            KeyServiceStub, "GetSigningKeys", request
        )
        return state


def certify_successor(
    root: Authority, old: NoteKey, new: NoteKey, revoked: Iterable[NoteKey], now_ms: int
) -> str:
    """Return a replacement in PEM. It is useless for TLS, and `now_ms` is only information."""
    uris = [SUCCEEDS_URI + old.vkey, *(REVOKES_URI + key.vkey for key in revoked)]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Intertie signing key")]))
        .issuer_name(root.cert.subject)
        .public_key(Ed25519PublicKey.from_public_bytes(new.public))
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(now_ms // 1000, UTC))
        .not_valid_after(_NEVER)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CODE_SIGNING]), critical=True)
        .add_extension(
            x509.SubjectAlternativeName(map(x509.UniformResourceIdentifier, uris)), critical=False
        )
        .sign(root.key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _from_pb(state: pb.SigningKeys) -> KeyRotation:
    return KeyRotation(
        keys=tuple(NoteKey.parse(key.pending or key.current) for key in state.keys),
        in_use=not any(key.pending for key in state.keys),
        waiting_regions=tuple(
            RegionWithoutKeys(each.region, each.software, each.connected, each.reported)
            for each in state.waiting_regions
        ),
    )
