"""Grants: the resources that a region may bill for one epoch of a task.

The federation signs grants in batches, with one signature over the Merkle root of the batch. Each
assignment carries its grant, the inclusion proof and the envelope. Usage records cite the SHA-256
of the grant. `intertie.billing.metering.observation` limits the billable time.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, Any

import msgspec

from intertie.base.values import Value
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementKey, StatementSigner, open_envelope
from intertie.billing.metering.log.merkle import inclusion_proofs, leaf_hash, verify_inclusion
from intertie.errors import IntertieError, PeerError, Reason
from intertie.model.meters import CU_METER, DEVICE_METER, METERS, TIME_METERS
from intertie.model.pool import WHOLE, ResourceRequest

TYPE = "intertie.grant/v2"
PAYLOAD_TYPE = "application/vnd.intertie.grants+json"
ROOT_TYPE = "intertie.grants/v1"

_STRING_FIELDS = (
    "task",
    "epoch",
    "region",
    "project",
    "payer",
    "spec_sha256",
    "price_version",
    "policy_sha256",
)
_TYPES: Mapping[str, type] = dict.fromkeys(_STRING_FIELDS, str) | {
    "not_after_ms": int,
    "assigned_ms": int,
    "budget_ms": int,
}


class RateTerms(Value, frozen=True):
    """What selects the rates of a tariff for a run, apart from the time of day.

    Attributes:
        models: The tariff's names of the device models that the run may be placed on. An empty name
            stands for the models that the tariff does not list.
        priority: The priority class.
        shared: Whether the run holds a fraction of a device.
    """

    models: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)] = ("",)
    priority: str = "normal"
    shared: bool = False


DEFAULT_TERMS = RateTerms()


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """The federation's authorization for a region to bill a run.

    Attributes:
        task: Task ID.
        epoch: `<generation>-<n>`, the federation's part of the run's token.
        region: The region that may bill.
        project: The task's project.
        payer: The account that is billed.
        spec_sha256: Digest of the canonical spec. The grant is valid only for that spec.
        resources: Resources of all ranks together, by meter, in base units per second. Other meters
            must not be billed. For storage and egress, this is a cap on what is measured.
        price_version: Version of the price list to use.
        policy_sha256: Digest of the residency policy under which the region was chosen.
        not_after_ms: UTC time after which a region must not accept the assignment.
        assigned_ms: UTC time of the assignment.
        budget_ms: Run time after which the run must have stopped unless the grant is renewed. 0
            means no limit.
        terms: Select the rates of the tariff.
        nodes: The number of ranks.
        price_minutes: The minutes past a UTC hour at which a price can change. Records end there.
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
    terms: RateTerms = DEFAULT_TERMS
    nodes: int = 1
    price_minutes: tuple[int, ...] = ()

    def encode(self) -> bytes:
        """Encode the grant as canonical JSON."""
        meters = sorted(self.resources)
        optional: dict[str, Any] = {"nodes": self.nodes} if self.nodes != 1 else {}
        if self.terms != DEFAULT_TERMS:
            optional["terms"] = msgspec.json.decode(msgspec.json.encode(self.terms))
        if self.price_minutes:
            optional["price_minutes"] = list(self.price_minutes)
        return canonical.encode(
            optional
            | {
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
    def compute_units(self) -> int:
        """The compute units that may be billed for each whole device."""
        return self.resources.get(CU_METER, 0) // (self.resources.get(DEVICE_METER) or 1)

    @property
    def caps(self) -> dict[str, int]:
        """The caps of one rank on the meters that are measured, in base units per second."""
        return {m: rate // self.nodes for m, rate in self.resources.items() if m not in TIME_METERS}

    @property
    def sha256(self) -> str:
        """The digest that usage records cite."""
        return grant_sha256(self.encode())


@dataclass(frozen=True, slots=True)
class SignedGrant:
    """An encoded grant with its inclusion proof and the envelope that signs its batch."""

    grant: bytes
    index: int
    proof: tuple[bytes, ...]
    envelope: bytes


def resources_of(request: ResourceRequest, compute_units: int = 0) -> dict[str, int]:
    """Return the resources of all ranks together, by billable meter, in base units per second.

    `compute_units` is the number that the federation allows for each whole device.
    """
    device_millis = request.fraction or request.devices * WHOLE
    per_node = {
        "cpu.held_core_ms": request.cpu,
        "mem.held_mib_ms": 1000 * -(-request.memory // (1 << 20)),
        "accelerator.held_device_ms": device_millis,
        CU_METER: device_millis * compute_units,
    }
    return {meter: amount * request.nodes for meter, amount in per_node.items() if amount}


def grant_sha256(grant: bytes) -> str:
    """SHA-256 of a grant's bytes, in hex."""
    return sha256(grant).hexdigest()


def sign_grants(grants: Sequence[bytes], signer: StatementSigner) -> list[SignedGrant]:
    """Sign a batch of encoded grants with a single signature."""
    if not grants:
        return []
    root, paths = inclusion_proofs([leaf_hash(grant) for grant in grants])
    statement = {"type": ROOT_TYPE, "root": root.hex(), "size": len(grants)}
    envelope = signer.sign(PAYLOAD_TYPE, canonical.encode(statement))
    assert len(root) == 32, "a root must have 32 bytes"
    return [
        SignedGrant(grant, index, tuple(path), envelope)
        for index, (grant, path) in enumerate(zip(grants, paths, strict=True))
    ]


def verify_grant(signed: SignedGrant, keys: Iterable[StatementKey]) -> Grant:
    """Verify the federation's signature and return the parsed grant.

    Raises:
        PeerError: GRANT_INVALID.
    """
    root, size = _open_root(signed.envelope, tuple(keys))
    try:
        verify_inclusion(leaf_hash(signed.grant), signed.index, size, root, signed.proof)
    except IntertieError as exc:
        raise _invalid(exc.message) from None
    return parse_grant(signed.grant)


def parse_grant(data: bytes) -> Grant:
    """Parse a grant without verifying its signature. Raises GRANT_INVALID if it is malformed."""
    try:
        fields: dict[str, Any] = dict(canonical.parse(data))
        if fields.pop("type") != TYPE:
            raise _invalid(f"grant: expected type {TYPE}")
        fields["resources"] = _by_meter(fields.pop("meters"), fields["resources"])
        for name, kind in _TYPES.items():
            if type(fields[name]) is not kind:
                raise _invalid(f"grant: {name}: expected {kind.__name__}, got {fields[name]!r}")
        if "terms" in fields:
            fields["terms"] = msgspec.convert(fields["terms"], RateTerms)
        fields["price_minutes"] = msgspec.convert(fields.get("price_minutes", ()), tuple[int, ...])
        if unknown := fields.keys() - Grant.__annotations__.keys():
            raise _invalid(f"{min(unknown)!r:.80} is an unknown field; upgrade this side")
        grant = Grant(**fields)
        if type(grant.nodes) is not int or grant.nodes < 1:
            raise _invalid(f"grant: nodes: expected a count, got {grant.nodes!r}")
        if grant.encode() != data:
            raise _invalid("meters are not sorted, or terms have a field that needs an upgrade")
    except (IntertieError, KeyError, TypeError, ValueError, msgspec.ValidationError) as exc:
        raise _invalid(f"grant: {exc}") from None
    return grant


def _by_meter(meters: Any, amounts: Any) -> dict[str, int]:  # noqa: ANN401 - checked right here
    pairs = dict(zip(meters, amounts, strict=True))
    for meter, amount in pairs.items():
        if meter not in METERS or not METERS[meter].billable:
            raise ValueError(f"{meter!r} is not a billable meter")
        if type(amount) is not int or amount < 0:
            raise ValueError(f"{meter}: expected a count, got {amount!r}")
    return pairs


@lru_cache(maxsize=64)
def _open_root(envelope: bytes, keys: tuple[StatementKey, ...]) -> tuple[bytes, int]:
    """Verify a batch envelope. Cached because every grant of the batch carries it."""
    statement = canonical.parse(open_envelope(envelope, PAYLOAD_TYPE, keys))
    root, size = statement.get("root"), statement.get("size")
    if statement.get("type") != ROOT_TYPE or type(root) is not str or type(size) is not int:
        raise _invalid(f"envelope: expected a statement of type {ROOT_TYPE}")
    try:
        return bytes.fromhex(root), size
    except ValueError:
        raise _invalid("envelope: the root is not hex") from None


def _invalid(detail: str) -> PeerError:
    return PeerError(Reason.GRANT_INVALID, detail)
