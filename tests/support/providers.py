"""What the provider contract tests need from a cluster."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from regional.adapters.providers.base import PilotRequest, Provider

EXAMPLE = Path(__file__).parents[2] / "examples" / "providers" / "local.sh"
TOKEN = "intertie1.not-a-real-token"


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


def command_provider(directory: Path, **changes: Any) -> dict[str, Any]:
    """Return a `[providers.NAME]` table for the example that starts local processes."""
    command = [str(EXAMPLE), str(directory), "4"]
    size = {"cpu": 2, "memory": "2GiB", "disk": "2GiB"}
    return {"kind": "command", "command": command, "scratch": str(directory), **size, **changes}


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
