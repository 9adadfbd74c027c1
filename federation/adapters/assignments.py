"""Build signed Assign messages. All grants of one commit share one signature.

The spec is sent as canonical bytes, and the grant contains their digest (ADR 5).
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import NamedTuple

from federation.domain.effects import SendAssignment
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import SignedGrant, sign_grants
from intertie.model.spec import Gang, GangDirectories, TaskSpec
from intertie.wire.canonical import encode_spec
from serverlib.model.federation_session import Assign

MAX_CACHED_SPECS = 1_024
_NO_GRANT = SignedGrant(b"", 0, (), b"")


class _EncodedSpec(NamedTuple):
    spec: TaskSpec
    data: bytes
    digest: str


class SpecCache:
    """Caches the canonical bytes and the digest of recently used spec objects.

    A task needs the digest when it is granted and the bytes right afterwards, when it is sent. The
    tasks of an array share one spec object.
    """

    def __init__(self) -> None:
        self._entries: OrderedDict[int, _EncodedSpec] = OrderedDict()

    def bytes_of(self, spec: TaskSpec) -> bytes:
        """Return the canonical bytes of a spec, as regions get it."""
        return self._entry(spec).data

    def digest(self, spec: TaskSpec) -> str:
        """Return the SHA-256 of the canonical bytes, in hex."""
        return self._entry(spec).digest

    def discard(self, specs: Iterable[TaskSpec | None]) -> None:
        """Remove task specs from the cache after they were sent, to free their memory."""
        for spec in specs:
            self._entries.pop(id(spec), None)

    def _entry(self, spec: TaskSpec) -> _EncodedSpec:
        cached = self._entries.get(id(spec))
        if cached is not None:  # The entry references its spec, so the id cannot be reused.
            assert cached.spec is spec, "object id was reused"
            return cached
        data = encode_spec(spec_for_regions(spec))
        entry = self._entries[id(spec)] = _EncodedSpec(spec, data, sha256(data).hexdigest())
        if len(self._entries) > MAX_CACHED_SPECS:
            self._entries.popitem(last=False)
        return entry


def spec_for_regions(spec: TaskSpec) -> TaskSpec:
    """Return a spec without the fields that only the federation reads.

    A grant cites the digest of the result, and outlives an upgrade. So the result for a spec
    of 0.6.1 must never change.
    """
    if spec.annotations:
        spec = changed(spec, annotations={})
    if spec.tolerance.reclaimable is not None:  # The assignment has the federation's decision.
        spec = changed(spec, tolerance=changed(spec.tolerance, reclaimable=None))
    if spec.gang is None and not spec.run.variants:
        return spec
    variants = tuple(changed(each, gang=_unmarked(each.gang)) for each in spec.run.variants)
    return changed(spec, gang=_unmarked(spec.gang), run=changed(spec.run, variants=variants))


def _unmarked(gang: Gang | None) -> Gang | None:
    if gang is not None and gang.directories is GangDirectories.MERGED:
        return changed(gang, directories=None)
    return gang


def build_assignments(
    effects: Sequence[SendAssignment], signer: StatementSigner, specs: SpecCache
) -> list[Assign]:
    """Sign all grants together and return one message per effect, in order."""
    signed = iter(sign_grants([each.grant for each in effects if not each.preparation], signer))
    messages = [
        _build_assignment(effect, _NO_GRANT if effect.preparation else next(signed), specs)
        for effect in effects
    ]
    specs.discard(effect.task.spec for effect in effects)
    return messages


def _build_assignment(effect: SendAssignment, signed: SignedGrant, specs: SpecCache) -> Assign:
    assert effect.task.spec is not None, "a live task holds its spec"
    return Assign(
        assignment=effect.to_assignment(specs.bytes_of(effect.task.spec)),
        grant=signed.grant,
        grant_index=signed.index,
        proof=signed.proof,
        envelope=signed.envelope,
    )
