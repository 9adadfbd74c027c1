"""Cold and warm starts of images and Python environments, for `staging.py`.

The agent's own staging steps run in the real sandbox, with all cores, as podman does.
"""

import asyncio
import os
import random
import statistics
import sysconfig
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from bench.harness import Figure
from intertie.model.spec import BuildSpec, PythonSpec, RunSpec, TaskSpec
from intertie.model.states import TaskState
from tests.support.cluster import connect
from tests.support.podman import Podman
from tests.support.python_builds import publish_installed
from tests.support.registry import (
    Layer,
    busybox_layer,
    entry,
    layer,
    package_index,
    running_registry,
    write_wheel,
)
from tests.support.software_cluster import software_cluster
from tests.support.software_node import SoftwareNode, marker, software_node
from tools.environment import TOOLS, WHEELS

IMAGE_BYTES = 1_500_000_000
IMAGE_FILES = 60_000
LAYERS = 6
STARTS = 9
_SMALL_FILE_BYTES = 8_000


@contextmanager
def _node() -> Iterator[SoftwareNode]:
    cpu_millis = 1_000 * len(os.sched_getaffinity(0))
    with software_node() as node:
        node.sandbox.limit_helpers("auto", 4_096, cpu_millis)
        node.sandbox.has_image_users = True
        node.cache.max_bytes = 32 << 30
        node.resources = {"cpu": cpu_millis, "memory": 1 << 30, "disk": 1 << 30}
        yield node


async def _measure(work: Awaitable[object]) -> tuple[float, str]:
    """Return the seconds that `work` takes, and a text that adds its CPU time."""
    os.sync()
    before = os.times()
    await work
    user, system, *children, took = (b - a for a, b in zip(before, os.times(), strict=True))
    return took, f"{took:.1f} s, CPU {sum(children):.1f} s and {user + system:.1f} s in the caller"


def _layers(scale: float) -> Iterator[Layer]:
    """Cut many small files and a few large ones from real programs, which compress as usual."""
    libraries = sorted(Path(sysconfig.get_path("platlib"), "pyarrow").glob("lib*.so*"))
    content = b"".join(path.read_bytes() for path in libraries)
    rng = random.Random(0)
    count = int(IMAGE_FILES * scale / LAYERS)
    large = (int(IMAGE_BYTES * scale / LAYERS) - count * _SMALL_FILE_BYTES) // 10
    for index in range(LAYERS):
        entries = []
        for number, size in enumerate([large] * 10 + [_SMALL_FILE_BYTES] * count):
            start = rng.randrange(len(content) - size)
            path = f"opt/lib/site-packages/p{index}/m{number // 200}/d{number // 10}/f{number}"
            entries.append(entry(path, content[start : start + size]))
        yield layer(*entries)


async def image_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Pull an image, and then the same tag with a changed top layer. `scale` is at most 1."""
    with (
        tempfile.TemporaryDirectory(prefix="it-") as directory,
        running_registry(Path(directory, "registry")) as registry,
        _node() as node,
    ):
        base = [busybox_layer(), *_layers(scale)]
        image = f"{registry.address}/app"
        registry.push("app", *base, marker("1"))
        podman = Podman(Path(directory), "overlay")
        podman_s, podman_text = await _measure(asyncio.to_thread(podman.pull, image))
        cold_s, text = await _measure(node.stage(image=image))
        yield Figure(
            "cold_image_vs_podman", cold_s / podman_s, "x", f"{text}; podman {podman_text}"
        )
        registry.push("app", *base, marker("2"))
        warm_s, text = await _measure(node.stage(image=image))
        assert await node.shell(await node.stage(image=image), "cat /marker") == "2"
        yield Figure("new_layer_vs_cold", warm_s / cold_s, "x", text)


async def build_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Run `true` in a cached image, from submission to its end, with and without a cached layer.

    The layer has a sixth of the image's files: 10,000 at the scale 1.
    """
    with software_cluster({"west": 1}) as site:
        site.registry.push("app", busybox_layer(), *_layers(scale))
        plain = RunSpec(image=f"{site.registry.address}/app", command=("true",))
        build = BuildSpec(script="cp -R /opt/lib/site-packages/p0 /built")
        built = RunSpec(image=plain.image, command=("test", "-d", "/built"), build=build)
        async with connect(site.cluster) as user:

            async def start(run: RunSpec) -> float:
                started = time.perf_counter()
                task = await user.wait(await user.create(TaskSpec(run=run)), 600)
                assert task.state is TaskState.SUCCEEDED, task.message
                return time.perf_counter() - started

            await start(built)
            os.sync()
            pairs = [(await start(plain), await start(built)) for _ in range(STARTS)]
    plain_s, built_s = map(statistics.median, zip(*pairs, strict=True))
    text = f"{built_s:.2f} s; without a build {plain_s:.2f} s; medians of {STARTS}"
    yield Figure("cached_build_vs_plain", built_s / plain_s, "x", text)


def publish_packages(index: Path) -> None:
    """Put CPU PyTorch, its dependencies and a small package on an index."""
    [torch] = WHEELS.glob("torch-*.whl")
    for name in ("torch", "extra"):
        (index / name).mkdir()
    (index / "torch" / torch.name).symlink_to(torch)
    write_wheel(index / "extra", "extra")
    site = [str(path) for path in TOOLS.glob("ml/lib/*/site-packages")]
    [installed] = metadata.distributions(name="torch", path=site)
    for requirement in map(Requirement, installed.requires or ()):
        if requirement.marker is None:
            publish_installed(index, requirement.name, site)


async def environment_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Build PyTorch, and then the same with one more package. A `scale` below 1 uses SymPy."""
    package = "torch" if scale >= 1 else "sympy"
    with (
        tempfile.TemporaryDirectory(prefix="it-") as directory,
        package_index(Path(directory)) as url,
        _node() as node,
    ):
        publish_packages(Path(directory))
        node.python = {}
        node.mirrors = {"packages": url}
        cold_s, cold_text = await _measure(node.stage(python=PythonSpec(requirements=(package,))))
        python = PythonSpec(requirements=(package, "extra"))
        warm_s, text = await _measure(node.stage(python=python))
        await node.shell(await node.stage(python=python), "python -c 'import extra, sympy'")
        yield Figure("new_package_vs_cold", warm_s / cold_s, "x", f"{text}; cold {cold_text}")
