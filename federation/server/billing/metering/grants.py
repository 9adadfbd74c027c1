"""Find, sign and archive grants.

The store holds only the bytes of each grant. Grants are signed again on request, with one signature
per response, which avoids storing an envelope for every task.
"""

import asyncio
import re
from collections.abc import Sequence

from federation.domain.billing.ledger import (
    RESERVATION,
    RESYNCED,
    SETTLEMENT,
    RunTimeReservation,
)
from federation.domain.rows import GRANT
from intertie.base.codec import decoder
from intertie.base.interfaces import Clock
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import (
    Grant,
    SignedGrant,
    grant_sha256,
    parse_grant,
    sign_grants,
)
from intertie.billing.metering.grant_file import encode_grant_file, open_grant_file
from intertie.billing.metering.observation import RunObservation
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import BILLING_READ_ROLES, Role
from serverlib.blobs.archive import Archive
from serverlib.model.store import Delete, ShardCommit, ShardHead, Store

MAX_GRANTS = 1_000
EXPORT_BATCH = 256
_KEYS_PER_READ = 500
_DIGEST = re.compile(r"[0-9a-f]{64}")
_decode = decoder(RunTimeReservation)


class Grants:
    """Finds grants by digest in the store or the archive, and signs them with observations."""

    def __init__(
        self, store: Store, signer: StatementSigner, clock: Clock, archive: Archive | None = None
    ) -> None:
        self._archive = archive
        self._clock = clock
        self._store = store
        self._signer = signer

    def keys_file(self, trust_domain: str) -> bytes:
        """Return a text file with the public keys that sign grants and statements."""
        return "".join(
            f"# signs grants and statements of {trust_domain}  SHA256:{key.id}\n"
            f"grant-key {key.public.hex()}\n"
            for key in self._signer.trusted
        ).encode()

    async def signed(
        self, digests: Sequence[str], identity: Identity
    ) -> list[tuple[SignedGrant, bytes]]:
        """Return the grants that the caller may see, each with its signed observation."""
        if len(digests) > MAX_GRANTS:
            raise error(
                Reason.TOO_LARGE,
                f"sha256: {len(digests)} digests; the limit is {MAX_GRANTS}.",
                remedy="Request fewer grants per call.",
            )
        for number, digest in enumerate(digests):
            if _DIGEST.fullmatch(digest) is None:
                raise invalid(
                    f"sha256[{number}]", "is not a SHA-256 digest of 64 hexadecimal digits"
                )
        found = await self.find_many(digests)
        return self._sign([each for each in found.values() if _may_see(each.grant, identity)])

    async def find(self, digest: str) -> RunObservation | None:
        """Return a grant with its observation, or None if the federation issued no such grant.

        Raises:
            IntertieError: STORE_UNAVAILABLE or GRANT_INVALID if the archive is down or damaged.
        """
        if _DIGEST.fullmatch(digest) is None:
            return None
        rows = await self._store.list_rows(GRANT, digest, limit=1)
        if not rows:
            return await self._archived(digest)
        return await self._observe(rows[0].shard, digest, rows[0].body)

    async def find_many(self, digests: Sequence[str]) -> dict[str, RunObservation]:
        """Like `find`, with few queries. Return the grants that exist, by digest and in order."""
        wanted = [digest for digest in dict.fromkeys(digests) if _DIGEST.fullmatch(digest)]
        found: dict[str, RunObservation | None] = {}
        unlocated = wanted
        # A digest does not tell its shard, but the members of an array share theirs.
        while unlocated and (rows := await self._store.list_rows(GRANT, unlocated[0], limit=1)):
            shard = rows[0].shard
            bodies = {rows[0].key: rows[0].body} | await self._read(shard, GRANT, unlocated[1:])
            settlements = await self._read(shard, SETTLEMENT, list(bodies))
            for digest, body in bodies.items():
                found[digest] = await self._observe(shard, digest, body, settlements.get(digest))
            unlocated = [digest for digest in unlocated if digest not in bodies]
        others = await asyncio.gather(*map(self.find, unlocated))
        found.update(zip(unlocated, others, strict=True))
        return {digest: observed for digest in wanted if (observed := found[digest])}

    async def _read(self, shard: int, kind: str, keys: Sequence[str]) -> dict[str, bytes]:
        bodies: dict[str, bytes] = {}
        for start in range(0, len(keys), _KEYS_PER_READ):
            bodies |= await self._store.get_many(shard, kind, keys[start : start + _KEYS_PER_READ])
        return bodies

    async def export(self, head: ShardHead, before_ms: int) -> int:
        """Copy a shard's grants to the archive, and delete those whose run ended before a UTC time.

        Returns the number of deleted grants.
        """
        count, batch = 0, list[RunObservation]()
        async for row in self._store.scan(head.shard, GRANT):
            if observed := await self._observe(row.shard, row.key, row.body):
                batch.append(observed)
            if len(batch) == EXPORT_BATCH:
                count, batch = count + await self._export(head, batch, before_ms), []
        return count + await self._export(head, batch, before_ms)

    async def _export(
        self, head: ShardHead, batch: Sequence[RunObservation], before_ms: int
    ) -> int:
        assert self._archive is not None, "there is no archive"
        await self._archive.put(
            (_path(each.grant.sha256), encode_grant_file(*signed, each.labels))
            for each, signed in zip(batch, self._sign(batch), strict=True)
        )
        ended = [each.grant.sha256 for each in batch if each.ended and each.until_ms <= before_ms]
        if ended:
            changes = [Delete(kind, key) for kind in (GRANT, SETTLEMENT) for key in ended]
            changes += [Delete(SETTLEMENT, key + RESYNCED) for key in ended]
            await self._store.commit([ShardCommit(head.shard, head.epoch, 0, changes)])
        return len(ended)

    def _sign(self, observed: Sequence[RunObservation]) -> list[tuple[SignedGrant, bytes]]:
        signed = sign_grants([each.grant.encode() for each in observed], self._signer)
        return list(zip(signed, (each.sign(self._signer) for each in observed), strict=True))

    async def _observe(
        self, shard: int, digest: str, grant: bytes, settlement: bytes | None = None
    ) -> RunObservation | None:
        """Read what the federation has observed of the run under a stored grant.

        A caller that has already read the `settlement` passes it.
        """
        assert grant_sha256(grant) == digest, "grant does not match its digest"
        body = settlement
        settled = (SETTLEMENT, digest)
        # The settlement is read twice because the run may end between the first two reads.
        for kind, key in (settled, (RESERVATION, digest), settled, (SETTLEMENT, digest + RESYNCED)):
            if body is None:
                body = await self._store.get(shard, kind, key)
        reservation = None if body is None else _decode(body)
        # A region reports old grants again after a restore. The original settlement stays valid.
        if reservation is None or reservation.resynced:
            archived = await self._archived(digest)
            if reservation is None or (archived and archived.ended):
                return archived
        return reservation.observe(parse_grant(grant), self._clock.now())

    async def _archived(self, digest: str) -> RunObservation | None:
        data = await self._archive.get(_path(digest)) if self._archive else None
        keys = self._signer.trusted + self._signer.revoked
        try:
            return None if data is None else open_grant_file(data, digest, keys)
        except IntertieError as exc:
            raise error(
                Reason.GRANT_INVALID,
                f"{_path(digest)} in the archive is damaged: {exc.message}",
                remedy="Restore the file from a backup of the archive.",
            ) from exc


def _path(digest: str) -> str:
    return f"grants/{digest}.json"


def _may_see(grant: Grant, identity: Identity) -> bool:
    if identity.role is Role.PROJECT:
        return identity.project in (grant.payer, grant.project)
    return identity.role in BILLING_READ_ROLES or identity.region == grant.region
