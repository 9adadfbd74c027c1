"""Describe the trial that computes in a CUDA image, without downloading one.

The image has what NVIDIA's hooks act on: the loader's configuration, and a forward compatibility
library that is newer than any driver. That library is the host's own under another name, so the
check can tell whether the hooks have selected it. The driver comes in as for any task.
"""

import _ctypes
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from edge_agent.devices import compute_check
from edge_agent.devices.cdi import has_forward_compatibility
from edge_agent.devices.nvidia.driver_files import LIBRARY_DIRECTORY, driver_files
from edge_agent.node_disk.steps import Mount
from edge_agent.sandbox import host
from edge_agent.selftest.trials import Trial
from intertie.model.pool import Device

_HOME = "/opt/compute-check"
"""Has the agent's Python. At their own paths, its directories could bring in the host's driver."""
_DRIVER_NEEDS = ("libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1")
_MEMORY_PER_DEVICE = 1 << 30


def image_trial(devices: Sequence[Device]) -> Trial:
    """Return the trial for some NVIDIA GPUs. Blocks."""
    modules = [_ctypes.__file__] if hasattr(_ctypes, "__file__") else []  # It can be built in.
    python, *libraries = host.program_files(os.path.realpath(sys.executable), *modules)
    loader = Path(libraries[-1])
    glibc = loader.resolve().parent
    libraries += [str(glibc / name) for name in _DRIVER_NEEDS if (glibc / name).exists()]
    standard_library = Path(os.__file__).parent
    files = {f"{_HOME}/libraries/{Path(path).name}": path for path in libraries}
    files[f"{_HOME}/python"] = python
    files[f"{_HOME}/{sys.platlibdir}/{standard_library.name}"] = str(standard_library)
    files[f"{_HOME}/check.py"] = compute_check.__file__
    if libcuda := driver_files().get(f"{LIBRARY_DIRECTORY}/libcuda.so.1"):
        files[f"{compute_check.COMPATIBILITY_DIRECTORY}/libcuda.so.9999.0.0"] = libcuda

    options = () if all(map(has_forward_compatibility, devices)) else ("host-driver",)
    # This option of the loader replaces LD_LIBRARY_PATH, which may lead to the driver.
    path = f'{_HOME}/libraries"${{LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}}"'
    start = f"{_HOME}/libraries/{loader.name} --library-path {path} {_HOME}/python"
    return Trial(
        script=f'PYTHONHOME={_HOME} exec {start} -BPS {_HOME}/check.py "$@"',
        arguments=("nvidia", str(len(devices)), "image", *options),
        devices=tuple(each.index for each in devices),
        has_image=True,
        mounts=tuple(
            Mount(source=os.path.realpath(source), target=target)
            for target, source in files.items()
        ),
        memory=_MEMORY_PER_DEVICE * len(devices),
    )
