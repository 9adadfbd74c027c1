"""The arguments that sbatch receives. The contract tests run the provider against real Slurm."""

from dataclasses import replace
from pathlib import Path

from regional.adapters.providers.factory import pilot_request
from regional.adapters.providers.slurm import SlurmProvider
from regional.provider_config import SlurmSection
from tests.support.providers import TOKEN


async def test_operators_options_reach_sbatch_and_cannot_override_ours(tmp_path: Path) -> None:
    record = tmp_path / "arguments"
    section = SlurmSection.model_validate(
        {
            "kind": "slurm",
            "cpu": 1,
            "memory": "1GiB",
            "partition": "spare",
            "log_dir": tmp_path,
            "wrapper": ["sh", "-c", 'printf "%s\\n" "$@" >"$0"; cat >/dev/null', str(record)],
            "sbatch_options": [
                "--constraint=ib",
                "--comment=two words",
                "--nodes=9",
                "-x",
                "a[1-3]",
            ],
            "qos": "scavenger",
            "wall_time": "90m",
        }
    )
    request = replace(pilot_request(section, "p1", "eu:7172", TOKEN), excluded_hosts=("b",))
    await SlurmProvider(section, "scope").submit(request)
    program, *arguments = record.read_text().splitlines()
    options = dict(each.partition("=")[::2] for each in arguments)  # As in sbatch, the last wins.
    assert program == "sbatch"
    assert options["--exclude"] == "a[1-3],b"
    assert (options["--constraint"], options["--comment"]) == ("ib", "two words")
    assert (options["--qos"], options["--time"], options["--nodes"]) == ("scavenger", "90", "1")
