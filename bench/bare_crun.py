"""The baseline of `roundtrip.py`: `crun run` of /bin/true with the configuration of a live task."""

import json
import os
import resource
import subprocess
from pathlib import Path

from edge_agent.sandbox import host, oci
from edge_agent.supervisor.container import bind_mounts, rootfs
from edge_agent.supervisor.container.spec import ContainerSpec, runtime_command
from edge_agent.supervisor.machine import linux
from intertie.base.programs import program

RUNS = 300


def cpu_ms_per_run(config_file: Path) -> tuple[float, float]:
    """Return the CPU time of a run: as crun is installed, and from a read-only mount as in a task.

    Changes the namespaces of this process.
    """
    config = json.loads(config_file.read_bytes())
    config["process"]["args"] = ["/bin/true"]
    for mount in config["mounts"]:
        mount["source"] = mount.get(bind_mounts.HOST_SOURCE, mount["source"])
    config["mounts"][:0] = [oci.bind(path, path) for path in config[bind_mounts.SYSTEM_FILES]]
    uid = config["linux"]["uidMappings"][0]["hostID"]
    bundle = Path(config["root"]["path"]).parent
    spec = ContainerSpec(
        runtime=program("crun"),
        config=config,
        state_dir=str(bundle),
        mount_dir=str(bundle),
        image=None,
        files={},
        links=host.system_files()[1],
        network=[],
        firewall=[],
    )
    os.umask(0o022)
    rootfs.enter_namespace(uid or None)
    rootfs.build(spec, uid)
    (bundle / "config.json").write_text(json.dumps(config))
    command = [*runtime_command(spec.runtime, spec.state_dir), "run", "bare"]
    installed_ms = _measure(command)
    linux.make_read_only(spec.runtime)
    return installed_ms, _measure(command)


def _children_cpu_ms() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (used.ru_utime + used.ru_stime) * 1000


def _measure(command: list[str]) -> float:
    before_ms = _children_cpu_ms()
    for _ in range(RUNS):
        done = subprocess.run(command, input=b"", capture_output=True, env={}, check=False)
        assert done.returncode == 0, done.stderr
    return (_children_cpu_ms() - before_ms) / RUNS
