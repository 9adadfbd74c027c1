"""A stand-in for nvidia-container-runtime 1.18 in its default mode, which wraps runc.

`python nvidia_runtime.py DRIVER_DIRECTORY RUNC_ARGUMENTS...` edits a container before runc creates
it. As in internal/config/image of the toolkit, only NVIDIA_VISIBLE_DEVICES requests GPUs. The edits
are those of a CDI file, which also overwrite that variable with `void`.
"""

import json
import os
import sys
from pathlib import Path
from typing import Any

_NVML_STATE = "/run/fake-nvml"


def inject(config: dict[str, Any], driver: Path) -> None:
    """Add the requested GPUs and the driver to a container's configuration."""
    process = config["process"]
    env = dict(text.partition("=")[::2] for text in process.get("env", ()))
    request = env.get("NVIDIA_VISIBLE_DEVICES", "")
    if request in ("", "void"):
        return
    spec = json.loads((driver / "nvidia.json").read_text())
    # A privileged container gets all device files of its node, and NVML lists what it can open.
    is_privileged = "CAP_SYS_ADMIN" in process["capabilities"].get("bounding", ())
    visible = "all" if is_privileged else request
    (device,) = (each for each in spec["devices"] if each["name"] == visible)
    edits = spec["containerEdits"]

    for node in (*edits["deviceNodes"], *device["containerEdits"]["deviceNodes"]):
        null = {"type": "c", "major": 1, "minor": 3, "fileMode": 0o666, "uid": 0, "gid": 0}
        config["linux"].setdefault("devices", []).append({"path": node["path"], **null})
    state = {"hostPath": str(driver / f"{visible}.state"), "containerPath": _NVML_STATE}
    for mount in (*edits["mounts"], state):
        paths = {"source": mount["hostPath"], "destination": mount["containerPath"]}
        config["mounts"].append({**paths, "options": ["ro", "nosuid", "nodev", "rbind"]})
    for hook in edits["hooks"]:
        config.setdefault("hooks", {}).setdefault(hook.pop("hookName"), []).append(hook)
    env |= dict(text.partition("=")[::2] for text in edits["env"])
    env["FAKE_NVML_STATE"] = _NVML_STATE
    process["env"] = [f"{name}={value}" for name, value in env.items()]


if __name__ == "__main__":
    arguments = sys.argv[2:]
    if "create" in arguments:
        path = Path(arguments[arguments.index("--bundle") + 1], "config.json")
        container = json.loads(path.read_text())
        inject(container, Path(sys.argv[1]))
        path.write_text(json.dumps(container))
    os.execvp("runc", ["runc", *arguments])
