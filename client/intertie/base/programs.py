"""Find the external programs that Intertie runs, and start its own Python again.

The bundle (docs/operate/install.md) is a Python installation that has these programs in `BUNDLED`.
Most are scripts that start the real program with the bundle's own loader and C library. So run
them at the path where they are found, and never load their libraries into this process.
"""

import errno
import functools
import os
import shutil
import sys
from pathlib import Path

BUNDLED = Path(sys.prefix, "lib", "intertie")
"""`bin` has the commands, and `lib` the real programs and their libraries. Absent with pip."""
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PRIVATE_PATH = "/usr/libexec/podman:/usr/lib/openssh:/usr/libexec/openssh"


def find_program(name: str) -> str:
    """Return the absolute path of a program, or "" if it is not installed.

    The order is the bundle, `PATH`, this Python's environment, and the system's directories.
    """
    own = f"{sys.prefix}/bin"
    search = (f"{BUNDLED}/bin", *os.get_exec_path(), own, SYSTEM_PATH, _PRIVATE_PATH)
    path = shutil.which(name, path=os.pathsep.join(search))
    return str(Path(path).absolute()) if path else ""


def program(name: str) -> str:
    """Return the absolute path of a required program. Raises FileNotFoundError."""
    if path := find_program(name):
        return path
    raise FileNotFoundError(errno.ENOENT, f"{name} is not installed")


@functools.cache
def python_library_path() -> tuple[str, ...]:
    """Return the directories of `LD_LIBRARY_PATH`, if this process has loaded a library from one.

    A Python from an environment module needs them. Otherwise, they could only do harm in a task.
    """
    entries = os.environ.get("LD_LIBRARY_PATH", "").split(":")
    # Sandboxes see these directories, so omit an entry such as a home directory.
    named = (each for each in entries if each.startswith("/") and "/lib" in each)
    directories = tuple(filter(os.path.isdir, named))
    if not directories:
        return ()
    mappings = os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines()
    loaded = {Path(line[line.index("/") :]) for line in mappings if "/" in line}
    candidates = ((Path(each, file.name), file) for each in directories for file in loaded)
    is_used = any(os.path.realpath(candidate) == str(file) for candidate, file in candidates)
    return directories if is_used else ()


def python_variables() -> dict[str, str]:
    """Return the variables that `sys.executable` needs in an otherwise empty environment."""
    directories = python_library_path()
    return {"LD_LIBRARY_PATH": ":".join(directories)} if directories else {}


def bundle_directory() -> Path | None:
    """Return the directory with all versions of the running bundle, or None without a bundle.

    Its `bin` is a link to the current version. Write only that path into lasting files.
    """
    version = Path(sys.prefix, "bin").resolve().parent
    return version.parents[1] if BUNDLED.is_dir() else None


def running_build() -> str:
    """Return the name of the running bundle, such as `0.6.1-1a2b3c4d`, or "" without a bundle."""
    return Path(sys.prefix, "bin").resolve().parent.name if BUNDLED.is_dir() else ""


def commands_directory() -> Path:
    """Return the directory of this installation's `python3`, by a path that survives upgrades."""
    bundle = bundle_directory()
    return bundle / "bin" if bundle else Path(sys.executable).parent


def intertie_command() -> tuple[str, ...]:
    """Return the command line of this installation's `intertie`, which survives upgrades."""
    if bundle_directory():
        return (str(commands_directory() / "intertie"),)
    return (sys.executable, "-P", "-m", "intertie.cli")
