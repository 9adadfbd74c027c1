"""Compiles the C test libraries on demand, so that no binaries are checked in."""

import shutil
import subprocess
from pathlib import Path

FLAGS = ("-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror")


class NoCompilerError(Exception):
    """There is no C compiler on this machine."""


def compile_library(source: Path, library: Path, *options: str) -> Path:
    """Compile one file into a shared library, and return its path."""
    compiler = next(filter(None, map(shutil.which, ("cc", "gcc", "clang"))), None)
    if compiler is None:
        raise NoCompilerError
    command = [compiler, *FLAGS, *options, "-o", str(library), str(source), "-ldl"]
    subprocess.run(command, check=True, timeout=60)
    return library
