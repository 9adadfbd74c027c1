"""Rotate the grant key and the witness key (docs/operate/signing-keys.md, ADR 69).

A rotation publishes the successors of both keys, and uses them once every region has reported that
it trusts them. Each step is one write of one row, which holds the statements and the encrypted new
keys. So a crash leaves no half state, and a new leader needs no new file.
"""

import asyncio
import hmac
from collections.abc import Callable, Iterable, Sequence

from federation.domain.key_pair import KeyPair
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import IdSource
from intertie.base.logs import logger
from intertie.base.values import Value
from intertie.billing.metering.dsse import StatementKey, StatementSigner
from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.log.rotation import MAX_ROTATIONS, sign_rotation
from intertie.billing.metering.succession import Successions
from intertie.errors import Reason, error, invalid
from intertie.identity.sealing import seal, unseal
from intertie.model.shards import SIGNING_KEYS_SHARD
from serverlib.metering.witness import WitnessKeys
from serverlib.model.store import Put, ShardCommit, Store

SIGNING_KEYS = "signing_keys"
MAX_STATEMENTS = 2 * MAX_ROTATIONS
ROOT_REMEDY = (
    "After a restore, run `intertie admin rotate-keys --root DIR`. If there was no restore, or the "
    "keys were revoked, add --stolen."
)
_ROW = "federation"
_SEED_BYTES = 32

_log = logger(__name__)


class StoredSigningKeys(Value, frozen=True, kw_only=True):
    """The state of all rotations.

    Attributes:
        successions: The published statements.
        current: The encrypted seeds of the keys in use, in hex.
        pending: Those of their published successors, or empty.
    """

    successions: tuple[str, ...]
    current: str
    pending: str = ""


_decode = decoder(StoredSigningKeys)


