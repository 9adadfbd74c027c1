"""CDI files and hooks that follow the source of NVIDIA's container toolkit 1.18."""

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from tests.support import fake_nvml
from tests.support.native import compile_library

DRIVER_VERSION = "550.54.15"
_LIBRARIES = "/usr/lib/nvidia"

PRIVILEGED_HOOK = """\
#!/bin/sh -e
# As in nvidia-cdi-hook: find the root through the state, create namespaces, mount, and write.
root=$(sed -n 's/.*"bundle": *"\\([^"]*\\)".*/\\1/p')/rootfs
unshare --mount --pid --net --fork mount -t proc proc "$root/proc"
mkdir -p "$root/driver"
mount -t tmpfs tmpfs "$root/driver"
echo ready >"$root/driver/cache"
"""
FAILING_HOOK = "#!/bin/sh\necho 'cannot find libcuda.so.535.54' >&2\nexit 3\n"


def cdi_file(hook: str, devices: int, vendor: str = "nvidia", library: str = "") -> str:
    """Describe some devices that share the `createContainer` hook at a path, and a library."""
    entry = {"hookName": "createContainer", "path": hook, "args": ["hook", "update-ldcache"]}
    mount = {"hostPath": library, "containerPath": library, "options": ["ro", "nodev", "bind"]}
    return json.dumps(
        {
            "cdiVersion": "0.7.0",
            "kind": f"{vendor}.com/gpu",
            "devices": [{"name": str(index), "containerEdits": {}} for index in range(devices)],
            "containerEdits": {
                "hooks": [entry | {"env": ["PATH=/usr/bin:/bin"]}],
                "mounts": [mount] if library else [],
            },
        }
    )


def misname_compatibility_hook(directory: Path) -> None:
    """Let `install_toolkit`'s hook select an image's libcuda under a name that no agent knows."""
    for name in ("nvidia-cdi-hook", "nvidia.json"):
        path = directory / name
        path.write_text(path.read_text().replace("enable-cuda-compat", "use-newer-driver"))


def install_toolkit(directory: Path, uuids: Sequence[str], device_root: str = "") -> None:
    """Build the fake driver in a new directory, and write the hook and `nvidia.json` there.

    The file has what `nvidia-ctk cdi generate` writes (cmd/nvidia-ctk/cdi/generate). It mounts the
    libraries only under their full version, so a program finds them only after the hooks have run.
    """
    directory.mkdir()
    here = Path(__file__).parent
    hook = shutil.copy(here / "nvidia_cdi_hook.sh", directory / "nvidia-cdi-hook")
    mounts = []
    for name, source in (("libcuda", here / "fake_cuda.c"), ("libnvidia-ml", fake_nvml.SOURCE)):
        library = directory / f"{name}.so.{DRIVER_VERSION}"
        compile_library(source, library, f"-Wl,-soname,{name}.so.1")
        (directory / f"{name}.so.1").symlink_to(library.name)
        paths = {"hostPath": str(library), "containerPath": f"{_LIBRARIES}/{library.name}"}
        mounts.append({**paths, "options": ["ro", "nosuid", "nodev", "rbind", "rprivate"]})
    commands = (
        ("create-symlinks", "--link", f"libcuda.so.1::{_LIBRARIES}/libcuda.so"),
        ("enable-cuda-compat", f"--host-driver-version={DRIVER_VERSION}"),
        ("update-ldcache", "--folder", _LIBRARIES),
        ("disable-device-node-modification",),
    )
    entry = {"hookName": "createContainer", "path": str(hook), "env": ["NVIDIA_CTK_DEBUG=false"]}

    def nodes(*names: str) -> dict[str, object]:
        files = [{"path": f"/dev/{n}", "hostPath": f"{device_root}/dev/{n}"} for n in names]
        return {"deviceNodes": files}

    files = [f"nvidia{index}" for index in range(len(uuids))]
    devices = {"all": nodes(*files)}
    for index, uuid in enumerate(uuids):
        devices[str(index)] = devices[uuid] = nodes(files[index])
    spec = {
        "cdiVersion": "0.5.0",
        "kind": "nvidia.com/gpu",
        "devices": [{"name": name, "containerEdits": edits} for name, edits in devices.items()],
        "containerEdits": {
            **nodes("nvidiactl", "nvidia-uvm"),
            "env": [f"NVIDIA_CTK_LIBCUDA_DIR={_LIBRARIES}", "NVIDIA_VISIBLE_DEVICES=void"],
            "hooks": [{**entry, "args": ["nvidia-cdi-hook", *command]} for command in commands],
            "mounts": mounts,
        },
    }
    (directory / "nvidia.json").write_text(json.dumps(spec))
