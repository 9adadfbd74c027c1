"""What only the Slurm provider does, against a real cluster."""

from dataclasses import replace
from typing import Any

import pytest

from regional.adapters.providers.base import ProviderError
from regional.adapters.providers.slurm import SlurmProvider
from regional.domain.provider_observation import PilotCapacity
from regional.provider_config import SlurmSection
from tests.support.providers import new_scope, request
from tests.support.slurm import GRACE_TIME_S, KILL_WAIT_S, Slurm
from tests.support.waiting import eventually

pytestmark = pytest.mark.hosts


def open_slurm(slurm: Slurm, **changes: Any) -> SlurmProvider:
    return SlurmProvider(SlurmSection(**slurm.provider(**changes)), new_scope())


@pytest.mark.parametrize(
    ("settings", "pilot", "message"),
    [
        ({"partition": "private"}, {}, "not permitted"),
        ({"gres": "fpga:1"}, {}, "generic resource"),
        ({"log_dir": "/missing"}, {}, "log_dir"),
        ({"log_dir": "/usr"}, {}, "log_dir"),
        ({}, {"cpu": 64_000}, "CPU|processors|configuration"),
        ({}, {"wall_time_ms": 9 * 3_600_000}, "time limit"),
        ({}, {"grace_ms": (KILL_WAIT_S + 1) * 1000}, "grace"),
    ],
)
async def test_check_finds_what_slurm_would_refuse(
    slurm: Slurm, settings: dict[str, Any], pilot: dict[str, Any], message: str
) -> None:
    with pytest.raises(ProviderError, match=message):
        await open_slurm(slurm, **settings).check(replace(request(), **pilot))


async def test_grace_time_adds_to_the_grace_period(slurm: Slurm) -> None:
    pilot = replace(request(), grace_ms=(KILL_WAIT_S + GRACE_TIME_S) * 1000)
    await open_slurm(slurm, partition="graceful").check(pilot)


async def test_capacity_counts_gpus_and_the_owners_jobs(slurm: Slurm) -> None:
    slurm.clear()
    provider = open_slurm(slurm, cpu=1, memory="512MiB", accelerators="H100:2")
    assert await provider.capacity() == PilotCapacity(total=2, free=2, hosts={"n0": 1, "n1": 1})
    job = slurm.sbatch("sleep 600", "--gres=gpu:1")
    await eventually(lambda: slurm.jobs()[job] == "RUNNING", every_s=0.2)
    assert (await provider.capacity()).free == 1
    slurm.clear()


async def test_a_job_has_the_settings_and_none_of_the_regions_secrets(
    slurm: Slurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DATABASE_PASSWORD", "secret")
    provider = open_slurm(slurm, accelerators="H100:1", account="lab", setup="export SITE=here")
    pilot = request('echo "$(id -u) $CUDA_VISIBLE_DEVICES $SITE ${DATABASE_PASSWORD:-unset}"')
    await provider.submit(pilot)

    async def has_ended() -> bool:
        return (await provider.list())[0].detail.endswith("COMPLETED: 65534 0 here unset")

    await eventually(has_ended, every_s=0.2)
    fields = slurm.run("scontrol", "show", "job", (await provider.list())[0].job_id).split()
    assert {"Requeue=0", "Account=lab", "TimeLimit=00:10:00", "Partition=scavenger"} <= set(fields)
