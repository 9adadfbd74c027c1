"""What the Slurm provider does about tasks that use the pilots' account."""

import os
from pathlib import Path
from typing import Any

from regional.adapters.providers.factory import pilot_request
from regional.adapters.providers.slurm import SlurmProvider
from regional.provider_config import SlurmSection


def section(**settings: Any) -> SlurmSection:
    table = {"kind": "slurm", "partition": "p", "cpu": 1, "memory": "1GiB", "log_dir": "/logs"}
    return SlurmSection.model_validate(table | settings)


async def test_a_task_cannot_make_the_region_show_its_files_or_block(tmp_path: Path) -> None:
    (tmp_path / "config.log").write_text("password\n")
    (tmp_path / "s.pilot-link.log").symlink_to(tmp_path / "config.log")
    os.mkfifo(tmp_path / "s.pilot-fifo.log")
    (tmp_path / "s.dir").mkdir()
    rows = [f"1|s.{name}|FAILED|n0|None" for name in ("pilot-link", "pilot-fifo", "dir/../config")]
    output = "\n".join([*rows, "2|s.pilot-cut"])
    squeue = ["sh", "-c", 'echo "$0"', output]
    jobs = await SlurmProvider(section(log_dir=tmp_path, wrapper=squeue), "s").list()
    assert [job.name for job in jobs] == ["pilot-link", "pilot-fifo"]
    assert "password" not in str(jobs)


def test_only_the_operator_gives_up_the_sandbox() -> None:
    mode = "INTERTIE_AGENT_SANDBOX__MODE"
    own_account = {"wrapper": ["sudo", "-u", "pilots"], "project": "vision"}
    assert mode not in pilot_request(section(**own_account), "pilot-1", "r:1", "").environment
    assert not section().isolation_warning()
    assert not section(environment={mode: "auto"}, **own_account).isolation_warning()
    assert "CA key" in section(environment={mode: "auto"}).isolation_warning()
