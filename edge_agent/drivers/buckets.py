"""Describe the containers in which rclone serves a run's inputs with `mode: mount`."""

import errno
import os
import signal
import sys
from collections.abc import Mapping

from edge_agent.drivers.translate import run_name
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.node_disk.steps import BucketMount, Prepared
from edge_agent.run_files.transfer.transfers import transfer_variables
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.sandbox.site import proxy_user
from edge_agent.supervisor.container.spec import MountServer
from intertie.base.programs import SYSTEM_PATH, program, python_variables
from intertie.tree.s3 import endpoint_of, is_requester_paying, is_virtual_hosted
from serverlib.model.agent_session import StartRun

_HOME = "/dev/shm"  # noqa: S108 - a private mount
_START = """
cd; mkdir mount; printf %s "$0" > fusermount; chmod +x fusermount; ln -s fusermount fusermount3
trap '' TERM; exec "$@" 9<&0 </dev/null >&2
"""
_FUSERMOUNT = """#!/bin/sh
exec "$PYTHON" -I -S -c '
import os, socket
_, devices, _, _ = socket.recv_fds(socket.socket(fileno=9), 1, 1)
socket.send_fds(socket.socket(fileno=int(os.environ["_FUSE_COMMFD"])), [b"0"], devices)'
"""
"""rclone asks fusermount(1) for a mounted device. This one passes on the launcher's."""
_KEEP_SIGTERM_IGNORED = {
    "names": ["rt_sigaction"],
    "action": "SCMP_ACT_ERRNO",
    "errnoRet": 0,
    "args": [
        {"index": 0, "op": "SCMP_CMP_EQ", "value": int(signal.SIGTERM)},
        {"index": 2, "op": "SCMP_CMP_EQ", "value": 0},
    ],
}
"""Slurm sends SIGTERM to all processes of a job, and the task needs its data until it has saved.
This seccomp rule skips rclone's handler. Unlike bash, Go sets it without asking for the old one."""
_OPTIONS = (
    *("--read-only", "--file-perms=0444", "--dir-perms=0555", "--config=", "--log-level=ERROR"),
    # rclone's disk cache cannot evict open files, so one large object would exceed any limit.
    # Its buffers and the kernel's page cache are bounded by the run's memory.
    *("--vfs-cache-mode=off", "--buffer-size=4M", "--use-mmap"),
    # Each read that arrives out of order would cost a request.
    *("--async-read=false", "--vfs-read-wait=0"),
    *("--dir-cache-time=9600h", "--attr-timeout=9600h", "--poll-interval=0"),
    # Both would need a HEAD request for each file.
    *("--use-server-modtime", "--no-checksum"),
    *("--contimeout=20s", "--timeout=60s", "--low-level-retries=5"),
)


def mount_servers(
    sandbox: Sandbox,
    command: StartRun,
    directories: RunDirectories,
    prepared: Prepared,
    uid: int | None,
    secrets: Mapping[str, str],
) -> list[MountServer]:
    """Return a server for each mounted bucket. Raises OSError if the node can no longer mount."""
    servers = []
    for number, bucket in enumerate(prepared.buckets):
        if not sandbox.has_bucket_mounts:
            raise OSError(errno.ENOTSUP, "it can no longer mount buckets")
        rclone = os.path.realpath(program("rclone"))
        state_dir = f"{directories.sandbox}/bucket-{number}"
        run = run_name(command.task, command.run)
        container = sandbox.describe_sidecar(state_dir, uid, run)
        container.config["linux"]["seccomp"]["syscalls"].append(_KEEP_SIGTERM_IGNORED)
        operator = sandbox.variables(proxy_user(command))
        env = {
            # rclone fails with AWS_CA_BUNDLE. Like the transfer helper, it reads SSL_CERT_FILE.
            **{name: value for name, value in operator.items() if not name.startswith("AWS_")},
            **_s3_variables(bucket, {**operator, **transfer_variables(command, secrets)}),
            "PATH": f"{_HOME}:{SYSTEM_PATH}",
            "HOME": _HOME,
            "PYTHON": sys.executable,
            **python_variables(),
            "GOMAXPROCS": str(max(2, command.cpu // 1000)),
        }
        # rclone does not compare versions, so it would join the ranges of an old and a new object.
        condition = f"--header=If-Unmodified-Since: {bucket.as_of}"
        mount = (rclone, "mount", f":s3:{bucket.prefix}/", "mount", condition, *_OPTIONS)
        argv = ("bash", "--norc", "-e", "-c", _START, _FUSERMOUNT, *mount)
        servers.append(MountServer(bucket.target, container._asdict(), argv, env))
    return servers


def _s3_variables(bucket: BucketMount, given: Mapping[str, str]) -> dict[str, str]:
    """Without a key, rclone is anonymous. It never uses the machine's own role."""
    endpoint = endpoint_of(given)
    credentials = ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN")
    return {
        **{f"RCLONE_S3_{name}": given.get(f"AWS_{name}", "") for name in credentials},
        "RCLONE_S3_PROVIDER": "Other" if endpoint else "AWS",
        "RCLONE_S3_ENDPOINT": endpoint,
        "RCLONE_S3_FORCE_PATH_STYLE": "false" if is_virtual_hosted(given) else "true",
        "RCLONE_S3_REGION": bucket.region,
        "RCLONE_S3_REQUESTER_PAYS": "true" if is_requester_paying(given) else "false",
        "RCLONE_S3_LIST_VERSION": "2",
    }
