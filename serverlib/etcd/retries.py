"""Retries and deadlines for one etcd operation.

After a failure, the error type shows whether the operation may have been applied.
"""

import asyncio
from collections.abc import Awaitable, Callable

import grpc
import grpc.aio
from tenacity import (
    AsyncRetrying,
    retry_if_exception,
    stop_before_delay,
    wait_exponential,
    wait_random,
)

from serverlib.etcd.channels import CallEndedError, EtcdLimits, EtcdMember, EtcdMembers
from serverlib.etcd.errors import EtcdRefusedError, EtcdUnavailableError, OutcomeUnknownError

type Call[T] = Callable[[EtcdMember, float], Awaitable[T]]
"""Calls a member, with a timeout in seconds."""

_AMBIGUOUS_CODES = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.UNKNOWN,
    }
)
"""Status codes after which the request may or may not have been applied."""

_NO_LEADER = "etcdserver: no leader"
"""The member rejected the request before proposing it (see `REQUIRE_LEADER`)."""

_MIN_TIMEOUT_S = 0.05


class RetryLoop:
    """Runs one operation, with retries.

    Args:
        cluster: The members to try.
        limits: Timeouts and backoff.
        operation: A verb phrase for error messages; it completes "etcd did not ...".
        within_s: Timeout for all attempts together.
        is_write: Whether the operation changes data.
        repeatable: Whether it is safe to apply the operation twice.
    """

    def __init__(
        self,
        cluster: EtcdMembers,
        limits: EtcdLimits,
        operation: str,
        *,
        within_s: float,
        is_write: bool,
        repeatable: bool,
    ) -> None:
        self._cluster = cluster
        self._limits = limits
        self._operation = operation
        self._within_s = within_s
        self._deadline = asyncio.get_running_loop().time() + within_s
        self._is_write = is_write
        self._repeatable = repeatable
        self._maybe_applied = False

    async def run[T](self, call: Call[T]) -> T:
        """Retry until the call succeeds, the deadline passes, or a retry would be unsafe."""
        backoff_s = self._limits.backoff_s
        retrying = AsyncRetrying(
            retry=retry_if_exception(self._may_repeat),
            stop=stop_before_delay(self._within_s),
            wait=wait_exponential(multiplier=backoff_s, max=self._limits.backoff_max_s)
            + wait_random(0, backoff_s),
            reraise=True,
        )
        return await retrying(self._attempt, call)

    async def _attempt[T](self, call: Call[T]) -> T:
        member = await self._cluster.connected(self._attempt_timeout_s())
        if member is None:
            raise self._error(await self._connection_errors())
        try:
            return await call(member, self._attempt_timeout_s())
        except CallEndedError as ended:
            cause, rejected = str(ended), False
        except grpc.aio.AioRpcError as failed:
            cause, rejected = (
                f"{failed.code().name}: {failed.details()}",
                _is_definite_rejection(failed),
            )
            if failed.code() not in _AMBIGUOUS_CODES:
                raise EtcdRefusedError(self._operation, cause) from failed
        self._maybe_applied |= self._is_write and not rejected
        self._cluster.demote(member)
        raise self._error(f"{member.target}: {cause}")

    async def _connection_errors(self) -> str:
        """Return the connection error of each member."""
        members = self._cluster.members
        reasons = await asyncio.gather(
            *(member.connection_error(_MIN_TIMEOUT_S) for member in members)
        )
        return "; ".join(f"{m.target}: {r}" for m, r in zip(members, reasons, strict=True))

    def _attempt_timeout_s(self) -> float:
        remaining_s = self._deadline - asyncio.get_running_loop().time()
        return max(_MIN_TIMEOUT_S, min(self._limits.attempt_s, remaining_s))

    def _may_repeat(self, exc: BaseException) -> bool:
        is_safe = self._repeatable or not self._maybe_applied
        return isinstance(exc, EtcdUnavailableError) and is_safe and not self._cluster.closed

    def _error(self, cause: str) -> EtcdUnavailableError:
        kind = OutcomeUnknownError if self._maybe_applied else EtcdUnavailableError
        return kind(self._operation, cause)


def _is_definite_rejection(failed: grpc.aio.AioRpcError) -> bool:
    return failed.details() == _NO_LEADER
