"""Store signed grants as `<dir>/grants/<sha256>.json`, to check spending caps offline.

Each grant must be signed by a key in `<dir>/grant.keys`, which has one `grant-key <hex>` per line.
The first pull downloads that file from the federation, like the trust file, so its fingerprints
should be verified once out of band. An empty `<sha256>.open` file marks a run that had not ended;
every pull fetches its observation again.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant import grant_sha256, verify_grant
from intertie.billing.metering.grant_file import encode_grant_file, open_grant_file
from intertie.billing.metering.observation import RunObservation, verify_observation
from intertie.billing.pricing.prices import PriceList
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import make_private_directory, write_private
from intertie.sdk.metering.client import MAX_GRANTS, MeteringClient, PublishedPrices
from intertie.sdk.metering.directory import GRANTS, LogDirectory, read_file, read_saved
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
    stale = {path.stem for path in (directory / GRANTS).glob("*.open")}
    revoked = "".join(sorted(f"{key.vkey}\n" for key in successions.revoked)).encode()
    renewed = directory / GRANTS / _RENEWED
    has_revocation = revoked != (read_file(renewed) if renewed.exists() else b"")
    if has_revocation:  # What a revoked key has signed no longer verifies.
        stale.update(path.stem for path in (directory / GRANTS).glob("*.json"))
        for path in (directory / "prices").glob("*.json"):
            path.unlink()
    for requested in _batches(sorted(stale)):
        await _fetch(client, directory, requested, keys)
    if has_revocation:
        write_private(renewed, revoked)
    fetched = 0
    for log in logs:
        size, has_all = log.cursor().size, True
        for requested in _batches(_missing(directory, log)):
            fetched += await _fetch(client, directory, requested, keys)
            has_all = has_all and all(_file(directory, digest).exists() for digest in requested)
        if has_all:
            log.set_granted(size)
    return fetched


async def _fetch(
    client: MeteringClient, directory: Path, requested: Sequence[str], keys: Sequence[StatementKey]
) -> int:
    count = 0
    for signed, envelope in await client.grants(requested):
        digest = grant_sha256(signed.grant)
        if digest not in requested:
            continue
        observed = verify_observation(envelope, verify_grant(signed, keys), keys)
        if not (path := prices_file(directory, observed.grant.price_version)).exists():
            make_private_directory(path.parent)
            write_private(
                path, (await client.price_lists(observed.grant.price_version))[0].envelope
            )
        marker = _file(directory, digest).with_suffix(".open")
        if not observed.ended:
            write_private(marker, b"")
        write_private(_file(directory, digest), encode_grant_file(signed, envelope))
        if observed.ended:
            marker.unlink(missing_ok=True)
        count += 1
    return count


def _missing(directory: Path, log: LogDirectory) -> Iterator[str]:
    """Yield the digests of missing grants, skipping records that an earlier pull covered."""
    seen: set[str] = set()
    for leaf in log.leaves(log.granted()):
        cited = _CITED.search(leaf) if isinstance(leaf, bytes) else None
        digest = cited[1].decode() if cited is not None else ""
        if digest and digest not in seen:
            seen.add(digest)
            if not _file(directory, digest).exists():
                yield digest


def _batches(digests: Iterable[str]) -> Iterator[list[str]]:
    batch: list[str] = []
    for digest in digests:
        batch.append(digest)
        if len(batch) == MAX_GRANTS:
            yield batch
            batch = []
    if batch:
        yield batch


def load_grants(directory: Path, keys: Iterable[StatementKey]) -> dict[str, RunObservation]:
    """Verify the grants and observations of a pulled directory; return them by grant digest.

    Raises:
        IntertieError: GRANT_INVALID or CONFIG_INVALID naming the file.
    """
    known = tuple(keys)
    found = (
        load_grant(directory, path.stem, known) for path in (directory / GRANTS).glob("*.json")
    )
    return {observed.grant.sha256: observed for observed in found if observed is not None}


def load_grant(directory: Path, digest: str, keys: Sequence[StatementKey]) -> RunObservation | None:
    """Like `load_grants`, for the file that is named `digest`. Return None if it is missing."""
    path = _file(directory, digest)
    if not path.exists():
        return None
    try:
        return open_grant_file(read_file(path), digest, keys)
    except IntertieError as exc:
        raise error(exc.reason, f"{path}: {exc.message}") from None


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


def _file(directory: Path, digest: str) -> Path:
    return directory / GRANTS / f"{digest}.json"
