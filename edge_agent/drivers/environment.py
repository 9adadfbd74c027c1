"""The command line and the environment variables of a task (docs/tasks/runtime-environment.md).

A task inherits nothing from the agent's environment. Each variable set here is either a default
that `run.env` overrides, or is rejected at submission (`intertie.model.validate.run`).
"""

import shlex
from collections.abc import Callable, Mapping, Sequence

from edge_agent.drivers.devices import format_variables, share_variables
from edge_agent.drivers.peers import peer_variables, processes_per_node
from edge_agent.node_disk.directories import INSIDE, RunDirectories
from edge_agent.node_disk.steps import Image, Prepared
from edge_agent.run_files.checkpoints.disk_rules import restores_after_setup
from edge_agent.run_files.contents.shared import path_in_run, shared_entries
from edge_agent.sandbox.image import ImageError, find_shell
from edge_agent.sandbox.shell import with_inline_pipe_checks, with_pipe_checks
from edge_agent.sharing.settings import SETUP_ENDED
from edge_agent.software.conda import RUN_SCRIPTS
from edge_agent.software.driver_check import SETUP_CHECK_SCRIPT, SETUP_CHECK_VARIABLE
from edge_agent.software.python import SETUP_SCRIPT, SETUP_VENV
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.machine.process import NOTICE_FILE, NOTICE_VARIABLE
from edge_agent.supervisor.spec import WARNINGS_VARIABLE
from intertie.base.programs import SYSTEM_PATH
from intertie.base.values import changed
from intertie.model.entrypoints import entrypoint_warning
from intertie.model.inputs import VARIABLE
from intertie.model.pool import Device
from intertie.model.spec import RunSpec
from intertie.model.validate.run import RESERVED_ENV
from intertie.model.variables import expand_arguments, expand_variables, is_shell
from serverlib.model.agent_session import StartRun
from serverlib.model.service_routes import host_port, replica_id

FIRST_PORT = 10_000
PORTS = 20_000
"""The range stays below the ephemeral ports of Linux (32768), which outgoing connections use."""
SLOW_SETUP_S = 60
_SLOW_SETUP_HINT = (
    "hint: run.setup took over a minute, and runs again for each attempt. Move installations to "
    "run.build, which a node runs once on top of run.image, and then caches."
)
_SETUP = (
    # In a subshell, because the shell would remember the path of this python3 for the command.
    # The environment of a workspace exists already, with links to the Python of another node.
    f'(PATH="${{PATH#*{SETUP_VENV}/bin:}}"; '
    f"[ -f {SETUP_SCRIPT} ] && command -v python3 >/dev/null && "
    f"python3 -I {SETUP_SCRIPT} {SETUP_VENV}); "
    f"check() (if [ -f {SETUP_CHECK_SCRIPT} ] && command -v python3 >/dev/null; then "
    f'python3 {SETUP_CHECK_SCRIPT} "$@"; fi); INTERTIE_PACKAGES=$(check); '
    "IFS=. read -r INTERTIE_SETUP_START _ </proc/uptime; "
    '"$0" -e -c "$1" || { set -- $?; echo "run.setup failed with exit code $1" >&2; exit $1; }; '
    f'check "${SETUP_CHECK_VARIABLE}" "$INTERTIE_PACKAGES" || exit; '
    f"unset {SETUP_CHECK_VARIABLE}; "
)
"""The setup has its own shell, so that its `exit 0` cannot skip the command."""


def handover_script(command: StartRun, directories: RunDirectories) -> str:
    """Return what follows the setup (see `setup_handover`), given paths as the task sees them."""
    script = ""
    if command.execution.setup:
        # File times advance in ticks, and the setup's files must be older than this one.
        script = f"sleep 0.02 2>/dev/null || :; : > {shlex.quote(directories.setup_ended)}; "
    is_first_start = command.run == 1 and command.token.sub <= 1 and command.rank == 0
    if command.execution.setup and is_first_start:
        script = (
            "IFS=. read -r INTERTIE_SETUP_END _ </proc/uptime; "
            f"[ $((INTERTIE_SETUP_END - INTERTIE_SETUP_START)) -le {SLOW_SETUP_S} ] || "
            f"echo {shlex.quote(_SLOW_SETUP_HINT)} >&2; {script}"
        )
    if restores_after_setup(command):
        if command.rank > 0 and (shared := shared_entries(command)):
            lookup = f"{directories.root}/{path_in_run(shared[0])}{SETUP_ENDED}"
            script = f"[ -e {shlex.quote(lookup)} ]; {script}"
        reply = shlex.quote(directories.handover)
        script += f"until [ -e {reply} ]; do sleep 0.1 2>/dev/null; done; . {reply}; "
    return script


