"""Serve signed grants to clients that verify usage.

The store holds only the bytes of each grant. Grants are signed again on request, with one signature
per response, which avoids storing an envelope for every task.
"""

import re
from collections.abc import Sequence

from federation.domain.rows import GRANT
from federation.server.metering.grant_cache import observe
from intertie.errors import Reason, error, invalid
from intertie.metering.dsse import StatementSigner
from intertie.metering.grant import Grant, SignedGrant, grant_sha256, parse_grant, sign_grants
from intertie.metering.observation import Observation
from intertie.pki.identity import Identity
from intertie.pki.spiffe import Role
from intertie.ports import Clock, Store

MAX_GRANTS = 1_000
_DIGEST = re.compile(r"[0-9a-f]{64}")


class Grants:
    """Finds grants by digest, and signs them together with their timestamped observations."""

    def __init__(self, store: Store, signer: StatementSigner, clock: Clock) -> None:
        self._clock = clock
        self._store = store
        self._signer = signer

    def keys_file(self, trust_domain: str) -> bytes:
        """Return a text file with the public keys that sign grants and statements."""
        key = self._signer.key
        lines = (
            f"# signs grants and statements of {trust_domain}  SHA256:{key.id}",
            f"grant-key {key.public.hex()}",
        )
        return "".join(f"{line}\n" for line in lines).encode()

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
        observations: dict[bytes, bytes] = {}
        for digest in dict.fromkeys(digests):
            data = await self._find(digest)
            if data is None or not _may_see(grant := parse_grant(data), identity):
                continue
            observed = await observe(self._store, self._clock, grant, digest)
            if observed is not None:
                observations[data] = observed.sign(self._signer)
        signed = sign_grants(list(observations), self._signer)
        return [(each, observations[each.grant]) for each in signed]

    async def find(self, digest: str) -> Observation | None:
        """Return a grant with its observation, or None if it is unknown."""
        data = await self._find(digest)
        return await observe(self._store, self._clock, parse_grant(data), digest) if data else None

    async def _find(self, digest: str) -> bytes | None:
        rows = await self._store.list_rows(GRANT, digest, limit=1)
        if not rows:
            return None
        assert grant_sha256(rows[0].body) == digest, "grant does not match its digest"
        return rows[0].body


def _may_see(grant: Grant, identity: Identity) -> bool:
    if identity.role is Role.PROJECT:
        return identity.project in (grant.payer, grant.project)
    return identity.role in (Role.ADMIN, Role.BILLING) or identity.region == grant.region
