"""The settings of a pilot, and the agent configuration that follows from its allocation."""

import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, SecretStr, model_validator
from pydantic_settings import SettingsConfigDict

from intertie.base.text_input import decode_text
from intertie.errors import Reason, error
from intertie.model.units import parse_milli
from serverlib.config import Bytes, Endpoint, Millis, Settings, millis
from serverlib.model.pilots import DEFAULT_DISK, MODEL_CACHE, PILOT_PREFIX

_FIRST_UID, _UIDS, _RANGES = 61_000, 250, 76
"""The ranges start above that of an ordinary agent, and give each pilot of a host its own ports."""


class PilotConfig(Settings):
    """The variables of `serverlib.model.pilots.PilotLaunch`, and the token."""

    model_config = SettingsConfigDict(
        extra="forbid", frozen=True, validate_default=False, env_prefix="INTERTIE_PILOT_"
    )

    name: str = Field(pattern=f"^{PILOT_PREFIX}[a-z0-9-]{{1,57}}$")
    endpoint: Endpoint
    token: SecretStr | None = None
    token_file: Path | None = None
    wall_time: Millis = Field(default=0, ge=0)
    grace: Millis = Field(default=millis("30s"), ge=0)
    idle: Millis = Field(default=millis("5m"), gt=0)
    disconnect_timeout: Millis = Field(default=millis("2m"), gt=0)
    cpu: Annotated[int, BeforeValidator(lambda text: text and parse_milli(text))] = 0
    memory: Bytes = Field(default=0, ge=0)
    disk: Bytes = Field(default=0, ge=0)
    devices: int = Field(default=0, ge=0)
    scratch: Path | None = None

    @model_validator(mode="after")
    def _check_token(self) -> Self:
        if (self.token is None) == (self.token_file is None):
            raise ValueError("set either INTERTIE_PILOT_TOKEN or INTERTIE_PILOT_TOKEN_FILE")
        return self

    def read_token(self) -> str:
        """Return the join string. Raises OSError if its file cannot be read."""
        if self.token_file is not None:
            return decode_text(self.token_file.read_bytes(), str(self.token_file))
        assert self.token is not None, "validation requires one of the two"
        return self.token.get_secret_value()


def agent_defaults(pilot: PilotConfig, environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the agent settings that keep a pilot within its allocation.

    The agent also respects its cgroup's limits, its CPU affinity and the vendors' variables.
    """

    def slurm(name: str) -> int:
        value = environment.get(f"SLURM_{name}", "")
        return int(value) if value.isdigit() else 0

    cores = slurm("CPUS_ON_NODE")
    memory = (slurm("MEM_PER_NODE") or slurm("MEM_PER_CPU") * cores) << 20
    if memory == 1 << 20:  # The size of a node whose memory Slurm does not know.
        memory = 0
    disk = pilot.disk or DEFAULT_DISK
    spare = shutil.disk_usage(pilot.scratch or tempfile.gettempdir()).free - disk
    return {
        "capacity": {
            "cpu": str(_lowest(pilot.cpu, cores * 1000) / 1000),
            "memory": _lowest(pilot.memory, memory),
            "disk": disk,
        },
        "cache": disk // 8,
        # Other jobs may use the same disk.
        "directory_cache": max(disk * 3 // 8, min(MODEL_CACHE, spare * 3 // 4)),
        "uid_base": _reserve_uids(),
        "uid_count": _UIDS,
        "task_path": str(Path(sys.executable).parent),
        # Slurm finds the processes of a job by their cgroup, so they must stay in it.
        "task": {"cgroup": "none" if slurm("JOB_ID") else "auto", "low_weight": False},
        # Only the operator may give up the sandbox and its network filter, or change the firewall.
        "sandbox": {"mode": "required", "guests_without_sandbox": True, "veth": False},
        # The load of the host is that of other jobs, and the CPU probe would delay the start.
        "telemetry": {"host": False, "cpu_probe": False},
    }


def _lowest(*limits: int) -> int:
    return min(filter(None, limits), default=0)


def _reserve_uids() -> int:
    """Return the first of a range of user IDs. An abstract socket locks it until the exit."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock:
        for first in range(_FIRST_UID, _FIRST_UID + _RANGES * _UIDS, _UIDS):
            try:
                lock.bind(f"\0intertie-pilot/{first}")
            except OSError:
                continue
            os.dup(lock.fileno())
            return first
    message = f"This host already runs {_RANGES} pilots."
    raise error(Reason.CONFIG_INVALID, message, remedy="Use fewer and larger pilots.")