class SigningKeys:
    """Owns the generations of the signing keys, and switches the two signers between them.

    `first` are the keys of `keys_dir`, and `secret` encrypts their successors.

    Attributes:
        successions: The published statements.
        current: The keys in use.
        pending: Their successors, until every region has accepted them.
        candidate: What the next rotation publishes. It exists only in memory.
        reports: The keys that each region has last reported as trusted to this leader.
    """

    def __init__(
        self,
        store: Store,
        first: KeyPair,
        statements: StatementSigner,
        witness: WitnessKeys,
        secret: bytes,
        ids: IdSource,
    ) -> None:
        self._store = store
        self._first = first
        self._statements = statements
        self._witness = witness
        self._ids = ids
        self._sealing_key = hmac.digest(secret, b"signing keys", "sha256")
        self._lock = asyncio.Lock()
        self._epoch = 0
        self.successions = Successions()
        self.current = first
        self.pending: KeyPair | None = None
        self.candidate = self._new_pair()
        self.reports: dict[str, frozenset[NoteKey]] = {}

    async def load(self) -> None:
        """Fence an earlier leader, and switch to the stored keys."""
        self._epoch = (await self._store.acquire(SIGNING_KEYS_SHARD)).epoch
        body = await self._store.get(SIGNING_KEYS_SHARD, SIGNING_KEYS, _ROW)
        if body is not None:
            stored = _decode(body)
            current = self._unseal(stored.current) or self._first
            self._use(
                Successions.restore(stored.successions), current, self._unseal(stored.pending)
            )

    def chains(self) -> list[tuple[NoteKey, ...]]:
        """Return the trusted grant keys and the trusted witness keys, each oldest first."""
        return self._follow(self.successions)

    def known(self, name: str) -> set[NoteKey]:
        """Return every key of a name that the federation or a region knows."""
        keys = set(self._first.public).union(self.successions.revoked, *self.reports.values())
        keys.update(each.new for each in self.successions.accepted)
        return {key for key in keys if key.name == name}

    @property
    def has_newest(self) -> bool:
        """Whether it holds the last published keys. A restore, or a thief, can make this false."""
        return (self.pending or self.current).public == tuple(chain[-1] for chain in self.chains())

    @property
    def is_current_revoked(self) -> bool:
        """Whether a revoked key still signs."""
        return not self.successions.revoked.isdisjoint(self.current.public)

    def waiting_for(self, regions: Iterable[str]) -> list[str]:
        """Return those of the regions that have not accepted the pending keys, sorted."""
        needed = frozenset(self.pending.public if self.pending else ())
        return sorted(each for each in regions if not needed <= self.reports.get(each, frozenset()))

    async def rotate(self, candidate: str, certificates: Sequence[str], roots_pem: bytes) -> None:
        """Publish the candidate, with the root's certificates or else signed by the current keys.

        Args:
            candidate: The vkey of the candidate's grant key, which makes a retry harmless.
            certificates: One for each key of the candidate, or none.
            roots_pem: The federation's root CAs.

        Raises:
            IntertieError: WRONG_STATE if it would give a key two successors. INVALID_FIELD for
                certificates that the root has not signed.
        """
        async with self._lock:
            if any(each.new.vkey == candidate for each in self.successions.accepted):
                return
            new = self.candidate
            if candidate != new.grant.key.vkey:
                message = "The leader has changed, so the new keys were not published."
                raise error(Reason.WRONG_STATE, message, remedy="Run the command again.")
            if len(self.successions.accepted) >= MAX_STATEMENTS and not certificates:
                message = f"The keys can sign {MAX_ROTATIONS} rotations."
                raise error(Reason.QUOTA_EXCEEDED, message, remedy="Pass --root.")
            successions = self.successions.extended(certificates or self._notes(new), roots_pem)
            is_complete = not successions.unverified and new.public == tuple(
                chain[-1] for chain in self._follow(successions)
            )
            if not is_complete:
                remedy = "Pass the directory of the root CA, not that of an intermediate CA."
                raise invalid("certificates", "are not from this federation's root", remedy=remedy)
            await self._save(successions, self.current, new)
            self.candidate = self._new_pair()
            _log.info("published new signing keys", grant_key=candidate)

    async def learn(self, texts: Sequence[str], roots_pem: bytes) -> None:
        """Store the successions of our keys that a region knows, and that a restore has lost.

        Grants, invoices and cosignatures of the lost keys then verify again, and the next rotation
        does not give a key a second successor.

        Raises:
            MeteringError: They contradict the stored ones. Nothing changes.
        """
        async with self._lock:
            before = self.successions
            merged = before.extended(texts, roots_pem)
            ours = {key for chain in self._follow(merged) for key in chain}
            added = [
                each
                for each in merged.accepted[len(before.accepted) :]
                if each.revoked or (each.new in ours and each.old in ours)
            ]
            if added and len(before.accepted) + len(added) <= MAX_STATEMENTS:
                _log.warning("a region knows signing keys that the store does not")
                after = Successions((*before.accepted, *added))
                pending = self.pending
                if pending is not None and not after.revoked.isdisjoint(pending.public):
                    pending = None  # No region would ever accept it.
                await self._save(after, self.current, pending)

    async def activate(self, regions: Callable[[], Iterable[str]]) -> None:
        """Start to use the pending keys if all regions have accepted them."""
        async with self._lock:
            if self.pending is not None and not self.waiting_for(regions()):
                await self._save(self.successions, self.pending, None)
                _log.info("using new signing keys", grant_key=self.current.grant.key.vkey)

    def _notes(self, new: KeyPair) -> list[str]:
        if self.pending is not None:
            message = "An earlier rotation still waits for regions."
            raise error(Reason.WRONG_STATE, message, remedy="See intertie status.")
        if not self.has_newest:
            message = (
                "The keys in use already have successors, which this federation does not hold."
            )
            raise error(Reason.WRONG_STATE, message, remedy=ROOT_REMEDY)
        return [
            sign_rotation(self.current.grant, new.grant.key),
            sign_rotation(self.current.witness, new.witness.key),
        ]

    def _follow(self, successions: Successions) -> list[tuple[NoteKey, ...]]:
        return [successions.follow([key]) for key in self._first.public]

    async def _save(
        self, successions: Successions, current: KeyPair, pending: KeyPair | None
    ) -> None:
        stored = StoredSigningKeys(
            successions=successions.texts,
            current=self._seal(current),
            pending=self._seal(pending) if pending else "",
        )
        put = Put(SIGNING_KEYS, _ROW, encode(stored))
        await self._store.commit([ShardCommit(SIGNING_KEYS_SHARD, self._epoch, 0, [put])])
        self._use(successions, current, pending)

    def _use(self, successions: Successions, current: KeyPair, pending: KeyPair | None) -> None:
        self.successions = successions
        self.current = current
        self.pending = pending
        # A region that has accepted a revocation refuses the old key, and the other regions know
        # only that key. So both keys sign until the last region has accepted the new one.
        signing = [pending, current] if pending and self.is_current_revoked else [current]
        grant_keys, witness_keys = self.chains()
        revoked = [key for key in successions.revoked if key.name == current.grant.key.name]
        self._statements.switch(
            [pair.grant_seed for pair in signing],
            trusted=[StatementKey(key.public) for key in grant_keys],
            revoked=[StatementKey(key.public) for key in revoked],
        )
        witness = self._witness
        witness.signer = current.witness
        witness.trusted = witness_keys
        witness.replacement = signing[0].witness if successions.revoked else None

    def _new_pair(self) -> KeyPair:
        return self._pair_of(bytes.fromhex(self._ids.token_hex(2 * _SEED_BYTES)))

    def _pair_of(self, seeds: bytes) -> KeyPair:
        return KeyPair(self._first.trust_domain, seeds[:_SEED_BYTES], seeds[_SEED_BYTES:])

    def _seal(self, pair: KeyPair) -> str:
        return seal(self._sealing_key, pair.grant_seed + pair.witness_seed, SIGNING_KEYS).hex()

    def _unseal(self, sealed: str) -> KeyPair | None:
        if not sealed:
            return None
        seeds = unseal(self._sealing_key, bytes.fromhex(sealed), SIGNING_KEYS)
        if seeds is None:  # `has_newest` becomes false, which `intertie status` reports.
            _log.error("secret.key does not decrypt the rotated signing keys", remedy=ROOT_REMEDY)
            return None
        return self._pair_of(seeds)
