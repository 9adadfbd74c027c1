"""Compile the modules of a new environment, reusing the bytecode of earlier ones (ADR 37).

    python -I -S compile_bytecode.py STORE WORKERS PREFIX...

It runs in a sandbox of its own after the build, and imports nothing that the build has made. Only
it can write to the store, where bytecode is named by the digest of its source. It runs with the
environment's base interpreter, so it uses only the standard library of Python 3.8.
"""

# ruff: noqa: PTH102, PTH108, PTH120, PTH123 - a Path costs more than the call

from __future__ import annotations

import binascii
import hashlib
import marshal
import os
import stat
import struct
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import MAGIC_NUMBER, cache_from_source

_CHECKSUM = struct.Struct("<I")


def _modules(prefixes: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each module's path below its prefix, and its full path."""
    for prefix in prefixes:
        for directory, _, names in os.walk(f"{prefix}/lib"):
            for name in names:
                if name.endswith(".py"):
                    yield f"{directory[len(prefix) :]}/{name}", f"{directory}/{name}"


def _bytecode(store: str, name: str, path: str) -> bytes:
    """Return a module's marshalled code, or nothing if it is invalid, which pip also accepts."""
    with open(path, "rb", buffering=0) as module:
        source = module.read()
    key = hashlib.sha256(os.fsencode(f"{sys.version}\0{name}\0") + source).hexdigest()
    with suppress(FileNotFoundError), open(f"{store}/{key}", "rb", buffering=0) as stored:
        checksum = stored.read(_CHECKSUM.size)
        code = stored.read()
        if checksum == _CHECKSUM.pack(binascii.crc32(code)):
            return code
    try:
        code = marshal.dumps(compile(source, path, "exec", dont_inherit=True))
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return b""
    with open(f"{store}/{key}", "wb") as file:
        file.write(_CHECKSUM.pack(binascii.crc32(code)) + code)
    return code


def _compile(store: str, name: str, path: str) -> None:
    status = os.lstat(path)
    if not stat.S_ISREG(status.st_mode) or not (code := _bytecode(store, name, path)):
        return
    # The header of PEP 552: flags, and the time and size of the source.
    header = struct.pack("<3I", 0, int(status.st_mtime) % 2**32, status.st_size % 2**32)
    target = cache_from_source(path)
    with suppress(FileExistsError):
        os.mkdir(os.path.dirname(target))
    with suppress(FileNotFoundError):
        os.unlink(target)  # The build may have left a link into the store.
    with open(target, "xb") as file:
        file.write(MAGIC_NUMBER + header + code)


def main() -> int:
    """Compile in several processes, and return the exit code."""
    warnings.simplefilter("ignore")
    store = sys.argv[1]
    workers = int(sys.argv[2])
    modules = list(_modules(sys.argv[3:]))
    for worker in range(workers):
        if os.fork() == 0:
            for name, path in modules[worker::workers]:
                with suppress(NotADirectoryError):  # A wheel can have a file named __pycache__.
                    _compile(store, name, path)
            return 0
    statuses = [os.wait()[1] for _ in range(workers)]
    return int(any(statuses))


if __name__ == "__main__":
    sys.exit(main())
