"""Lend the agent's own `intertie` to a run, so that it needs no download and works in any image.

The command brings the agent's Python, its libraries and their loader along, as the toolbox does.
"""

import os
import shlex
import sys
import sysconfig
from pathlib import Path

import grpc

import intertie
from edge_agent.node_disk.directories import INSIDE, RunDirectories
from edge_agent.node_disk.steps import Mount, Prepared
from edge_agent.sandbox.host import program_files
from intertie.base.programs import BUNDLED, python_library_path
from intertie.base.values import changed
from intertie.model.run_identity import SOCKET_VARIABLE

_HOST = "/dev/.intertie-client"
_SDK = """\
# Replaces itself with the task's own copy of the SDK, or else with that of the node.
import importlib, os, sys
sys.path[:] = [path for path in sys.path if path != os.path.dirname(__file__)] + {paths!r}
try:
    import grpc, msgspec, cryptography.x509
except (ImportError, SyntaxError) as exc:
    raise ImportError(
        "The node's Intertie SDK is built for Python {version}. Use that version, or add grpcio, "
        "msgspec and cryptography to your packages. The intertie command needs neither."
    ) from exc
del sys.modules["intertie"]
importlib.import_module("intertie")
"""


def with_client(prepared: Prepared, directories: RunDirectories, has_sandbox: bool) -> Prepared:
    """Write the command and the module into `directories.client`, and add their mounts. Blocks."""
    python, *libraries = map(os.path.realpath, program_files(sys.executable))
    package = Path(intertie.__file__).parent
    dependencies = Path(grpc.__file__).parents[1]
    # In a conda environment, the extension modules have their libraries in the prefix.
    is_conda = BUNDLED.is_dir() or Path(sys.base_prefix, "conda-meta").is_dir()
    conda = [f"{sys.base_prefix}/lib"] if is_conda else []
    library_path = dict.fromkeys([*conda, *python_library_path(), *map(os.path.dirname, libraries)])
    root = _HOST if has_sandbox else ""
    paths = [f"{root}{package.parent}", f"{root}{dependencies}"]
    main = (
        f"import sys; sys.path += {paths!r}; sys.argv[0] = 'intertie'; import intertie.cli.__main__"
    )
    command = [root + libraries[-1], "--library-path", ":".join(root + p for p in library_path)]
    command += [root + python, "-I", "-S", "-X", "utf8", "-c", main]
    files = {
        "intertie": f'#!/bin/sh\nunset LD_PRELOAD\nexec {shlex.join(command)} "$@"\n',
        "intertie.py": _SDK.format(paths=paths, version=sysconfig.get_python_version()),
    }
    Path(directories.client).mkdir(exist_ok=True)
    for name, text in files.items():
        Path(directories.client, name).write_text(text, encoding="utf-8")
        Path(directories.client, name).chmod(0o755)
    standard_library = os.path.realpath(sysconfig.get_path("stdlib"))
    sources = sorted({python, standard_library, str(package), str(dependencies), *library_path})
    mounts = [Mount(source=source, target=_HOST + source) for source in sources]
    env = {**prepared.env, SOCKET_VARIABLE: INSIDE.api_socket}
    return changed(prepared, mounts=(*prepared.mounts, *mounts), env=env)
