"""The provider interface. `tests/contract/providers` checks each implementation.

A provider is created with its section of the configuration and a *scope*. The scope is a DNS label
that is unique to one provider of one region. The provider marks its jobs with the scope, and never
lists or cancels any other job. It keeps no state: after a restart, `list` finds all its jobs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from regional.domain.provider_observation import PilotCapacity, PilotJob


class ProviderError(Exception):
    """The cluster is unreachable or refused a request. The message is shown to operators."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PilotRequest:
    """One pilot to start.

    Attributes:
        name: A DNS label of at most 40 characters that is never reused.
        cpu: Thousandths of a core. `memory` and `disk` are in bytes.
        wall_time_ms: How long the job may run, from its start.
        grace_ms: The time that the agent needs between SIGTERM and SIGKILL.
        command: The agent's command line. SIGTERM must reach this process.
        environment: Variables for the agent. None of them is secret.
        token: The one-use join token, for the variable `serverlib.model.pilots.TOKEN_VARIABLE`.
            It must not appear on any command line.
        excluded_hosts: The nodes to avoid, as in `PilotJob.host`.
    """

    name: str
    cpu: int
    memory: int
    disk: int
    devices: int
    wall_time_ms: int
    grace_ms: int
    command: Sequence[str]
    environment: Mapping[str, str]
    token: str = field(repr=False)
    excluded_hosts: Sequence[str] = ()


class Provider(Protocol):
    """Starts pilots on a cluster. The region calls one method at a time, with a timeout.

    Every method except `close` raises `ProviderError` if the cluster is unreachable or refuses.
    """

    async def check(self, request: PilotRequest) -> None:
        """Verify the settings and permissions for a pilot like `request`. Start nothing."""

    async def capacity(self) -> PilotCapacity:
        """Return how many pilots the cluster can hold."""

    async def submit(self, request: PilotRequest) -> None:
        """Queue a job that the cluster never restarts. Afterwards, `list` includes it."""

    async def list(self) -> Sequence[PilotJob]:
        """Return all pending and running jobs of the scope, and ended ones that are still known."""

    async def cancel(self, name: str) -> None:
        """Send SIGTERM to a job, and remove what is left of it. Do not wait for it to exit.

        The region also calls this for jobs that have ended. An unknown name is not an error.
        """

    async def close(self) -> None:
        """Close connections. The jobs keep running."""
