"""`intertie federation|regional|agent serve` and `intertie agent doctor`.

The CLI never imports a service. It calls exec to become, for example, `python -m federation`, so
the service handles signals and sets the exit code itself.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.cli.formatting import format_size
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_fields, print_structured
from intertie.cli.setup.classify import classify
from intertie.cli.setup.extras import require_server_extra
from intertie.cli.setup.init import init
from intertie.errors import Reason, error
from intertie.haproxy.config import installation_problem
from intertie.sdk.membership.sandbox_probe import sandbox_problems

federation = typer.Typer(no_args_is_help=True, help="Create a federation, or run a replica.")
regional = typer.Typer(no_args_is_help=True, help="Run a regional scheduler.")
agent = typer.Typer(no_args_is_help=True, help="Run a node agent, or inspect this machine.")
agent.command()(classify)
federation.command()(init)

PROBE_S = 30
_NO_GUESTS = "the node takes no guests unless sandbox.guests_without_sandbox is set"

Config = Annotated[
    Path, typer.Option("--config", metavar="FILE", help="Configuration file (TOML).")
]
Check = Annotated[bool, typer.Option("--check", help="Check the configuration and exit.")]
Settings = Annotated[
    list[str] | None,
    typer.Option("--set", metavar="KEY=VALUE", help="Override a setting. Repeatable."),
]


@federation.callback()
def federation_group() -> None:
    """Create a federation, or run a replica."""


@regional.callback()
def regional_group() -> None:
    """Run a regional scheduler."""


@federation.command("serve")
def serve_federation(config: Config, check: Check = False, settings: Settings = None) -> None:
    """Run a federation replica in the foreground, logging JSON to stderr.

    Example: intertie federation serve --config config.toml
    """
    _exec_service("federation", config, settings or [], check=check)


@federation.command()
def restore(
    config: Config,
    reason: Annotated[str, typer.Option("--reason", help="What was restored, for the audit log.")],
) -> None:
    """Start a new generation of a store that was restored from a backup.

    Stop all replicas first. Tasks acknowledged after the backup are lost, and their runs are
    stopped when their regions reconnect.

    Example: intertie federation restore --config config.toml --reason "disk failure"
    """
    require_server_extra()
    command = [sys.executable, "-m", "federation.adapters.restore"]
    command += ["--config", str(config), "--reason", reason]
    sys.stdout.flush()
    sys.stderr.flush()
    os.execv(sys.executable, command)  # noqa: S606 - our own interpreter and module


@regional.command("serve")
def serve_region(config: Config, check: Check = False, settings: Settings = None) -> None:
    """Run a regional scheduler in the foreground, logging JSON to stderr.

    Example: intertie regional serve --config config.toml --check
    """
    _exec_service("regional", config, settings or [], check=check)


@agent.command("serve")
def serve_agent(config: Config, check: Check = False, settings: Settings = None) -> None:
    """Run a node agent in the foreground, logging JSON to stderr.

    Example: intertie agent serve --config config.toml
    """
    _exec_service("edge_agent", config, settings or [], check=check)


@agent.command()
def pilot(
    config: Annotated[
        Path | None, typer.Option("--config", metavar="FILE", help="Agent settings (TOML).")
    ] = None,
    settings: Settings = None,
) -> None:
    """Run a short-lived agent inside a job of another scheduler, such as Slurm or Kubernetes.

    Providers do this for you. INTERTIE_PILOT_* variables describe the job (docs/providers.md).

    Example: intertie agent pilot --config agent.toml
    """
    _exec_service("edge_agent.pilot", config, settings or [], check=False)


def _exec_service(
    module: str, config: Path | None, settings: Sequence[str], *, check: bool
) -> None:
    command = [sys.executable, "-m", module, *(("--config", str(config)) if config else ())]

    require_server_extra()
    for setting in settings:
        command += ["--set", setting]
    if check:
        command.append("--check")
    sys.stdout.flush()
    sys.stderr.flush()
    os.execv(sys.executable, command)  # noqa: S606 - our own interpreter and module


@agent.command()
def doctor(
    directory: Annotated[
        Path, typer.Option("--dir", help="A directory on the disk that tasks would use.")
    ] = Path(),
    output: Output = Format.TABLE,
) -> None:
    """Show the resources and capabilities that an agent would detect on this machine.

    `isolation` is the level that tasks would get from an agent of the current user. Each part of
    the sandbox that does not work is listed with its remedy.

    Example: intertie agent doctor --dir /scratch
    """
    require_server_extra()
    probes = _probe(directory) | _isolation(sandbox_problems(directory))
    problem = installation_problem()
    probes["haproxy"] = {"value": f"unavailable: {problem}" if problem else "works"}
    if output.is_structured:
        print_structured(probes, output)
    else:
        print_fields(
            [
                (name, _format_probe(probe, wide=output is Format.WIDE))
                for name, probe in probes.items()
            ]
        )


def _isolation(problems: Mapping[str, str]) -> dict[str, Any]:
    if not problems["sandbox"]:
        level, text = "sandbox", "own namespaces, a minimal read-only host and seccomp"
    elif os.geteuid() == 0:
        level, text = "user", f"tasks see the host's files, processes and network; {_NO_GUESTS}"
    else:
        level, text = "none", f"tasks can read the node's private key; {_NO_GUESTS}"
    parts = {
        name if name == "sandbox" else f"sandbox_{name}": f"unavailable: {why}" if why else "works"
        for name, why in problems.items()
    }
    values = {"isolation": level, "isolation_means": text, **parts}
    return {name: {"value": value} for name, value in values.items()}


def _probe(directory: Path) -> dict[str, Any]:
    command = [sys.executable, "-m", "edge_agent.fingerprint", str(directory)]
    try:
        done = subprocess.run(command, capture_output=True, check=False, timeout=PROBE_S)
    except subprocess.TimeoutExpired:
        raise error(
            Reason.DEADLINE_EXCEEDED,
            f"The probes did not finish within {PROBE_S} s; a device driver may be hung.",
            remedy="Run nvidia-smi and check the kernel log.",
        ) from None
    if done.returncode:
        error_lines = done.stderr.decode("utf-8", "replace").strip().splitlines()
        raise error(
            Reason.INTERNAL,
            f"The probes failed: {error_lines[-1] if error_lines else 'no message'}.",
        )
    probes: dict[str, Any] = json.loads(done.stdout)
    return probes


def _format_probe(probe: Any, *, wide: bool) -> str:  # noqa: ANN401 - any JSON value
    """Format the result of a probe, or a mapping of results, with one line for each."""
    if "absence" in probe:
        text = f"none ({probe['reason']})"
    elif "value" not in probe:
        return "\n".join(f"{name}: {_format_probe(one, wide=wide)}" for name, one in probe.items())
    elif probe["value"] in (None, [], {}):
        return f"none ({probe.get('source', '').removeprefix('ABSENT: ')})"
    else:
        text = _format_value(probe["value"])
    return f"{text}  ({probe['source']})" if wide and probe.get("source") else text


def _format_value(value: object, key: str = "") -> str:
    if isinstance(value, dict):
        known = ((name, each) for name, each in value.items() if each is not None)
        return ", ".join(f"{k.removesuffix('_mib')} {_format_value(v, k)}" for k, v in known)
    if isinstance(value, list):
        separator = "\n" if any(isinstance(each, dict) for each in value) else " "
        return separator.join(map(_format_value, value))
    is_size = key.endswith("_mib") and isinstance(value, int)
    return format_size(int(str(value)) << 20) if is_size else str(value)
