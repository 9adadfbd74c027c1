"""Create a region's providers and their pilot requests from its configuration."""

import hashlib
import sys
from typing import assert_never

from intertie.base.programs import bundle_directory, intertie_command
from regional.adapters.providers.base import PilotRequest, Provider
from regional.adapters.providers.command import CommandProvider
from regional.adapters.providers.slurm import SlurmProvider
from regional.config import Config
from regional.provider_config import (
    CommandSection,
    KubernetesSection,
    ProviderSection,
    SlurmSection,
)
from serverlib.model.pilots import PILOT_ARGUMENTS, PilotLaunch


def open_provider(config: Config, name: str) -> Provider:
    """Create a provider. This does no I/O."""
    owner = f"{config.trust_domain}/{config.region}/{name}"
    scope = f"intertie-{hashlib.sha256(owner.encode()).hexdigest()[:8]}"
    match section := config.providers[name]:
        case SlurmSection():
            return SlurmProvider(section, scope)
        case KubernetesSection():
            # Other regions do not pay for importing lightkube.
            from regional.adapters.providers.kubernetes import KubernetesProvider

            return KubernetesProvider(section, scope)
        case CommandSection():
            return CommandProvider(section, scope)
        case _:
            assert_never(section)


def _own_agent() -> tuple[str, ...]:
    # An upgrade can remove this version of the bundle while a pilot waits in the queue.
    if bundle_directory():
        return (*intertie_command(), "server", "agent", "serve", "--pilot")
    return (sys.executable, *PILOT_ARGUMENTS)


def pilot_request(section: ProviderSection, name: str, endpoint: str, token: str) -> PilotRequest:
    """Describe one pilot that joins at `endpoint` (host:port)."""
    launch = PilotLaunch(
        name=name,
        endpoint=endpoint,
        wall_time_ms=section.wall_time,
        grace_ms=section.grace,
        # The region releases idle pilots first. It keeps those of a gang until the others start.
        idle_ms=section.start_timeout
        + (section.wall_time if section.scale_ahead else section.idle_timeout),
        cpu=section.cpu * 1000,
        memory=section.memory,
        disk=section.disk,
        devices=section.devices,
        scratch=section.scratch,
    )
    return PilotRequest(
        name=name,
        cpu=launch.cpu,
        memory=launch.memory,
        disk=launch.disk,
        devices=launch.devices,
        wall_time_ms=launch.wall_time_ms,
        grace_ms=launch.grace_ms,
        command=section.agent or _own_agent(),
        environment={**section.environment, **launch.environment()},
        token=token,
    )
