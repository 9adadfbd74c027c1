"""What the provider contract tests need from a cluster."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass

from regional.adapters.providers.base import PilotRequest, Provider

TOKEN = "intertie1.not-a-real-token"  # noqa: S105 - it admits nothing


@dataclass(frozen=True, kw_only=True)
class Backend:
    """A cluster that holds at least one pilot of `request`. Each function takes a scope.

    Attributes:
        open: Returns a working provider.
        open_misconfigured: Returns one whose settings name `missing`, which does not exist.
        open_unreachable: Returns one whose cluster does not answer.
    """

    open: Callable[[str], Provider]
    open_misconfigured: Callable[[str], Provider]
    open_unreachable: Callable[[str], Provider]


def new_scope() -> str:
    """Return a scope that no other test uses."""
    return f"intertie-test-{secrets.token_hex(4)}"


def request(script: str = "exec sleep 600") -> PilotRequest:
    """Return a small pilot that runs a POSIX shell script instead of the agent."""
    return PilotRequest(
        name=f"pilot-{secrets.token_hex(4)}",
        cpu=1000,
        memory=128 << 20,
        disk=64 << 20,
        devices=0,
        wall_time_ms=600_000,
        grace_ms=5_000,
        command=("/bin/sh", "-c", script),
        environment={"GREETING": "it's $two words"},
        token=TOKEN,
    )
