"""`intertie server agent doctor`: fingerprint this machine, and run the agent's self-test on it."""

import json
import os
import platform
import subprocess
import sys
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.cli.options import Format, Output
from intertie.cli.printing import print_fields, print_structured
from intertie.errors import IntertieError, Reason, error
from intertie.formats.text import format_size
from serverlib.haproxy.config import installation_problem
from serverlib.setup.selftest import run_selftest

PROBE_S = 30
_NO_GUESTS = "the node takes no guests unless sandbox.guests_without_sandbox is set"
_NAMES = {"network": "sandbox_network", "images": "sandbox_images"}


def doctor(
    directory: Annotated[
        Path | None, typer.Option("--dir", help="A directory on the disk that tasks would use.")
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option("--config", metavar="FILE", help="Use the settings of this agent (TOML)."),
    ] = None,
    devices: Annotated[
        bool,
        typer.Option(
            "--devices", help="Also compute on each accelerator and across them. They must be idle."
        ),
    ] = False,
    out: Annotated[
        Path, typer.Option("--out", metavar="FILE", help="Where --devices writes its capture.")
    ] = Path("intertie-devices.json"),
    output: Output = Format.TABLE,
) -> None:
    """Show what an agent would detect on this machine, and run trial tasks as it would.

    Each part that does not work is listed with its remedy. The results hold for an agent of the
    current user that is started from this shell; `pool node show` has those of a running agent. The
    command fails if no task can run, or if a check of `--devices` fails. `--devices` also writes
    what the drivers report to a file, without serial numbers, host names and process names.

    Example: intertie server agent doctor --config node/config.toml --devices
    """
    options = ["--full", "--devices", "compute" if devices else "open"]
    if config is not None:
        options += ["--config", str(config)]
    if directory is not None or (config is None and os.access(".", os.W_OK)):
        options += ["--dir", str(directory or Path())]
    probes = {"intertie": {"value": metadata.version("intertie")}}
    probes |= _probe("edge_agent.fingerprint", str(directory or Path()))
    if devices:
        sys.stderr.write("Computing on the accelerators. This can take some minutes.\n")
    report = run_selftest(*options)
    probes |= {name: {"value": text} for name, text in _results(report).items()}
    if not report["parts"]["network"]:
        probes["sandbox_link"] = {"value": _link(report["veth"], has_config=config is not None)}
    if not report["parts"]["images"]:
        why = report["image_users"]
        probes["image_users"] = {"value": f"only one: {why}" if why else "a range for each run"}
    if devices:
        probes["capture"] = {"value": _write_capture(out, probes, report)}
    if output.is_structured:
        print_structured(probes | ({"device_checks": report["checks"]} if devices else {}), output)
    else:
        wide = output is Format.WIDE
        fields = [(name, _format_probe(probe, wide=wide)) for name, probe in probes.items()]
        if devices:
            lines = "\n".join(map(_format_check, report["checks"]))
            fields.append(("device_checks", lines or "none (no accelerator can be used)"))
        print_fields(fields)
    _fail_if_broken(report, needs_devices=devices)


def _write_capture(path: Path, probes: Mapping[str, Any], report: Mapping[str, Any]) -> str:
    """Write the file that tests can replay. Return its path, or why there is none."""
    values = (probe.get("value") for probe in probes.values())
    devices = [
        {name: field for name, field in device.items() if name not in ("uuid", "parent")}
        for value in values
        if isinstance(value, dict)
        for device in value.get("devices", ())
    ]
    results = {"devices": devices, "problems": report["devices"], "checks": report["checks"]}
    results |= {
        "intertie": probes["intertie"]["value"],
        "platform": platform.platform(),
        "isolation": probes["isolation"]["value"],
        "parts": {name: problem or "no problem" for name, problem in report["parts"].items()},
    }
    try:
        path.write_text(json.dumps(results | _probe("edge_agent.devices.capture"), indent=1))
    except (OSError, IntertieError) as exc:
        return f"not written to --out: {exc}"
    return str(path)


