"""The full self-test: pull, build, mount a cache and stop a task, with the code that runs use.

The image and the package are made here, so nothing leaves the node.
"""

import asyncio
import json
import re
import sys
import tarfile
import zipfile
from contextlib import closing, suppress
from pathlib import Path

from edge_agent.domain.settings import ImageSettings, PythonSettings
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.sandbox.runtime import NO_NETWORK
from edge_agent.selftest import remedies
from edge_agent.selftest.result import Support
from edge_agent.selftest.trials import Trial, TrialResult, Trials
from edge_agent.software.image_manifest import digest_of, node_architecture
from edge_agent.software.images import ImageStep
from edge_agent.software.python import PythonStep
from intertie.base.programs import SYSTEM_PATH
from intertie.base.values import changed
from intertie.model.site_network import PACKAGES, SiteNetwork
from intertie.model.spec import PythonSpec, RunSpec
from serverlib.model.egress import parse_egress_rule

_MAX_BYTES = 1 << 30
_OCI = "application/vnd.oci.image"
_AWAIT_SIGNAL = "trap : TERM; setsid sh -c 'echo ready; exec sleep 600' & wait; wait"
"""Ends only if the signal reaches a process outside the task's process group."""
_WHEEL = {
    "trial.py": "",
    "trial-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: trial\nVersion: 1\n",
    "trial-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
    "trial-1.dist-info/RECORD": "",
}


async def check_software(trials: Trials, support: Support, task_path: tuple[str, ...]) -> Support:
    """Add the results to those of the short self-test. Parts that have failed are not tried."""
    cache = DirectoryCache(trials.directories, _MAX_BYTES, "selftest")
    results = {"tasks": await trials.run(Trial(script=_AWAIT_SIGNAL, is_stopped=True))}
    if not support.images and trials.sandbox.network != NO_NETWORK:
        results["images"] = await _pull(trials, cache)
    if not support.python_builds:
        results["python_builds"] = await _build(trials, cache, task_path)
    if not support.sandbox:
        results["caches"] = await _mount_cache(trials)
    for part, result in results.items():
        if result.error:
            # The paths are random, and a new text would count as a change of the node.
            cause = re.sub(rf"{re.escape(str(trials.directories.state))}\S*", "...", result.error)
            problem = f"{cause}; {remedies.FOR_FULL_TEST[part]}"
            support = changed(support, needs_full_test=True, **{part: problem})
    return support


async def _pull(trials: Trials, cache: DirectoryCache) -> TrialResult:
    """Pull through the egress filter, from a port that it opens as it would for a mirror."""
    sandbox = trials.sandbox
    with closing(await asyncio.start_server(_serve_image, "127.0.0.1", 0)) as server:
        registry = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        rules = (*sandbox.settings.allow_egress, parse_egress_rule(registry))
        sandbox.settings = changed(sandbox.settings, allow_egress=rules)
        await asyncio.to_thread(sandbox.use_site, SiteNetwork())
        settings = ImageSettings(
            auth_file="", auth_projects=(), cdi_directories=(), max_bytes=_MAX_BYTES
        )
        run = RunSpec(image=f"{registry}/trial:1")
        trial = Trial(script="echo changed < /trial >> /trial", has_image=True, run=run)
        return await trials.run(trial, ImageStep(settings, sandbox, cache, {}))


async def _serve_image(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer one request as a registry with one image (OCI Distribution Specification, Pull)."""
    with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
        body = b""
        if await reader.readexactly(4) == b"GET ":  # skopeo tries TLS first.
            path = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").partition(" ")[0]
            manifest, blobs = _image()
            body = blobs.get(path.rpartition("/")[2], manifest)
        head = f"HTTP/1.0 200 OK\r\nContent-Type: {_OCI}.manifest.v1+json\r\n\r\n"
        writer.write(head.encode() + body)


def _image() -> tuple[bytes, dict[str, bytes]]:
    """Return the manifest of an image with one empty file, and its blobs by digest."""
    layer = tarfile.TarInfo("trial").tobuf().ljust(tarfile.RECORDSIZE, b"\0")
    rootfs = {"type": "layers", "diff_ids": [digest_of(layer)]}
    config = json.dumps({"os": "linux", "architecture": node_architecture(), "rootfs": rootfs})
    blobs = {"config.v1+json": config.encode(), "layer.v1.tar": layer}
    descriptors = [
        {"mediaType": f"{_OCI}.{kind}", "digest": digest_of(blob), "size": len(blob)}
        for kind, blob in blobs.items()
    ]
    manifest = {"schemaVersion": 2, "config": descriptors[0], "layers": descriptors[1:]}
    return json.dumps(manifest).encode(), {digest_of(blob): blob for blob in blobs.values()}


async def _build(trials: Trials, cache: DirectoryCache, task_path: tuple[str, ...]) -> TrialResult:
    wheels = trials.directories.state / "wheels"
    wheels.mkdir()
    with zipfile.ZipFile(wheels / "trial-1-py3-none-any.whl", "w") as wheel:
        for name, text in _WHEEL.items():
            wheel.writestr(name, text)
    env = {**trials.sandbox.settings.env, "UV_PYTHON_DOWNLOADS": "never"}
    trials.sandbox.settings = changed(trials.sandbox.settings, env=env)
    await asyncio.to_thread(trials.sandbox.use_site, SiteNetwork(mirrors={PACKAGES: "none"}))
    run = RunSpec(python=PythonSpec(requirements=("trial",)))
    trial = Trial(script='test -r "$VIRTUAL_ENV"/lib/*/site-packages/trial.py', run=run)
    settings = PythonSettings(
        wheel_dir=str(wheels), max_bytes=_MAX_BYTES, timeout_ms=trial.timeout_ms
    )
    # A host without Python can still build in images, so the agent's own is the last choice.
    path = ":".join((*task_path, SYSTEM_PATH, str(Path(sys.executable).parent)))
    return await trials.run(trial, PythonStep(settings, trials.sandbox, cache, path))


async def _mount_cache(trials: Trials) -> TrialResult:
    kept = trials.directories.state / "kept"
    kept.mkdir()
    (kept / "file").touch(0o600)
    run = RunSpec(caches=("cache",))
    return await trials.run(
        Trial(script="mv cache/file cache/new", run=run, caches=((str(kept),),))
    )