def task_argv(
    execution: RunSpec, image: Image | None = None, venv: str = "", handover: str = ""
) -> tuple[str, ...]:
    """Return the program and its arguments. A shell script stops at its first failing command.

    As in Docker, the command is appended to the entrypoint, and a task that replaces the image's
    entrypoint does not get the image's command. With a `venv`, the program first creates that
    environment for pip and runs the setup, and then the script `handover`.

    Raises:
        ImageError: Neither the task nor the image names a program.
    """
    shell = shell_of(image)
    is_bash = shell.endswith("/bash")
    entrypoint = entrypoint_of(execution, image)
    command = execution.command
    if execution.shell:
        scripts = (with_pipe_checks(script, is_bash) for script in command)
        argv = (*entrypoint, shell, "-e", "-c", *scripts)
    elif image is not None and not (command or execution.entrypoint):
        argv = (*entrypoint, *image.command)
    elif command and is_shell(command[0]):
        argv = (*entrypoint, *with_inline_pipe_checks(command, _rootfs_of(image)))
    else:
        argv = with_inline_pipe_checks((*entrypoint, *command), _rootfs_of(image))
    if not argv:
        raise ImageError("the image has no command; set run.command")
    if not venv:
        return argv
    wrapper = _SETUP.replace(SETUP_VENV, venv) + handover + 'shift; exec "$@"'
    return (shell, "-c", wrapper, shell, with_pipe_checks(execution.setup, is_bash), *argv)


def with_activation(
    argv: Sequence[str], prepared: Prepared, *, quiet: bool = False
) -> tuple[str, ...]:
    """Run conda's activation scripts before a program. `quiet` discards what they print."""
    if not prepared.has_activation_scripts:
        return tuple(argv)
    shell = shell_of(prepared.image)
    # Bash would read ~/.bashrc if its input is a socket.
    options = ("--norc", "-c") if shell.endswith("/bash") else ("-c",)
    redirection = " >/dev/null 2>&1" if quiet else ""
    return (shell, *options, f'{RUN_SCRIPTS}{redirection}; exec "$@"', shell, *argv)


def entrypoint_of(execution: RunSpec, image: Image | None) -> tuple[str, ...]:
    """Return the entrypoint. A script replaces the image's, which might never run its arguments."""
    entrypoint = execution.entrypoint
    if image is not None and not (entrypoint or execution.shell):
        entrypoint = image.entrypoint
    return () if entrypoint == ("",) else entrypoint


def _command_warning(execution: RunSpec, image: Image | None) -> str:
    text = entrypoint_warning(entrypoint_of(execution, image), execution.command)
    return f"warning: {text}\n" if text and not execution.shell else ""


def shell_of(image: Image | None) -> str:
    """Return the path of bash in an image or on the node, or else that of sh."""
    return find_shell(_rootfs_of(image))


def _rootfs_of(image: Image | None) -> Layers:
    return image.rootfs if image is not None else ("/",)


def search_path(prepared: Prepared, task_path: Sequence[str], fallback: str) -> str:
    """Return PATH. An image has its own, so the operator's `task_path` does not apply to it."""
    image = prepared.image
    base = (image.env.get("PATH", SYSTEM_PATH),) if image else (*task_path, SYSTEM_PATH)
    return ":".join((*prepared.path, *base, fallback))


_POOL_SIZES = (
    "OMP_NUM_THREADS",  # OpenMP, and so PyTorch; also OpenBLAS, MKL, NumExpr, Arrow and `nproc`
    "LOKY_MAX_CPU_COUNT",  # joblib, and so scikit-learn
    "NUMBA_NUM_THREADS",
    "RAYON_NUM_THREADS",  # Rust libraries, such as Hugging Face's tokenizers
    "POLARS_MAX_THREADS",
    "TF_NUM_INTRAOP_THREADS",
    "GOMAXPROCS",
    "JULIA_CPU_THREADS",
)


def task_environment(
    command: StartRun,
    directories: RunDirectories,
    prepared: Prepared,
    *,
    defaults: Mapping[str, str],
    operator: Mapping[str, str],
    devices: Mapping[int, Device],
    device_variables: Mapping[str, str],
    port: int,
) -> dict[str, str]:
    """Return the environment of a run's process. Without a sandbox, the supervisor adds TMPDIR.

    Args:
        command: The start command, with the variables of the task and of the region.
        directories: The run's directories as its processes see them.
        prepared: The run's image and the variables of its staging steps.
        defaults: PATH, and the variables about the user that an image may replace.
        operator: The operator's variables, which replace the image's.
        devices: The node's accelerators by index.
        device_variables: The variables that select the run's devices.
        port: The rendezvous port, used if the task has no ranks on other nodes.
    """
    env = command.execution.env
    workers = processes_per_node(command)
    warnings = prepared.warnings + _command_warning(command.execution, prepared.image)
    return {
        **defaults,
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        **_core_variables(command.cpu, workers),
        **(prepared.image.env if prepared.image is not None else {}),
        **dict(text.partition("=")[::2] for each in prepared.device_edits for text in each.env),
        **operator,
        "PATH": defaults["PATH"],
        **{
            name: value.replace(f"{INSIDE.root}/", f"{directories.root}/")
            for name, value in prepared.env.items()
        },
        **({WARNINGS_VARIABLE: warnings} if warnings else {}),
        **share_variables(command, devices),
        **format_variables(command, devices),
        **_launcher_variables(command, port, workers),
        **env,
        **_library_path(env, prepared),
        **_data_variables(env, directories.work),
        **peer_variables(command, directories),
        **({"HOME": directories.checkpoint} if command.workspace else {}),
        "INTERTIE_WORK_DIR": directories.work,
        "INTERTIE_OUTPUT_DIR": directories.out,
        "INTERTIE_CHECKPOINT_DIR": directories.checkpoint,
        "INTERTIE_SCRATCH": directories.scratch,
        NOTICE_VARIABLE: f"{directories.control}/{NOTICE_FILE}",
        **{
            name: "" if env.get(name) == "" else value  # a task may only hide its devices
            for name, value in device_variables.items()
        },
    }


