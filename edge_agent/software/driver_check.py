"""Refuse a run whose image or Python packages cannot use its devices (docs/tasks/drivers.md).

Such a program often falls back to the CPU and succeeds, so the check cannot wait for a failure.
"""

import asyncio
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from edge_agent.domain.runtimes import MARKERS, compat_supports, find_runtimes
from edge_agent.node_disk.steps import DriverMismatchError, Image, Mount, Prepared, StagingContext
from edge_agent.sandbox.python_paths import image_prefixes, list_names, site_directories
from edge_agent.software.builder import TOOLS
from intertie.base.values import changed
from intertie.model.pool import Device, NodeCapability
from intertie.model.runtimes import CUDA
from serverlib.rules.capability.runtimes import runtime_tags

SETUP_CHECK_SCRIPT = f"{TOOLS}/check_setup.py"
SETUP_CHECK_VARIABLE = "INTERTIE_SETUP_CHECK"
_COMPAT_DIRECTORIES = ("/usr/local/cuda/compat", "/usr/local/cuda/compat/lib.real")


@dataclass(frozen=True, slots=True)
class DriverCheckStep:
    """The staging step that compares a run's software with its devices.

    Attributes:
        with_python: Whether it checks the runs with `run.python` or `run.build`. The others are
            checked earlier.
        checks_setup: Whether it adds the check after `run.setup`, which needs a sandbox.
    """

    node: NodeCapability
    with_python: bool
    checks_setup: bool = False

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """See `check_driver`. All devices of a run are of one kind."""
        command = run.command
        device = next((d for d in self.node.devices if d.index in command.devices), None)
        if device is None or command.skips_driver_check:
            return prepared
        if self.with_python == bool(command.execution.python or command.execution.build):
            prepared = await asyncio.to_thread(check_driver, prepared, device, self.node)
        # A workspace must start in any case, or its user could not remove the package.
        if self.checks_setup and command.execution.setup and command.workspace is None:
            prepared = with_setup_check(prepared, device, self.node)
        return prepared


def check_driver(prepared: Prepared, device: Device, node: NodeCapability) -> Prepared:
    """Return `prepared`, with the image's forward compatibility package if it is needed. Blocks.

    Raises:
        DriverMismatchError: The software is for another vendor, or for a newer CUDA.
    """
    image = prepared.image
    env = image.env if image else {}
    declared = find_runtimes(f"{name}={value}" for name, value in env.items())
    # Wheels bring their own CUDA libraries, and those of `run.python` hide the image's.
    found = declared | find_runtimes(_packages_in(image) if image else ())
    wheels = find_runtimes(prepared.packages)
    if CUDA in wheels:  # Unlike a vendor's plug-in, a ROCm build cannot work beside a CUDA build.
        found.pop("rocm", None)
    found |= wheels
    tags = runtime_tags(device, node.software)
    if not found or not tags:
        return prepared
    own = tags["device_runtime"]
    # The plug-ins of other vendors depend on PyPI's PyTorch, which is a CUDA build.
    runtime = own if own in found else min(found.keys() - {CUDA}, default=CUDA)
    marker = found[runtime]
    if runtime == own and marker.major <= int(tags.get("cuda_major", marker.major)):
        return prepared
    driver = node.software.get("driver", "unknown")
    needed = f"{runtime}{marker.major or ''}"
    message = f"{marker.text} needs {needed}, but {_describe(device, node)}"
    is_toolkit_new = runtime == CUDA and CUDA in declared and declared[CUDA].major >= marker.major
    if image and is_toolkit_new and (directory := _compat_directory(image)):
        if int(tags.get("cuda_compat_major", 0)) < marker.major:
            needed += "-compat"
        elif compat_supports(env, driver):
            # Older CDI files have no hook that puts these libraries before the host's.
            others = {**env, **prepared.env}.get("LD_LIBRARY_PATH")
            path = ":".join(filter(None, (directory, others)))
            return changed(prepared, env={**prepared.env, "LD_LIBRARY_PATH": path})
    raise DriverMismatchError(message.encode(errors="replace").decode(), needed)


def with_setup_check(prepared: Prepared, device: Device, node: NodeCapability) -> Prepared:
    """Return `prepared` with the script that checks the packages after `run.setup`.

    A mismatch then is an ordinary failure without a credit: the setup could have used the devices.
    """
    tags = runtime_tags(device, node.software)
    if not tags:
        return prepared
    uses_compat = prepared.env.get("LD_LIBRARY_PATH", "").startswith(_COMPAT_DIRECTORIES)
    argument = {
        "markers": MARKERS,
        "runtime": tags["device_runtime"],
        "max_major": int(tags.get("cuda_compat_major" if uses_compat else "cuda_major", 0)),
        "description": _describe(device, node),
    }
    script = Mount(
        source=str(Path(__file__).with_name("check_setup.py")), target=SETUP_CHECK_SCRIPT
    )
    env = {**prepared.env, SETUP_CHECK_VARIABLE: json.dumps(argument)}
    return changed(prepared, mounts=(*prepared.mounts, script), env=env)


def _describe(device: Device, node: NodeCapability) -> str:
    tags = runtime_tags(device, node.software)
    text = f"the node's {device.model} runs {tags['device_runtime']}"
    if "cuda_major" in tags:
        text += f"{tags['cuda_major']} with driver {node.software.get('driver', 'unknown')}"
    return text


def _compat_directory(image: Image) -> str:
    return next(
        (path for path in _COMPAT_DIRECTORIES if "libcuda.so.1" in list_names(image.rootfs, path)),
        "",
    )


def _packages_in(image: Image) -> Iterator[str]:
    """Yield the wheels and conda packages of the first Python in the image's PATH."""
    for prefix in image_prefixes(image.rootfs, image.env):
        yield from packages_below(image, prefix)


def packages_below(image: Image, prefix: str) -> Iterator[str]:
    """Yield the wheels and conda packages of one environment, as `NAME-VERSION`. Blocks."""
    root = image.rootfs
    yield from (name.removesuffix(".json") for name in list_names(root, f"{prefix}/conda-meta"))
    for site in site_directories(root, prefix):
        names = list_names(root, site)
        yield from (n.removesuffix(".dist-info") for n in names if n.endswith(".dist-info"))
