"""List the packages of a run from their metadata directories, without running any of its code.

The task controls these files. They are read only while it has no process, and links are resolved
inside the directory that contains them.
"""

import re
from collections.abc import Collection, Iterator
from pathlib import Path

from edge_agent.domain.run import needs_pip
from edge_agent.node_disk.directories import INSIDE, RunDirectories
from edge_agent.node_disk.steps import Prepared
from edge_agent.sandbox.package_metadata import conda_packages, python_packages
from edge_agent.sandbox.python_paths import image_prefixes, list_names, real_path, site_directories
from edge_agent.software.builder import LAYER, LOCAL, ROOT, VENV
from edge_agent.software.python import LAYER_VENV, setup_venv_of
from edge_agent.supervisor.container.layers import Layers
from edge_agent.supervisor.container.spec import WRITABLE_LAYER
from intertie.model.run_record import InstalledPackage, InstalledSoftware, PackageOrigin
from serverlib.model.agent_session import StartRun


def installed_software(
    command: StartRun, directories: RunDirectories, secrets: Collection[str]
) -> InstalledSoftware | None:
    """Return the packages of a staged run. None for ranks after 0, or if it has none. Blocks."""
    if command.rank:
        return None
    python = ""
    found: dict[str, InstalledPackage] = {}
    for root, prefix, origin in _prefixes(command, directories):
        packages: list[InstalledPackage] = []
        for site in site_directories(root, prefix):
            version = re.search(r"/python(3\.[0-9]{1,2})t?/", site)
            if version and list_names(root, site):
                python = python or version[1]
                if version[1] != python:
                    continue  # An environment does not see the packages of another Python.
            packages += python_packages(root, site, origin, secrets)
        for package in (*packages, *conda_packages(root, prefix, origin)):
            found.setdefault(package.name, package)
    layer = Prepared.read(directories).layer
    if not (found or layer):
        return None
    return InstalledSoftware(python=python, packages=tuple(found.values()), layer=layer).bounded()


def _prefixes(
    command: StartRun, directories: RunDirectories
) -> Iterator[tuple[Layers, str, PackageOrigin]]:
    """Yield each installation prefix with its root on the host, in the order of `sys.path`."""
    prepared = Prepared.read(directories)
    if needs_pip(command):
        top, _, venv = setup_venv_of(command).removeprefix(f"{INSIDE.root}/").partition("/")
        yield (f"{directories.root}/{top}",), venv, PackageOrigin.SETUP
        yield (directories.work,), ".local", PackageOrigin.SETUP
    if prepared.image is not None and prepared.layer:
        yield prepared.image.rootfs, LAYER_VENV, PackageOrigin.IMAGE
    sources = {mount.target: mount.source for mount in prepared.mounts if not mount.is_external}
    if LOCAL in sources:
        yield (sources[LOCAL],), LAYER.removeprefix(LOCAL), PackageOrigin.PROJECT
    if ROOT in sources:
        yield (sources[ROOT],), VENV.removeprefix(ROOT), PackageOrigin.ENVIRONMENT
    python = command.execution.python
    if prepared.image is not None and not (python and python.is_conda):
        writable = str(Path(directories.sandbox, WRITABLE_LAYER))
        for prefix in image_prefixes(prepared.image.rootfs, prepared.image.env):
            real_prefix = real_path(prepared.image.rootfs, prefix)
            yield (writable,), real_prefix, PackageOrigin.SETUP
            yield (writable, *prepared.image.rootfs), prefix, PackageOrigin.IMAGE
