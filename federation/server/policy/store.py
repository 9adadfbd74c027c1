"""Store the versions of the residency policy.

Policy bodies are in the SQL store, keyed by digest. A pointer to the current version is in the
ledger (etcd, if configured), where every replica watches it. The pointer is updated by
compare-and-swap. During an etcd outage the last known version stays in force, even across a
restart.
"""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass

from intertie.base.background import cancel_and_wait
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock, FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason, error
from intertie.model.shards import POLICY_SHARD
from intertie.rules.residency import EMPTY_POLICY, Policy
from intertie.rules.residency.parser import decode_policy
from serverlib.enrollment.ledger import EnrollmentLedger
from serverlib.etcd.interface import (
    Absent,
    KeyEntry,
    KeyWritten,
    Membership,
    Resync,
    Unchanged,
    WatchEvent,
    WriteKey,
)
from serverlib.model.federation_session import PolicyUpdate
from serverlib.model.store import Put, ShardCommit, Store

BODY, VERSION = "policy_body", "policy_version"
PREFIX = "policy/"
POINTER = "policy/current"
RETRY_S = 1.0
POINTER_TIMEOUT_S = scaled(3.0)
"""Timeout for reading the pointer, so that an etcd outage does not block startup."""

_log = logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyVersionInfo:
    """Metadata of one policy version. Revisions start at 1."""

    revision: int = 0
    sha256: str = EMPTY_POLICY.sha256
    set_ms: int = 0
    setter: str = ""
    reason: str = ""
    request_id: str = ""

    @property
    def etag(self) -> str:
        """A value that changes with every version."""
        return f"{self.revision}-{self.sha256[:16]}"


_version = decoder(PolicyVersionInfo)


