"""A release: the signed statement with which a lab's head lets its workers upgrade (ADR 59)."""

from collections.abc import Mapping

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.model.units import HOUR_MS, MINUTE_MS
from intertie.transport.versions import release_number
from serverlib.model.upgrades import UpgradeOutcome, UpgradePin

RELEASE_DIRECTORY = "upgrade"
"""Among the installers. It has `RELEASE_FILE`, and each archive under its digest."""
RELEASE_FILE = "release"
_CONTEXT = b"intertie release v1\n"
_SIGNATURE_BYTES = 64
_MAX_BACKOFF_MS = 6 * HOUR_MS


class ReleasedArchive(Value, frozen=True, kw_only=True):
    """A bundle. `build` is the name of its directory, such as `0.6.1-1a2b3c4d`."""

    build: str
    sha256: str
    size_bytes: int


class UpgradeRetry(Value, frozen=True, kw_only=True):
    """How often a worker has failed to install a release, and the UTC time of the last failure."""

    serial: int = 0
    failures: int = 0
    failed_ms: int = 0

    def is_waiting(self, now_ms: int) -> bool:
        """The pauses are 0, 1, 3, 7, ... minutes. A clock that was set back ends a pause."""
        backoff_ms: int = min((2 ** (self.failures - 1) - 1) * MINUTE_MS, _MAX_BACKOFF_MS)
        return 0 <= now_ms - self.failed_ms < backoff_ms


class LabRelease(Value, frozen=True, kw_only=True):
    """One upgrade of a lab's workers.

    Attributes:
        serial: Grows with each upgrade command. A worker never returns to a lower one.
        archives: By architecture.
        nodes: The workers whose turn it is, or None for all.
    """

    serial: int
    archives: Mapping[str, ReleasedArchive]
    nodes: tuple[str, ...] | None = None

    def is_due(self, node: str, last: UpgradeOutcome, retry: UpgradeRetry | None = None) -> bool:
        """Return whether it is a worker's turn, and the worker has not finished this release."""
        is_repeated = retry is not None and self.serial == last.serial == retry.serial
        is_open = self.serial > last.serial or (is_repeated and bool(last.failure))
        return is_open and (self.nodes is None or node in self.nodes)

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
