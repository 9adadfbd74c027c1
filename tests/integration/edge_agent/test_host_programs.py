"""An agent whose Python and skopeo come from environment modules, as on many clusters."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.sandbox.host import program_files
from intertie.base.programs import program
from intertie.base.values import changed
from tests.support.edge_agent_harness import Site
from tests.support.registry import busybox_layer, running_registry

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the sandbox may need root")


def python_that_needs(libraries: Path, prefix: Path) -> Path:
    """Copy this environment, with an interpreter that knows the C library by another name."""
    libraries.mkdir(parents=True)
    libc = next(path for path in program_files(sys.executable) if path.endswith("/libc.so.6"))
    (libraries / "libC.so.6").symlink_to(libc)
    (prefix / "bin").mkdir(parents=True)
    for name in ("lib", "pyvenv.cfg"):
        (prefix / name).symlink_to(Path(sys.prefix, name))
    python = prefix / "bin" / "python3"
    python.write_bytes(Path(sys.executable).read_bytes().replace(b"libc.so.6\0", b"libC.so.6\0"))
    python.chmod(0o755)
    (libraries / "libc.so.6").symlink_to(libc)
    assert subprocess.run([python, "-V"], env={}, check=False).returncode == 127
    return python


@pytest.mark.heavy
async def test_tasks_and_pulls_work(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    libraries = site.root / "module" / "lib"
    python = python_that_needs(libraries, site.root / "python")
    # Only this skopeo knows where the image is, so the host's own cannot make the test pass.
    skopeo = site.root / "module" / "skopeo"
    skopeo.write_text(f'#!/bin/bash\nexec {program("skopeo")} "${{@//\\/alias/\\/real}}"\n')
    skopeo.chmod(0o755)
    monkeypatch.setenv("PATH", f"{skopeo.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(libraries))
    monkeypatch.setattr(sys, "executable", str(python))

    with running_registry(site.root / "registry") as registry:
        digest = registry.push("real:1", busybox_layer())
        site.agent(
            sandbox__mode="required",
            sandbox__allow_egress=[registry.address],
            task_path=f"{python.parent}:{sys.base_prefix}/bin",
        ).spawn()
        await site.region.attached("n1")
        for image, script in (
            ("", "python3 -c 'print(42)'"),
            (f"{registry.address}/alias@{digest}", "echo 42$LD_LIBRARY_PATH"),
        ):
            command = site.command(script, shell=True)
            command = changed(command, execution=changed(command.execution, image=image))
            site.region.send("n1", command)
            end = await site.region.ended(command)
            assert end.exit_code == 0, end.evidence
            assert await site.output(command) == b"42\n"
