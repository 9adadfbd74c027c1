"""Find the files of NVIDIA's driver that an image needs, on a host without a usable CDI file."""

import os
import re
import subprocess
from pathlib import Path

from intertie.base.programs import find_program

LIBRARY_DIRECTORY = "/usr/local/nvidia/lib64"
"""Where a container gets the libraries. NVIDIA's CUDA images search it, as GKE also uses it."""
_REQUIRED = ("libcuda.so.1", "libnvidia-ml.so.1")
_LIBRARY = re.compile(r"lib(cuda|cudadebugger|nvcuvid|nvoptix|nvidia-[\w-]+)\.so[.\d]*")
_WSL_DIRECTORY = "/usr/lib/wsl/lib"
"""Its libraries load others from the driver store of Windows, which only a CDI file names."""


def driver_files() -> dict[str, str]:
    """Return the host's file for each path in a container, or nothing without a driver. Blocks."""
    for directory in _library_directories():
        if all(os.access(directory / name, os.R_OK) for name in _REQUIRED):
            libraries = (path for path in directory.iterdir() if _LIBRARY.fullmatch(path.name))
            files = {f"{LIBRARY_DIRECTORY}/{path.name}": path for path in libraries}
            # Triton links with -lcuda, and some hosts have this name only in a development package.
            files[f"{LIBRARY_DIRECTORY}/libcuda.so"] = directory / "libcuda.so.1"
            if tool := find_program("nvidia-smi"):
                files["/usr/bin/nvidia-smi"] = Path(tool)
            return {target: str(path.resolve()) for target, path in files.items() if path.is_file()}
    return {}


def _library_directories() -> list[Path]:
    """Return the directories in which the loader would look for the 64-bit driver, in order."""
    names = os.environ.get("LD_LIBRARY_PATH", "").split(":")
    if ldconfig := find_program("ldconfig"):
        cache = subprocess.run([ldconfig, "-p"], capture_output=True, check=False).stdout
        names += re.findall(r"libcuda\.so\.1 \(.*64.*\) => (.*)/", os.fsdecode(cache))
    return [Path(name) for name in names if name.startswith("/") and name != _WSL_DIRECTORY]
