"""The command provider: the operator's program manages the pilots.

See docs/operate/existing-clusters.md.
"""

import os
from collections.abc import Sequence

from regional.adapters.providers.base import PilotRequest, ProviderError
from regional.adapters.providers.programs import run_program, start_script
from regional.domain.provider_observation import JobState, PilotCapacity, PilotJob
from regional.provider_config import CommandSection
from serverlib.model.pilots import is_pilot

SCOPE_VARIABLE = "INTERTIE_PROVIDER_SCOPE"


class CommandProvider:
    """Implements `Provider` by calling one program with the name of each operation."""

    def __init__(self, section: CommandSection, scope: str) -> None:
        self._command = section.command
        # The program may need cloud credentials, but not the region's own settings.
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_REGIONAL_")}
        self._environment = {**inherited, SCOPE_VARIABLE: scope}

    async def check(self, request: PilotRequest) -> None:
        """Run `check` with the pilot's variables."""
        await run_program((*self._command, "check"), {**self._environment, **request.environment})

    async def capacity(self) -> PilotCapacity:
        """Run `capacity`, which prints `TOTAL FREE`."""
        output = await run_program((*self._command, "capacity"), self._environment)
        match output.split():
            case [total, free] if total.isdecimal() and free.isdecimal():
                return PilotCapacity(total=int(total), free=int(free))
        raise ProviderError(f"`capacity` printed {output[:80]!r} instead of TOTAL FREE")

    async def submit(self, request: PilotRequest) -> None:
        """Run `submit NAME` with the pilot's variables, and with its start script as input."""
        command = (*self._command, "submit", request.name)
        environment = {**self._environment, **request.environment}
        await run_program(command, environment, start_script(request))

    async def list(self) -> Sequence[PilotJob]:
        """Run `list`, which prints `NAME STATE [DETAIL]` for each pilot."""
        output = await run_program((*self._command, "list"), self._environment)
        return [_parse_job(line) for line in output.splitlines() if line.strip()]

    async def cancel(self, name: str) -> None:
        """Run `cancel NAME`."""
        await run_program((*self._command, "cancel", name), self._environment)

    async def close(self) -> None:
        """Do nothing: there is no connection."""


def _parse_job(line: str) -> PilotJob:
    match line.split():
        case [name, state, *detail] if is_pilot(name) and state in tuple(JobState):
            return PilotJob(name=name, state=JobState(state), detail=" ".join(detail))
    raise ProviderError(f"`list` printed {line[:80]!r} instead of pilot-NAME pending|running|ended")
