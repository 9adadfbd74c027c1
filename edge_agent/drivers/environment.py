"""The command line and the environment variables of a task (docs/runtime.md).

Nothing of the agent's own environment gets in. Each variable set here is either a default that
`run.env` overrides, or is refused at submission (`intertie.model.validate.run`).
"""

import shutil
from collections.abc import Mapping, Sequence

from edge_agent.staging.directories import RunDirectories
from intertie.model.agent_session import StartRun
from intertie.model.inputs import VARIABLE
from intertie.model.pool import Device

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FIRST_PORT = 10_000
PORTS = 20_000
"""Below the ephemeral range of Linux (32768), so that no outgoing connection takes them."""


def task_argv(order: StartRun) -> tuple[str, ...]:
    """The program and its arguments. A shell script stops at its first failing command."""
    if not order.execution.shell:
        return order.execution.command
    return (
        shutil.which("bash", path=SYSTEM_PATH) or "/bin/sh",
        "-e",
        "-c",
        *order.execution.command,
    )


def task_environment(
    order: StartRun,
    directories: RunDirectories,
    *,
    path: Sequence[str],
    user: str,
    devices: Mapping[int, Device],
    port: int,
) -> dict[str, str]:
    """The variables of a run's process. The supervisor adds TMPDIR.

    Args:
        order: the order, with the variables of the task and of the region.
        directories: where the run is.
        path: the directories of PATH.
        user: the name of the run's user.
        devices: the node's accelerators by index.
        port: for processes of the task to meet at that has no ranks on other nodes.
    """
    master, _, meeting = (order.master or f"127.0.0.1:{port}").rpartition(":")
    # torchrun reads the PET_ names and other launchers the plain ones: each follows the other.
    master = order.execution.env.get(
        "MASTER_ADDR", order.execution.env.get("PET_MASTER_ADDR", master.strip("[]"))
    )
    meeting = order.execution.env.get(
        "MASTER_PORT", order.execution.env.get("PET_MASTER_PORT", meeting)
    )
    workers = max(1, len(order.devices))
    return {
        "PATH": ":".join(path),
        "HOME": directories.work,
        "PWD": directories.work,
        "USER": user,
        "LOGNAME": user,
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        # Numerical libraries would start a thread per core of the host, and then be throttled.
        "OMP_NUM_THREADS": str(max(1, order.cpu // 1000 // workers)),
        "MASTER_ADDR": master,
        "MASTER_PORT": meeting,
        "PET_NNODES": str(order.nodes),
        "PET_NODE_RANK": str(order.rank),
        "PET_NPROC_PER_NODE": str(workers),
        "PET_MASTER_ADDR": master,
        "PET_MASTER_PORT": meeting,
        **order.execution.env,
        **_data(order.execution.env, directories.work),
        "INTERTIE_WORK_DIR": directories.work,
        "INTERTIE_OUTPUT_DIR": directories.out,
        "INTERTIE_CHECKPOINT_DIR": directories.checkpoint,
        "INTERTIE_SCRATCH": directories.scratch,
        **{
            name: ""
            if order.execution.env.get(name) == ""
            else value  # a task may only hide its devices
            for name, value in visible_devices(order.devices, devices).items()
        },
    }


def _data(env: Mapping[str, str], work: str) -> dict[str, str]:
    """The region says where data are below the work directory; a program may be anywhere."""
    return {name: f"{work}/{path}" for name, path in env.items() if name.startswith(VARIABLE)}


def visible_devices(indexes: Sequence[int], devices: Mapping[int, Device]) -> dict[str, str]:
    """Which devices each vendor's runtime may see; without any, none."""
    chosen = [devices[index] for index in indexes if index in devices]
    nvidia = [each.uuid or str(each.index) for each in chosen if each.vendor == "nvidia"]
    ascend = [str(each.index) for each in chosen if each.vendor in ("ascend", "huawei")]
    return {
        "CUDA_VISIBLE_DEVICES": ",".join(nvidia),
        "NVIDIA_VISIBLE_DEVICES": ",".join(nvidia) or "void",
        "ASCEND_RT_VISIBLE_DEVICES": ",".join(ascend),
    }


def meeting_port(uid_base: int, slot: int) -> int:
    """A port that no other live run of this machine is given: agents differ by their users."""
    return FIRST_PORT + (uid_base + slot) % PORTS
