"""The etcd client: implements `Membership` with grpc.aio.

Each operation has a deadline and fails over to another member. Reads are always retried. A write is
retried only if the caller marks it as repeatable or it certainly was not applied.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass

import grpc
import grpc.aio

from intertie.api.etcd.v3 import etcd_pb2 as pb
from serverlib.etcd import rpc
from serverlib.etcd.channels import CallEndedError, EtcdLimits, EtcdMember, EtcdMembers, Tls
from serverlib.etcd.errors import LeaseGoneError
from serverlib.etcd.interface import (
    EtcdLease,
    KeyEntry,
    KeyListing,
    Precondition,
    Remove,
    TxnResult,
    WatchEvent,
    WriteKey,
)
from serverlib.etcd.reads import read_prefix
from serverlib.etcd.retries import RetryLoop
from serverlib.etcd.watch import follow


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """The status of one member. `error` is set if it did not respond."""

    endpoint: str
    version: str = ""
    error: str = ""


class EtcdClient:
    """Implements `port.Membership`. Create it inside the event loop that will use it.

    Args:
        endpoints: `host:port` of each member.
        tls: Client certificate and trust root. None disables TLS; use that only on loopback.
        limits: Timeouts and size limits.
    """

    def __init__(
        self, endpoints: Sequence[str], *, tls: Tls | None = None, limits: EtcdLimits | None = None
    ) -> None:
        self._limits = limits or EtcdLimits()
        self._cluster = EtcdMembers(endpoints, tls, self._limits)

    async def get(self, key: str) -> KeyEntry | None:
        """Read a key, linearizable."""
        response = await self._range(pb.RangeRequest(key=rpc.key_to_pb(key)), f"read {key}")
        return rpc.entry_from_pb(response.kvs[0]) if response.kvs else None

    async def list(self, prefix: str) -> KeyListing:
        """Read all keys under a prefix at one revision, linearizable."""
        _, listing = await read_prefix(
            lambda request: self._range(request, f"list {prefix}"),
            prefix,
            page_keys=self._limits.page_keys,
        )
        return listing

    async def txn(
        self,
        preconditions: tuple[Precondition, ...],
        operations: tuple[WriteKey | Remove, ...],
        *,
        repeatable: bool = False,
    ) -> TxnResult:
        """See `Membership.txn`."""
        assert len({o.key for o in operations}) == len(operations), (
            "a key may be written only once per transaction"
        )
        request = rpc.txn_to_pb(preconditions, operations)
        leases = [o.lease for o in operations if isinstance(o, WriteKey) and o.lease]

        async def attempt(member: EtcdMember, timeout_s: float) -> pb.TxnResponse:
            try:
                return await member.call(rpc.TXN, request, timeout_s=timeout_s)
            except grpc.aio.AioRpcError as exc:
                if leases and exc.code() is grpc.StatusCode.NOT_FOUND:
                    raise LeaseGoneError(leases[0]) from exc
                raise

        action = "write " + ", ".join(operation.key for operation in operations)
        attempts = self._attempts(action, is_write=True, repeatable=repeatable)
        return rpc.txn_result_from_pb(await attempts.run(attempt))

    async def grant(self, ttl_s: int) -> EtcdLease:
        """Create a lease. A retry may create a second one; the unused lease expires."""
        request = pb.LeaseGrantRequest(ttl=ttl_s)
        attempts = self._attempts("grant a lease", is_write=True, repeatable=True)
        response = await attempts.run(
            lambda member, timeout_s: member.call(rpc.GRANT, request, timeout_s=timeout_s)
        )
        return EtcdLease(response.id, response.ttl)

    async def renew(self, lease: int, *, timeout_s: float) -> EtcdLease:
        """Renew a lease once. Raises LeaseGoneError if it has expired."""

        async def attempt(member: EtcdMember, attempt_s: float) -> pb.LeaseKeepAliveResponse:
            stream = member.stream(rpc.KEEP_ALIVE, timeout_s=attempt_s)
            try:
                await stream.send(pb.LeaseKeepAliveRequest(id=lease))
                return await stream.receive()
            finally:
                stream.close()

        attempts = self._attempts(f"renew lease {lease:x}", within_s=timeout_s, repeatable=True)
        response = await attempts.run(attempt)
        if response.ttl <= 0:
            raise LeaseGoneError(lease)
        return EtcdLease(lease, response.ttl)

    async def revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys. Idempotent."""
        request = pb.LeaseRevokeRequest(id=lease)

        async def attempt(member: EtcdMember, timeout_s: float) -> None:
            try:
                await member.call(rpc.REVOKE, request, timeout_s=timeout_s)
            except grpc.aio.AioRpcError as exc:
                if exc.code() is not grpc.StatusCode.NOT_FOUND:
                    raise

        await self._attempts(f"revoke lease {lease:x}", is_write=True, repeatable=True).run(attempt)

    def watch(self, prefix: str) -> AsyncGenerator[WatchEvent]:
        """See `Membership.watch`."""
        return follow(self._cluster, prefix, self._limits)

    async def compact(self, revision: int) -> None:
        """Discard the history before a revision. Idempotent."""
        request = pb.CompactionRequest(revision=revision)

        async def attempt(member: EtcdMember, timeout_s: float) -> None:
            try:
                await member.call(rpc.COMPACT, request, timeout_s=timeout_s)
            except grpc.aio.AioRpcError as exc:
                if "has been compacted" not in (exc.details() or ""):
                    raise

        await self._attempts("compact its history", is_write=True, repeatable=True).run(attempt)

    async def status(self) -> Sequence[MemberStatus]:
        """Return the status of every member. Never raises."""
        return await asyncio.gather(*(self._status(member) for member in self._cluster.members))

    async def replace_tls(self, tls: Tls) -> None:
        """Switch to new certificates. Running calls are retried and watches resume."""
        await self._cluster.replace_tls(tls)

    async def close(self) -> None:
        """Close all connections and end all watches. Idempotent."""
        await self._cluster.close()

    async def _range(self, request: pb.RangeRequest, action: str) -> pb.RangeResponse:
        return await self._attempts(action, repeatable=True).run(
            lambda member, timeout_s: member.call(rpc.RANGE, request, timeout_s=timeout_s)
        )

    def _attempts(
        self,
        action: str,
        *,
        within_s: float | None = None,
        is_write: bool = False,
        repeatable: bool,
    ) -> RetryLoop:
        return RetryLoop(
            self._cluster,
            self._limits,
            action,
            within_s=self._limits.call_s if within_s is None else within_s,
            is_write=is_write,
            repeatable=repeatable,
        )

    async def _status(self, member: EtcdMember) -> MemberStatus:
        try:
            response = await member.call(
                rpc.STATUS, pb.StatusRequest(), timeout_s=self._limits.attempt_s
            )
        except (grpc.aio.AioRpcError, CallEndedError) as exc:
            return MemberStatus(member.target, error=str(exc))
        return MemberStatus(
            member.target,
            version=response.version,
        )
