"""The behaviour that the pilot controller expects of every provider."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from regional.adapters.providers.base import Provider, ProviderError
from regional.domain.provider_observation import JobState, PilotJob
from tests.support.providers import TOKEN, Backend, new_scope, request
from tests.support.waiting import eventually


async def live(provider: Provider) -> Sequence[str]:
    return [job.name for job in await provider.list() if job.state is not JobState.ENDED]


async def reaches(provider: Provider, name: str, state: JobState) -> PilotJob:
    async def found() -> list[PilotJob]:
        return [job for job in await provider.list() if (job.name, job.state) == (name, state)]

    return (await eventually(found, every_s=0.2, what=f"{name} to be {state}"))[0]


def command_lines() -> str:
    lines = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            lines.append(path.read_text(errors="replace"))
        except OSError:
            continue
    return "\n".join(lines)


async def test_check_passes_and_starts_nothing(provider: Provider) -> None:
    await provider.check(request())
    assert await provider.list() == []
    capacity = await provider.capacity()
    assert capacity.total >= max(1, capacity.free)


async def test_check_names_the_wrong_setting(backend: Backend, scope: str) -> None:
    provider = backend.open_misconfigured(scope)
    with pytest.raises(ProviderError, match="missing"):
        await provider.check(request())
    await provider.close()


async def test_an_unreachable_cluster_is_an_error_and_not_an_empty_list(
    backend: Backend, scope: str
) -> None:
    provider = backend.open_unreachable(scope)
    with pytest.raises(ProviderError):
        await provider.list()
    with pytest.raises(ProviderError):
        await provider.submit(request())
    await provider.close()


async def test_a_pilot_is_listed_in_its_scope_until_it_is_cancelled(
    backend: Backend, scope: str, provider: Provider
) -> None:
    pilot = request()
    await provider.submit(pilot)
    assert await live(provider) == [pilot.name]
    restarted, other = backend.open(scope), backend.open(new_scope())
    assert await other.list() == []
    await other.cancel(pilot.name)
    await reaches(restarted, pilot.name, JobState.RUNNING)
    assert TOKEN not in command_lines()

    await restarted.cancel(pilot.name)
    await restarted.cancel(pilot.name)
    await restarted.cancel("pilot-unknown")

    async def is_gone() -> bool:
        return not await live(provider)

    await eventually(is_gone, every_s=0.2)
    await restarted.close()
    await other.close()


async def test_a_crash_is_reported_with_the_output(provider: Provider) -> None:
    pilot = request('echo "$GREETING with $INTERTIE_PILOT_TOKEN" >&2; exit 3')
    await provider.submit(replace(pilot, token="a-token"))
    job = await reaches(provider, pilot.name, JobState.ENDED)
    assert "it's $two words with a-token" in job.detail
    await provider.cancel(pilot.name)