def _core_variables(cpu: int, workers: int) -> dict[str, str]:
    """Return the variables that give programs the run's cores. `cpu` is in thousandths of a core.

    A run has a CPU quota and no cores of its own, so its affinity mask shows those of the host.
    Libraries would start a thread or a process for each, and then be throttled.
    """
    cores = max(1, cpu // 1000)
    per_worker = str(max(1, cores // workers))
    # A program that asks for the number of cores divides it among its workers by itself.
    return {"PYTHON_CPU_COUNT": str(cores), **dict.fromkeys(_POOL_SIZES, per_worker)}


def _launcher_variables(command: StartRun, port: int, workers: int) -> dict[str, str]:
    env = command.execution.env
    master, _, master_port = (command.master or f"127.0.0.1:{port}").rpartition(":")
    # torchrun reads the PET_ names and other launchers read the plain ones, so keep both equal.
    master = env.get("MASTER_ADDR", env.get("PET_MASTER_ADDR", master.strip("[]")))
    master_port = env.get("MASTER_PORT", env.get("PET_MASTER_PORT", master_port))
    return {
        "MASTER_ADDR": master,
        "MASTER_PORT": master_port,
        "NODE_RANK": str(command.rank),  # Without it, Lightning makes every node rank 0.
        "PET_NNODES": str(command.nodes),
        "PET_NODE_RANK": str(command.rank),
        "PET_NPROC_PER_NODE": str(workers),
        "PET_MASTER_ADDR": master,
        "PET_MASTER_PORT": master_port,
        # torchrun would kill its workers 30 s after SIGTERM. The supervisor ends the notice.
        "TORCH_ELASTIC_SHUTDOWN_TIMEOUT": "86400",
    }


def _library_path(env: Mapping[str, str], prepared: Prepared) -> dict[str, str]:
    """The task's own path must not hide the forward compatibility package that its node needs."""
    name = "LD_LIBRARY_PATH"
    if name not in env or name not in prepared.env:
        return {}
    compat = prepared.env[name].partition(":")[0]
    return {name: f"{compat}:{env[name]}".removesuffix(":")}


def expanded_environment(
    command: StartRun, build: Callable[[StartRun], dict[str, str]], secrets: Mapping[str, str]
) -> dict[str, str]:
    """Return `build(command)` and the secrets, with `${NAME}` expanded in the task's variables.

    Raises:
        CallerError: The values grow too much.
    """

    def with_env(env: Mapping[str, str]) -> dict[str, str]:
        return {**build(changed(command, execution=changed(command.execution, env=env))), **secrets}

    env = command.execution.env
    plain = {name: v for name, v in env.items() if "${" not in v or name.startswith(RESERVED_ENV)}
    templates = {name: value for name, value in env.items() if name not in plain}
    base = with_env(plain)
    return with_env(plain | expand_variables(templates, base)) if templates else base


def with_expanded_arguments(
    command: StartRun, image: Image | None, env: Mapping[str, str]
) -> StartRun:
    """Expand `${NAME}` in the task's entrypoint and command. Raises CallerError if too large."""
    run = command.execution
    run = changed(run, entrypoint=expand_arguments("run.entrypoint", run.entrypoint, env))
    if not run.shell:
        before = entrypoint_of(run, image)
        run = changed(run, command=expand_arguments("run.command", run.command, env, before))
    return changed(command, execution=run)


def _data_variables(env: Mapping[str, str], work: str) -> dict[str, str]:
    """Make the region's relative data paths absolute, because a program may change directory."""
    return {name: f"{work}/{path}" for name, path in env.items() if name.startswith(VARIABLE)}


def with_host_port(command: StartRun) -> StartRun:
    """Give a replica without a sandbox its own port, because it shares the node's network."""
    if command.service is None:
        return command
    port = str(host_port(replica_id(command.task, command.token)))
    env = {**command.execution.env, "PORT": port, "INTERTIE_SERVICE_PORT": port}
    return changed(command, execution=changed(command.execution, env=env))


def rendezvous_port(uid_base: int, slot: int) -> int:
    """Return a port that is unique on the machine, because its agents have disjoint user IDs."""
    return FIRST_PORT + (uid_base + slot) % PORTS
