"""Base class of the SDK clients."""

import os
from pathlib import Path
from typing import Self

from intertie.base.clock import SystemIds
from intertie.base.interfaces import IdSource
from intertie.identity.spiffe import Role
from intertie.model.run_identity import SOCKET_VARIABLE
from intertie.sdk.connection import Connection, Endpoint, OnRetry, Timeouts
from intertie.sdk.contexts import Context
from intertie.sdk.current_context import select_context
from intertie.sdk.run_connection import RunConnection


class ServiceClient:
    """Owns a connection and generates request IDs.

    Use a client from one event loop only. Close it, or use it with `async with`. Failed calls raise
    `IntertieError` (docs/reference/errors.md).

    Args:
        endpoint: Server address and client identity, or a connection to use.
        ids: Generates request IDs. They are time-ordered, so the server appends to its index.
        timeouts: Call deadline and retry limits.
        on_retry: Called with the error before each retry.
    """

    def __init__(
        self,
        endpoint: Endpoint | Connection,
        *,
        ids: IdSource | None = None,
        timeouts: Timeouts = Timeouts(),
        on_retry: OnRetry | None = None,
    ) -> None:
        if isinstance(endpoint, Endpoint):
            is_in_run = endpoint.target == os.environ.get(SOCKET_VARIABLE)
            connect = RunConnection if is_in_run else Connection
            endpoint = connect(endpoint, timeouts=timeouts, on_retry=on_retry)
        self.connection = endpoint
        self._ids = ids or SystemIds()

    @classmethod
    def from_context(
        cls,
        name: str = "",
        *,
        config: Path | None = None,
        timeouts: Timeouts = Timeouts(),
        on_retry: OnRetry | None = None,
    ) -> Self:
        """Create a client from a context in the configuration file.

        Args:
            name: Context name. Defaults to the current context.
            config: Configuration file. Defaults to `contexts.config_path()`.
            timeouts: Call deadline and retry limits.
            on_retry: Called with the error before each retry.

        Raises:
            IntertieError: CONFIG_INVALID if the file or the context is missing or invalid.
        """
        endpoint = cls._endpoint(select_context(name, config))
        return cls(endpoint, timeouts=timeouts, on_retry=on_retry)

    @staticmethod
    def _endpoint(context: Context) -> Endpoint:
        """Return the server to connect to. Clients of a region override this."""
        return context.federation()

    @property
    def role(self) -> Role:
        """The role in the client's certificate."""
        return self.connection.identity.current.identity.role

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Cancel open calls and close the connection. Idempotent."""
        await self.connection.close()
