"""A release: the signed statement with which a lab's head lets its workers upgrade (ADR 59)."""

from collections.abc import Mapping

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.upgrades import UpgradeOutcome, UpgradePin
from intertie.transport.versions import release_number

RELEASE_DIRECTORY = "upgrade"
"""Among the installers. It has `RELEASE_FILE`, and each archive under its digest."""
RELEASE_FILE = "release"
_CONTEXT = b"intertie release v1\n"
_SIGNATURE_BYTES = 64


class ReleasedArchive(Value, frozen=True, kw_only=True):
    """A bundle. `build` is the name of its directory, such as `0.6.1-1a2b3c4d`."""

    build: str
    sha256: str
    size_bytes: int


class LabRelease(Value, frozen=True, kw_only=True):
    """One upgrade of a lab's workers.

    Attributes:
        serial: Grows with each upgrade command. A worker tries each serial once.
        archives: By architecture.
        nodes: The workers whose turn it is, or None for all.
    """

    serial: int
    archives: Mapping[str, ReleasedArchive]
    nodes: tuple[str, ...] | None = None

    def is_due(self, node: str, last: UpgradeOutcome) -> bool:
        """Return whether a worker should try this release now."""
        return self.serial > last.serial and (self.nodes is None or node in self.nodes)

    def archive_for(self, architecture: str, build: str) -> ReleasedArchive:
        """Return the archive for a host that runs `build`. Raises WRONG_STATE if none fits."""
        archive = self.archives.get(architecture)
        if archive is None:
            message = f"The upgrade has no archive for {architecture}."
            raise error(Reason.WRONG_STATE, message, remedy="Name one for each architecture.")
        if release_number(archive.build) < release_number(build):
            message = f"The archive has {archive.build}, which is older than {build}."
            remedy = "Use a newer archive. To go back, restore a backup with the older one."
            raise error(Reason.WRONG_STATE, message, remedy=remedy)
        return archive


def sign_release(release: LabRelease, key: Ed25519PrivateKey) -> bytes:
    """Return the signature, followed by the release as JSON."""
    body = msgspec.json.encode(release)
    return key.sign(_CONTEXT + body) + body


def verify_release(signed: bytes, pin: UpgradePin) -> LabRelease:
    """Return the release. Raises PERMISSION_DENIED unless the pinned key has signed it."""
    body = signed[_SIGNATURE_BYTES:]
    key = Ed25519PublicKey.from_public_bytes(bytes.fromhex(pin.key))
    try:
        key.verify(signed[:_SIGNATURE_BYTES], _CONTEXT + body)
    except InvalidSignature:
        raise error(
            Reason.PERMISSION_DENIED,
            "The upgrade is not signed by the key that this worker has pinned.",
            remedy="If the head has a new key, paste its new line for workers here.",
        ) from None
    return msgspec.json.decode(body, type=LabRelease)
