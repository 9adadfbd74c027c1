"""Store signed grants in `<dir>/grants/`, to check spending caps offline.

Each grant must be signed by a key in `<dir>/grant.keys`, which has one `grant-key <hex>` per line.
The first pull downloads that file from the federation, like the trust file, so its fingerprints
should be verified once out of band. If a run had not ended, every pull fetches its observation
again.
"""

import asyncio
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from urllib.parse import quote

from intertie.base import lookup
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant import SignedGrant, grant_sha256, verify_grant
from intertie.billing.metering.grant_file import encode_grant_file
from intertie.billing.metering.observation import RunObservation, verify_observation
from intertie.billing.pricing.prices import PriceList
from intertie.errors import Reason, error, invalid
from intertie.identity.files import make_private_directory, write_private
from intertie.sdk.metering.client import MAX_GRANTS, MeteringClient, PublishedPrices
from intertie.sdk.metering.directory import GRANTS, LogDirectory, read_file, read_saved
from intertie.sdk.metering.grant_files import GrantFiles
from intertie.sdk.metering.successions import update_successions

KEYS = "grant.keys"
_RENEWED = "renewed"
"""Lists the revoked keys whose grants have been fetched again."""
_KEY_LINE = re.compile(r"grant-key ([0-9a-f]{64})")
_CITED = re.compile(rb'"grant_sha256":"([0-9a-f]{64})"')


async def fetch_grants(
    client: MeteringClient, directory: Path, logs: Sequence[LogDirectory]
) -> int:
    """Fetch the missing grants that pulled records refer to, and return how many were fetched.

    A grant that the federation does not return stays missing, and `verify` reports it. The next
    pull requests it again, because a restored federation recovers its grants.

    Raises:
        IntertieError: GRANT_INVALID if a grant is not signed by a key in the directory.
    """
    successions = await update_successions(client, directory)
    keys = successions.statement_keys(read_keys(directory / KEYS))
    make_private_directory(directory / GRANTS)
    files = GrantFiles(directory)
    revoked = "".join(sorted(f"{key.vkey}\n" for key in successions.revoked)).encode()
    renewed = directory / GRANTS / _RENEWED
    has_revocation = revoked != (read_file(renewed) if lookup.exists(renewed) else b"")
    if has_revocation:  # What a revoked key has signed no longer verifies.
        for path in (directory / "prices").glob("*.json"):
            path.unlink()
    fetcher = _GrantFetcher(client, directory, files, keys)
    await fetcher.fetch(list(files) if has_revocation else files.unfinished())
    if has_revocation:
        write_private(renewed, revoked)
    fetched = 0
    for log in logs:
        size = log.cursor().size
        missing = [digest for digest in _cited(log) if digest not in files]
        fetched += await fetcher.fetch(missing)
        if all(digest in files for digest in missing):
            log.set_granted(size)
    files.delete_replaced()
    return fetched


@dataclass(frozen=True, slots=True)
class _GrantFetcher:
    client: MeteringClient
    directory: Path
    files: GrantFiles
    keys: Sequence[StatementKey]

    async def fetch(self, digests: Sequence[str]) -> int:
        """Verify and store the grants that the federation returns, and return their number."""
        batches = [digests[at : at + MAX_GRANTS] for at in range(0, len(digests), MAX_GRANTS)]
        count = 0
        response: Sequence[tuple[SignedGrant, bytes]] = []
        for requested, following in pairwise([[], *batches, []]):
            # The federation prepares the next batch while this one is verified.
            verified, response = await asyncio.gather(
                asyncio.to_thread(self._verify, response, set(requested)), self._request(following)
            )
            await self._store(verified)
            count += len(verified)
        return count

    async def _request(self, digests: Sequence[str]) -> list[tuple[SignedGrant, bytes]]:
        return await self.client.grants(digests) if digests else []

    def _verify(
        self, response: Sequence[tuple[SignedGrant, bytes]], requested: set[str]
    ) -> dict[str, tuple[RunObservation, bytes]]:
        """Return the observation and the content of the file of each requested grant."""
        verified = {}
        for signed, envelope in response:
            if (digest := grant_sha256(signed.grant)) in requested:
                observed = verify_observation(envelope, verify_grant(signed, self.keys), self.keys)
                verified[digest] = (observed, encode_grant_file(signed, envelope))
        return verified

    async def _store(self, verified: Mapping[str, tuple[RunObservation, bytes]]) -> None:
        # Tariffs come first, because no later pull looks at a stored grant again.
        for version in {observed.grant.price_version for observed, _ in verified.values()}:
            if not lookup.exists(path := prices_file(self.directory, version)):
                make_private_directory(path.parent)
                write_private(path, (await self.client.price_lists(version))[0].envelope)
        # The next pull replaces all unfinished runs, and can then delete their batch.
        for ended in (True, False):
            contents = {
                digest: content
                for digest, (observed, content) in verified.items()
                if observed.ended is ended
            }
            self.files.add(contents, ended=ended)


def _cited(log: LogDirectory) -> Iterable[str]:
    """Return the distinct digests of grants in the records that no earlier pull has covered."""
    leaves = (leaf for leaf in log.leaves(log.granted()) if isinstance(leaf, bytes))
    return dict.fromkeys(cited[1].decode() for cited in map(_CITED.search, leaves) if cited)


def load_grants(directory: Path, keys: Iterable[StatementKey]) -> dict[str, RunObservation]:
    """Verify the grants and observations of a pulled directory; return them by grant digest.

    Raises:
        IntertieError: GRANT_INVALID or CONFIG_INVALID naming the file.
    """
    known = tuple(keys)
    files = GrantFiles(directory)
    return {digest: found for digest in files if (found := files.load(digest, known))}


def load_prices(directory: Path, version: str, keys: Sequence[StatementKey]) -> PriceList:
    """Verify and return a tariff of a pulled directory. Raises NOT_FOUND or GRANT_INVALID."""
    path = prices_file(directory, version)
    prices = PublishedPrices(read_file(path), False, ()).open(keys)
    if prices.version != version:
        raise error(Reason.GRANT_INVALID, f"{path}: contains the version {prices.version}.")
    return prices


def prices_file(directory: Path, version: str) -> Path:
    """Return the file for the signed envelope of a tariff."""
    return directory / "prices" / f"{quote(version, safe='')}.json"


def read_keys(path: Path) -> tuple[StatementKey, ...]:
    """Read a `grant.keys` file. Lines that start with `#` are comments."""
    return parse_keys(read_saved(path), str(path))


def parse_keys(data: bytes, source: str) -> tuple[StatementKey, ...]:
    """Parse the contents of a `grant.keys` file. `source` names it in errors."""
    keys: list[StatementKey] = []
    for line in data.decode("utf-8", "replace").split("\n"):
        if not line.strip() or line.startswith("#"):
            continue
        match = _KEY_LINE.fullmatch(line.strip())
        if match is None:
            raise invalid(
                source, f"{line[:80]!r} is not `grant-key` followed by 64 hexadecimal digits"
            )
        keys.append(StatementKey(bytes.fromhex(match[1])))
    if not keys:
        raise invalid(source, "contains no grant key")
    return tuple(keys)
