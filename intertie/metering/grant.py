"""Grants: which resources a region may bill for one epoch of a task; `observation` says how long.

The federation signs once per assign tick, over the Merkle root of all grants of the tick; each
assignment carries its grant, its place in that tree and the envelope. A usage record cites the
SHA-256 of the grant's bytes. Must not judge usage (`audit`) nor know a price.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from typing import Any

from intertie.errors import IntertieError, PeerError, Reason
from intertie.metering import canonical
from intertie.metering.dsse import StatementKey, StatementSigner, open_envelope
from intertie.metering.log.merkle import inclusion_proofs, leaf_hash, verify_inclusion
from intertie.model.meters import METERS
from intertie.model.pool import ResourceRequest

TYPE = "intertie.grant/v2"
PAYLOAD_TYPE = "application/vnd.intertie.grants+json"
ROOT_TYPE = "intertie.grants/v1"

_TEXTS = (
    "task",
    "epoch",
    "region",
    "project",
    "payer",
    "spec_sha256",
    "price_version",
    "policy_sha256",
)
_TYPES: Mapping[str, type] = dict.fromkeys(_TEXTS, str) | {
    "not_after_ms": int,
    "assigned_ms": int,
    "budget_ms": int,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """What the federation lets a region bill.

    Args:
        task: task id.
        epoch: `<generation>-<n>`, the federation's part of the run's token.
        region: who may bill.
        project: the tenant.
        payer: who is billed.
        spec_sha256: digest of the canonical bytes of the spec that is to run, and of no other.
        resources: what all ranks hold together, by meter, in base units per second. Other meters
            may not be billed.
        price_version: the price list that the bill uses.
        policy_sha256: the residency policy under which the region was chosen.
        assigned_ms: UTC time of the assignment.
        not_after_ms: UTC time after which a region must not accept the assignment.
        budget_ms: run time after which the run must have stopped, unless the grant is renewed;
            0 if no budget limits it.
    """

    task: str
    epoch: str
    region: str
    project: str
    payer: str
    spec_sha256: str
    resources: Mapping[str, int]
    price_version: str
    policy_sha256: str
    not_after_ms: int
    assigned_ms: int
    budget_ms: int = 0

    def encode(self) -> bytes:
        """The canonical bytes, whose SHA-256 records cite."""
        meters = sorted(self.resources)
        return canonical.encode(
            {
                "type": TYPE,
                "task": self.task,
                "epoch": self.epoch,
                "region": self.region,
                "project": self.project,
                "payer": self.payer,
                "spec_sha256": self.spec_sha256,
                "meters": meters,
                "resources": [self.resources[meter] for meter in meters],
                "price_version": self.price_version,
                "policy_sha256": self.policy_sha256,
                "not_after_ms": self.not_after_ms,
                "assigned_ms": self.assigned_ms,
                "budget_ms": self.budget_ms,
            }
        )

    @property
    def sha256(self) -> str:
        """What records cite."""
        return grant_sha256(self.encode())


@dataclass(frozen=True, slots=True)
class SignedGrant:
    """A grant as it travels: its bytes, and their proof under one signature."""

    grant: bytes
    index: int
    proof: tuple[bytes, ...]
    envelope: bytes


def resources_of(shape: ResourceRequest) -> dict[str, int]:
    """Return what all ranks of a run hold, by billable meter, in base units per second."""
    per_node = {
        "cpu.held_core_ms": shape.cpu,
        "mem.held_mib_ms": 1000 * -(-shape.memory // (1 << 20)),
        "accelerator.held_device_ms": 1000 * shape.devices,
    }
    return {meter: amount * shape.nodes for meter, amount in per_node.items() if amount}


def grant_sha256(grant: bytes) -> str:
    """SHA-256 of a grant's bytes, in hex."""
    return sha256(grant).hexdigest()


def sign_grants(grants: Sequence[bytes], signer: StatementSigner) -> list[SignedGrant]:
    """Sign all grants of one tick with one signature."""
    if not grants:
        return []
    root, paths = inclusion_proofs([leaf_hash(grant) for grant in grants])
    statement = {"type": ROOT_TYPE, "root": root.hex(), "size": len(grants)}
    envelope = signer.sign(PAYLOAD_TYPE, canonical.encode(statement))
    assert len(root) == 32, "a root is a SHA-256"
    return [
        SignedGrant(grant, index, tuple(path), envelope)
        for index, (grant, path) in enumerate(zip(grants, paths, strict=True))
    ]


def verify_grant(signed: SignedGrant, keys: Iterable[StatementKey]) -> Grant:
    """Return the grant if the federation signed it.

    Raises:
        PeerError: GRANT_INVALID.
    """
    root, size = _open_root(signed.envelope, tuple(keys))
    try:
        verify_inclusion(leaf_hash(signed.grant), signed.index, size, root, signed.proof)
    except IntertieError as fault:
        raise _bad(fault.message) from None
    return parse_grant(signed.grant)


def parse_grant(data: bytes) -> Grant:
    """Read a grant's bytes; who signed them is another question."""
    try:
        fields: dict[str, Any] = dict(canonical.parse(data))
        if fields.pop("type") != TYPE:
            raise _bad(f"grant: expected type {TYPE}")
        fields["resources"] = _by_meter(fields.pop("meters"), fields["resources"])
        for name, kind in _TYPES.items():
            if type(fields[name]) is not kind:
                raise _bad(f"grant: {name}: expected {kind.__name__}, got {fields[name]!r}")
        grant = Grant(**fields)
        if grant.encode() != data:
            raise _bad("grant: meters are not sorted")
    except (IntertieError, KeyError, TypeError, ValueError) as fault:
        raise _bad(f"grant: {fault}") from None
    return grant


def _by_meter(meters: Any, amounts: Any) -> dict[str, int]:  # noqa: ANN401 - checked right here
    pairs = dict(zip(meters, amounts, strict=True))
    for meter, amount in pairs.items():
        if meter not in METERS or not METERS[meter].billable:
            raise ValueError(f"{meter!r} is no billable meter")
        if type(amount) is not int or amount < 0:
            raise ValueError(f"{meter}: expected a count, got {amount!r}")
    return pairs


@lru_cache(maxsize=64)
def _open_root(envelope: bytes, keys: tuple[StatementKey, ...]) -> tuple[bytes, int]:
    """Verify the signature of a tick once, though each of its grants comes with it."""
    statement = canonical.parse(open_envelope(envelope, PAYLOAD_TYPE, keys))
    root, size = statement.get("root"), statement.get("size")
    if statement.get("type") != ROOT_TYPE or type(root) is not str or type(size) is not int:
        raise _bad(f"envelope: expected a statement of type {ROOT_TYPE}")
    try:
        return bytes.fromhex(root), size
    except ValueError:
        raise _bad("envelope: the root is not hex") from None


def _bad(what: str) -> PeerError:
    return PeerError(Reason.GRANT_INVALID, what)