class PolicyStore:
    """Holds the current residency policy and its history.

    Args:
        store: Holds the policy bodies and the history.
        ledger: Holds the pointer to the current version.
        clock: Timestamps new versions.
        on_change: Called after a new version takes effect.
    """

    def __init__(
        self,
        store: Store,
        ledger: EnrollmentLedger,
        clock: Clock,
        on_change: Callable[[Policy], None],
    ) -> None:
        self._store = store
        self._ledger = ledger
        self._clock = clock
        self._on_change = on_change
        self._watch_task: asyncio.Task[None] | None = None
        self._lock = asyncio.Lock()
        self.version = PolicyVersionInfo()
        self.policy: Policy = EMPTY_POLICY

    async def open(self) -> None:
        """Load the newest version from the store, then from the ledger if it is reachable."""
        stored = await self.versions(1)
        if stored:
            await self._apply(stored[0])
        try:
            async with asyncio.timeout(POINTER_TIMEOUT_S):
                await self._read_pointer()
        except (IntertieError, TimeoutError) as exc:
            _log.warning(
                "could not read the policy pointer; using the last known policy", error=str(exc)
            )

    def watch(self, etcd: Membership) -> None:
        """Apply versions that other replicas set, in the background."""
        self._watch_task = asyncio.create_task(self._watch(etcd), name="policy pointer")

    async def close(self) -> None:
        """Stop watching etcd. Idempotent."""
        await cancel_and_wait(self._watch_task)
        self._watch_task = None

    async def set(
        self, policy: Policy, *, etag: str, setter: str, reason: str, request_id: str
    ) -> PolicyVersionInfo:
        """Make a policy the current version. Repeating a request returns the same version.

        Raises:
            IntertieError: ETAG_MISMATCH, STORE_UNAVAILABLE, or UNREACHABLE if etcd is down.
        """
        async with self._lock:
            try:
                async with asyncio.timeout(POINTER_TIMEOUT_S):
                    entry = await self._ledger.get(POINTER)
            except TimeoutError:
                raise _etcd_unreachable() from None
            current = self._newest(entry)
            if current.request_id == request_id and current.sha256 == policy.sha256:
                await self._apply(current)
                return current
            if etag and etag != current.etag:
                raise _etag_mismatch(current)
            version = PolicyVersionInfo(
                revision=current.revision + 1,
                sha256=policy.sha256,
                set_ms=self._clock.now().utc_ms,
                setter=setter,
                reason=reason,
                request_id=request_id,
            )
            await self._commit(
                [Put(BODY, version.sha256, policy.canonical if policy.is_set else b"")]
            )
            if not await self._swap_pointer(entry, version):
                raise _etag_mismatch(current)
            await self._apply(version)
            return version

    def update_message(self) -> PolicyUpdate:
        """Return the message that sends the current version to a region."""
        body = self.policy.canonical if self.policy.is_set else b""
        return PolicyUpdate(revision=self.version.revision, sha256=self.version.sha256, body=body)

    async def get(self, sha256: str) -> tuple[PolicyVersionInfo, Policy] | None:
        """Return the newest version with this digest, or None."""
        for version in await self.versions(1_000):
            if version.sha256 == sha256:
                return version, await self._body(sha256)
        return None

    async def versions(self, limit: int, before: int = 0) -> list[PolicyVersionInfo]:
        """Return up to `limit` versions, newest first, below revision `before` if it is set."""
        rows = await self._store.list_rows(
            VERSION, VERSION, before=_order(before) if before else "", limit=limit, descending=True
        )
        return [_version(row.body) for row in rows]

    # --- applying versions -----------------------------------------------------------------------

    async def _read_pointer(self) -> None:
        """Apply the version in the ledger. Rewrite the pointer if it is missing or stale."""
        entry = await self._ledger.get(POINTER)
        current = self._newest(entry)
        if entry is None or _version(entry.value).revision < current.revision:
            if current.revision and await self._swap_pointer(entry, current):
                _log.warning("rewrote a missing or stale policy pointer", revision=current.revision)
            return
        await self._apply(current)

    def _newest(self, entry: KeyEntry | None) -> PolicyVersionInfo:
        """Return the newer of the ledger's version and the local one.

        A ledger that was restored or wiped must not roll the policy back.
        """
        version = _version(entry.value) if entry is not None else PolicyVersionInfo()
        return version if version.revision >= self.version.revision else self.version

    async def _swap_pointer(self, entry: KeyEntry | None, version: PolicyVersionInfo) -> bool:
        """Compare-and-swap the pointer. Return False if it changed after `entry` was read."""
        condition = Absent(POINTER) if entry is None else Unchanged(POINTER, entry.mod_revision)
        done = await self._ledger.txn((condition,), (WriteKey(POINTER, encode(version)),))
        return done.succeeded

    async def _apply(self, version: PolicyVersionInfo) -> None:
        """Make a version current, unless it is older than the current one."""
        if version.revision <= self.version.revision:
            return
        policy = await self._body(version.sha256)
        order = _order(version.revision)
        await self._commit([Put(VERSION, order, encode(version), VERSION, order)])
        self.version, self.policy = version, policy
        _log.info("residency policy applied", revision=version.revision, sha256=version.sha256)
        self._on_change(policy)

    async def _body(self, sha256: str) -> Policy:
        body = await self._store.get(POLICY_SHARD, BODY, sha256)
        if body is None:
            raise error(Reason.STORE_UNAVAILABLE, f"The body of policy {sha256} is not stored yet.")
        return decode_policy(body)

    async def _commit(self, puts: list[Put]) -> None:
        try:
            head = await self._store.acquire(POLICY_SHARD)
            await self._store.commit([ShardCommit(POLICY_SHARD, head.epoch, 0, puts)])
        except (FencedError, StoreUnavailableError) as exc:
            raise error(
                Reason.STORE_UNAVAILABLE, f"The store did not confirm the write: {exc}."
            ) from None

    async def _watch(self, etcd: Membership) -> None:
        async with aclosing(etcd.watch(PREFIX)) as changes:
            async for change in changes:
                for value in _values(change):
                    await self._apply_with_retry(_version(value))

    async def _apply_with_retry(self, version: PolicyVersionInfo) -> None:
        while True:
            try:
                async with self._lock:
                    return await self._apply(version)
            except (IntertieError, StoreUnavailableError) as exc:
                _log.warning("could not apply the policy; retrying", error=str(exc))
                await asyncio.sleep(RETRY_S)


def _values(change: WatchEvent) -> list[bytes]:
    match change:
        case Resync(entries=entries):
            return [entry.value for entry in entries if entry.key == POINTER]
        case KeyWritten(entry=entry) if entry.key == POINTER:
            return [entry.value]
        case _:
            return []


def _order(revision: int) -> str:
    return f"{revision:012d}"


def _etcd_unreachable() -> IntertieError:
    return error(
        Reason.UNREACHABLE,
        "The current policy version cannot be read because etcd is unreachable.",
        remedy="The policy is unchanged. Retry when etcd is available.",
    )


def _etag_mismatch(current: PolicyVersionInfo) -> IntertieError:
    author = f" by {current.setter}" if current.setter else ""
    return error(
        Reason.ETAG_MISMATCH,
        f"The policy was changed{author} and is now at revision {current.revision}.",
        remedy="Read it again (intertie admin policy get), then retry with the new etag.",
        metadata={"etag": current.etag},
    )
