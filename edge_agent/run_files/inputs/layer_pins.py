"""Give the layer of `run.build` the Python packages that it had on the task's first node (ADR 17).

The script first runs as it is, or its layer is found in the cache. Only if that gives other
versions does it run with constraints, which would break a script that replaces a package later.
"""

import asyncio
import shlex
from contextlib import suppress
from dataclasses import dataclass, replace

from edge_agent.node_disk.steps import Image, Prepared, StagingContext, StagingStep
from edge_agent.sandbox.package_metadata import python_packages
from edge_agent.sandbox.python_paths import image_prefixes, real_path, site_directories
from edge_agent.software.package_pins import (
    check_pin,
    conflicts,
    format_pin,
    pip_constraints,
    with_commits,
    with_pin_remedy,
)
from edge_agent.software.python import LAYER_VENV
from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.pins import BUILD_FIELD
from intertie.model.run_record import InstalledPackage, PackageOrigin
from intertie.model.spec import BuildSpec

_CONSTRAINTS = "/.intertie-constraints.txt"
_SYSTEM_PREFIX = "/usr"
"""Its packages come from the system's package manager, which no constraint reaches."""


@dataclass(frozen=True, slots=True)
class PinnedLayerStep:
    """The staging step for `run.build`. `layers` finds or builds the layer of a script."""

    layers: StagingStep

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """See `StagingStep.prepare`."""
        command = run.command
        build = command.execution.build
        if build is None:
            return prepared
        pin = command.pins.get(BUILD_FIELD, "")
        if not pin:
            return await self._build(run, prepared)
        with suppress(CallerError):  # A newer version may have broken the script.
            built = await self._build(run, prepared)
            if not conflicts(pin, run.pins[BUILD_FIELD]):
                return built
        execution = changed(command.execution, build=_constrained(build, pin))
        constrained = replace(run, command=changed(command, execution=execution))
        try:
            built = await self._build(constrained, prepared)
        except CallerError as exc:
            raise with_pin_remedy(exc, command.task) from None
        check_pin(command.task, BUILD_FIELD, pin, run.pins[BUILD_FIELD])
        return built

    async def _build(self, run: StagingContext, prepared: Prepared) -> Prepared:
        built = await self.layers.prepare(run, prepared)
        assert built.image is not None, "a layer is on top of an image"
        packages = await asyncio.to_thread(_packages_of_top_layer, built.image, run)
        run.pins[BUILD_FIELD] = format_pin(packages)
        return built


def _constrained(build: BuildSpec, pin: str) -> BuildSpec:
    """The script is part of a layer's cache key, so each pin gets its own layer."""
    lines = " ".join(map(shlex.quote, pip_constraints(pin)))
    write = f"printf '%s\\n' {lines} > {_CONSTRAINTS}"
    export = f"export PIP_CONSTRAINT={_CONSTRAINTS} UV_CONSTRAINT={_CONSTRAINTS}"
    (script,) = with_commits([build.script], pin)
    return changed(build, script=f"{write}; {export}; {script}")  # Its line numbers stay.


def _packages_of_top_layer(image: Image, run: StagingContext) -> list[InstalledPackage]:
    """Blocks."""
    layer = image.rootfs[:1]
    prefixes = [each for each in image_prefixes(image.rootfs, image.env) if each != _SYSTEM_PREFIX]
    found: dict[str, InstalledPackage] = {}
    for prefix in (LAYER_VENV, *prefixes):
        for site in site_directories(layer, real_path(image.rootfs, prefix)):
            origin = PackageOrigin.ENVIRONMENT
            for package in python_packages(layer, site, origin, run.secrets.values()):
                found.setdefault(package.name, package)
    return list(found.values())
