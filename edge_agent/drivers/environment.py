"""The command line and the environment variables of a task (docs/runtime.md).

A task inherits nothing from the agent's environment. Each variable set here is either a default
that `run.env` overrides, or is rejected at submission (`intertie.model.validate.run`).
"""

import shutil
from collections.abc import Mapping, Sequence

from edge_agent.staging.directories import RunDirectories
from intertie.model.agent_session import StartRun
from intertie.model.inputs import VARIABLE
from intertie.model.pool import Device
from intertie.model.spec import RunSpec

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FIRST_PORT = 10_000
PORTS = 20_000
"""The range stays below the ephemeral ports of Linux (32768), which outgoing connections use."""


def task_argv(execution: RunSpec) -> tuple[str, ...]:
    """Return the program and its arguments. A shell script stops at its first failing command."""
    if not execution.shell:
        return execution.command
    return (
        shutil.which("bash", path=SYSTEM_PATH) or "/bin/sh",
        "-e",
        "-c",
        *execution.command,
    )


def task_environment(
    command: StartRun,
    directories: RunDirectories,
    *,
    path: Sequence[str],
    user: str,
    devices: Mapping[int, Device],
    port: int,
) -> dict[str, str]:
    """Return the environment of a run's process. The supervisor adds TMPDIR.

    Args:
        command: The start command, with the variables of the task and of the region.
        directories: The run's directories.
        path: The directories of PATH.
        user: The name of the run's user.
        devices: The node's accelerators by index.
        port: The rendezvous port, used if the task has no ranks on other nodes.
    """
    env = command.execution.env
    master, _, master_port = (command.master or f"127.0.0.1:{port}").rpartition(":")
    # torchrun reads the PET_ names and other launchers read the plain ones, so keep both equal.
    master = env.get("MASTER_ADDR", env.get("PET_MASTER_ADDR", master.strip("[]")))
    master_port = env.get("MASTER_PORT", env.get("PET_MASTER_PORT", master_port))
    workers = max(1, len(command.devices))
    return {
        "PATH": ":".join(path),
        "HOME": directories.work,
        "PWD": directories.work,
        "USER": user,
        "LOGNAME": user,
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        # Numerical libraries would start a thread per core of the host, and then be throttled.
        "OMP_NUM_THREADS": str(max(1, command.cpu // 1000 // workers)),
        "MASTER_ADDR": master,
        "MASTER_PORT": master_port,
        "PET_NNODES": str(command.nodes),
        "PET_NODE_RANK": str(command.rank),
        "PET_NPROC_PER_NODE": str(workers),
        "PET_MASTER_ADDR": master,
        "PET_MASTER_PORT": master_port,
        **env,
        **_data_variables(env, directories.work),
        "INTERTIE_WORK_DIR": directories.work,
        "INTERTIE_OUTPUT_DIR": directories.out,
        "INTERTIE_CHECKPOINT_DIR": directories.checkpoint,
        "INTERTIE_SCRATCH": directories.scratch,
        **{
            name: "" if env.get(name) == "" else value  # a task may only hide its devices
            for name, value in visible_devices(command.devices, devices).items()
        },
    }


def _data_variables(env: Mapping[str, str], work: str) -> dict[str, str]:
    """Make the region's relative data paths absolute, because a program may change directory."""
    return {name: f"{work}/{path}" for name, path in env.items() if name.startswith(VARIABLE)}


def visible_devices(indexes: Sequence[int], devices: Mapping[int, Device]) -> dict[str, str]:
    """Return the variables that restrict each vendor's runtime to the allocated devices."""
    chosen = [devices[index] for index in indexes if index in devices]
    nvidia = [each.uuid or str(each.index) for each in chosen if each.vendor == "nvidia"]
    ascend = [str(each.index) for each in chosen if each.vendor in ("ascend", "huawei")]
    return {
        "CUDA_VISIBLE_DEVICES": ",".join(nvidia),
        "NVIDIA_VISIBLE_DEVICES": ",".join(nvidia) or "void",
        "ASCEND_RT_VISIBLE_DEVICES": ",".join(ascend),
    }


def rendezvous_port(uid_base: int, slot: int) -> int:
    """Return a port that is unique on the machine, because its agents have disjoint user IDs."""
    return FIRST_PORT + (uid_base + slot) % PORTS
