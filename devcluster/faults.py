"""Inject faults into the simulated devices and the tasks of a development cluster."""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from devcluster.layout import Layout
from intertie.base.clock import SystemIds
from intertie.base.values import changed, fields
from intertie.errors import IntertieError, Reason, error
from intertie.model.devices import DeviceSample
from intertie.model.units import parse_byte_count
from serverlib.rules.capability import simulated
from serverlib.rules.capability.simulated import Faults

_SIGNALS = {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP, "thaw": signal.SIGCONT}
_PRESETS = {
    "throttle": {"throttling": "hardware", "clock_mhz": "600"},
    "overheat": {"temperature_c": "98"},
}
_DEVICE_FAULTS = ("xid", "ecc", *_PRESETS, "lost", "hang", "crash", "set", "clear")
_READINGS = (
    *(each.name for each in fields(DeviceSample) if each.type in (int | None, float | None)),
    "foreign_memory",
)


def inject(
    state: Path, target: str, kind: str, *values: str, device: int | None = None, rank: int = 0
) -> str:
    """Inject a fault, and return a sentence that describes it. See `intertie dev fault --help`.

    Raises:
        IntertieError: The target does not exist, or the fault is invalid.
    """
    layout = Layout.at(state)
    description = layout.load()
    if values and kind not in ("xid", "ecc", "set"):
        raise _invalid(f"`{kind}` takes no value.", "Select a device with --device.")
    if kind in _SIGNALS:
        return _signal_rank(target, rank, kind)
    if kind not in _DEVICE_FAULTS:
        raise _invalid(f"There is no fault {kind!r}.", _one_of([*_DEVICE_FAULTS, *_SIGNALS]))
    agents = [name for name in description.agents if description.fake_gpus_of(name)]
    if target not in agents:
        remedy = _one_of(agents) if agents else "Start with `intertie dev up --fake-gpus H100:8`."
        raise error(Reason.NOT_FOUND, f"No agent {target!r} has simulated devices.", remedy=remedy)
    indexes = range(len(simulated.simulated_devices(description.fake_gpus_of(target))))
    if device is not None and device not in indexes:
        raise _invalid(f"--device: {target} has no device {device}.", f"Use 0 to {indexes[-1]}.")
    is_for_all = kind in ("hang", "crash") or (device is None and kind in ("set", "clear"))
    chosen = indexes if is_for_all else [device or 0]
    directory = layout.process(target) / simulated.FAULTS_DIRECTORY
    if kind == "xid":
        path = directory / f"{SystemIds().uuid7()}{simulated.XID_SUFFIX}"
        _write(path, b"%d %d" % (chosen[0], _count(kind, values)))
    else:
        path = directory / simulated.FAULTS_FILE
        text = path.read_bytes() if path.exists() else b"{}"
        faults: Faults = msgspec.json.decode(text, type=Faults)
        for index in chosen:
            faults = _apply(faults, index, kind, values)
        _write(path, msgspec.json.encode(faults))
    where = "all devices" if is_for_all else f"device {chosen[0]}"
    return f"{target}, {where}: {' '.join((kind, *values))}."


def _apply(faults: Faults, index: int, kind: str, values: Sequence[str]) -> Faults:
    readings = dict(faults.readings.get(index, {}))
    if kind in ("hang", "crash"):
        return changed(faults, vendor_call=kind)
    if kind == "lost":
        return changed(faults, lost=faults.lost | {index})
    if kind == "clear":
        faults, readings = changed(faults, lost=faults.lost - {index}, vendor_call=""), {}
    elif kind == "ecc":
        added = _count(kind, values or ["500"])
        readings["ecc_corrected"] = str(float(readings.get("ecc_corrected", 0)) + added)
    else:
        readings |= _PRESETS.get(kind) or dict(map(_reading, values or [""]))
    return changed(faults, readings={**faults.readings, index: readings})


def _count(kind: str, values: Sequence[str]) -> int:
    if len(values) != 1 or not values[0].isdecimal():
        raise _invalid(f"`{kind}` needs one number.", f"intertie dev fault AGENT {kind} 79")
    return int(values[0])


def _reading(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    if name not in _READINGS:
        raise _invalid(f"`set` needs READING=VALUE, not {text!r}.", _one_of(_READINGS))
    try:
        is_size = name == "foreign_memory" or value.endswith("B")
        return name, str(parse_byte_count(value, name) if is_size else float(value))
    except ValueError:
        raise _invalid(f"{name}: {value!r} is not a number.", f"Write {name}=90.") from None


def _write(path: Path, content: bytes) -> None:
    """Replace a file in one step, because the plug-in may read it at any time."""
    path.parent.mkdir(exist_ok=True, parents=True)
    (unfinished := path.with_suffix(f".{os.getpid()}")).write_bytes(content)
    unfinished.replace(path)


def _signal_rank(task: str, rank: int, kind: str) -> str:
    """Signal the processes of a rank, which are found by their environment."""
    pids = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            entries = os.fsdecode(path.read_bytes()).split("\0")
            env = dict(entry.partition("=")[::2] for entry in entries)
            name, its_rank = env.get("INTERTIE_TASK", ""), env.get("INTERTIE_NODE_RANK")
            if task in (name, name.rpartition("/")[2]) and its_rank == str(rank):
                os.kill(int(path.parent.name), _SIGNALS[kind])
                pids.append(path.parent.name)
    if not pids:
        message = f"Rank {rank} of task {task!r} has no process on this machine."
        raise error(Reason.NOT_FOUND, message, remedy="Give the full ID of a running task.")
    return f"Sent {_SIGNALS[kind].name} to rank {rank} of {task}: PID {', '.join(pids)}."


def _one_of(names: Sequence[str]) -> str:
    return f"Choose one of: {', '.join(names)}"


def _invalid(message: str, remedy: str) -> IntertieError:
    return error(Reason.INVALID_FIELD, message, remedy=remedy)