def _results(report: Mapping[str, Any]) -> dict[str, str]:
    problems = {**report["parts"], **report["devices"], "haproxy": installation_problem()}
    problems |= report["toolbox"] | report["yielding"] | {"compiler": report["compiler"]}
    problems |= {f"source {name}": why for name, why in report["sources"].items()}
    if not problems["sandbox"]:
        level, text = "sandbox", "own namespaces, a minimal read-only host and seccomp"
    elif os.geteuid() == 0:
        level, text = "user", f"tasks see the host's files, processes and network; {_NO_GUESTS}"
    else:
        level, text = "none", f"tasks can read the node's private key; {_NO_GUESTS}"
    results = {"isolation": level, "isolation_means": text, "site_access": report["site_access"]}
    results |= report["notes"]
    untried = {
        "images": problems["tasks"],
        "python_builds": problems["tasks"],
        "caches": problems["tasks"],
        "device_images": not report["opened"] or problems["images"],
        "rdma": not report["has_rdma"],
    }
    problems |= {f"device {index}": "" for index in report["opened"]}
    for name, why in problems.items():
        if why:
            text = f"{'weak' if name == 'limits' else 'unavailable'}: {why}"
        elif name.startswith("device "):
            text = "a task can open its files"
        else:
            text = "not tried" if untried.get(name) else "works"
        results[_NAMES.get(name, name)] = text
    if not report["sources"]:
        results["sources"] = "not tried: pass the --config of an agent that has reached its region"
    results["bucket_mounts"] = "inputs can have `mode: mount`"
    if why := report["bucket_mounts"]:
        results["bucket_mounts"] = f"not offered: {why}"
    results["shared_directories"] = "the ranks of a gang can share directories"
    if why := report["shared_directories"]:
        results["shared_directories"] = f"not offered, so gangs need `gang.shared: []`: {why}"
    results["conda_builds"] = "run.python can be an environment.yml"
    if why := report["conda_builds"]:
        results["conda_builds"] = f"not offered: {why}"
    results["disk_limits"] = "project quotas: the kernel enforces resources.disk"
    if why := report["disk_quotas"]:
        results["disk_limits"] = f"scan, so a task can exceed resources.disk for a while: {why}"
    return results


def _link(veth_problem: str, *, has_config: bool) -> str:
    if not has_config and os.geteuid() == 0:
        return "slirp4netns: veth is tried only with --config, because it changes the firewall"
    if os.geteuid() != 0:
        return "slirp4netns: veth needs a root agent"
    return f"slirp4netns: {veth_problem}" if veth_problem else "veth and NAT"


def _format_check(check: Mapping[str, Any]) -> str:
    devices = ",".join(map(str, check["devices"]))
    return f"{check['status']}: {check['check']} on {devices}: {check['detail']}"


def _fail_if_broken(report: Mapping[str, Any], *, needs_devices: bool) -> None:
    if problem := report["parts"]["tasks"]:
        raise error(Reason.WRONG_STATE, f"This machine cannot run tasks: {problem}.", remedy="")
    if needs_devices and not (report["checks"] or report["devices"]):
        remedy = "Check that the vendor's tool, such as nvidia-smi, works on this machine."
        raise error(Reason.WRONG_STATE, "No accelerator was found.", remedy=remedy)
    statuses = {check["status"] for check in report["checks"]}
    if needs_devices and ("failed" in statuses or "passed" not in statuses or report["devices"]):
        raise error(
            Reason.WRONG_STATE,
            "Not all accelerators have passed a computation.",
            remedy="See the remedies above. If none helps, send us the file that `capture` names.",
        )


def _probe(*arguments: str) -> dict[str, Any]:
    command = [sys.executable, "-m", *arguments]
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
    if key == "memory" and isinstance(value, int):
        return format_size(value)
    if key == "compute_capability" and isinstance(value, int):
        return f"{value / 10:.1f}"
    is_size = key.endswith("_mib") and isinstance(value, int)
    return format_size(int(str(value)) << 20) if is_size else str(value)
