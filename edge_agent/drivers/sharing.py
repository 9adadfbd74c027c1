"""Describe the helper that gives a rank its shared directories (`edge_agent.sharing`)."""

import errno
import hashlib
import json
import os
import sys
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from edge_agent import sharing
from edge_agent.drivers.container import with_private_master, work_directory
from edge_agent.node_disk.directories import INSIDE, RunDirectories
from edge_agent.run_files.checkpoints.disk_rules import restores_after_setup
from edge_agent.run_files.contents.shared import path_in_run, shared_entries
from edge_agent.sandbox import oci
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.sharing.settings import SETTINGS_VARIABLE, SharingSettings
from edge_agent.supervisor.container.id_ranges import has_range
from edge_agent.supervisor.container.spec import ContainerSpec, MountServer, SharingSpec
from edge_agent.supervisor.spec import StartSpec
from intertie.base.programs import SYSTEM_PATH, program, python_variables
from intertie.errors import invalid
from intertie.model.texts import with_parents
from serverlib.model.agent_session import StartRun
from serverlib.model.egress import MASTER_PORTS, parse_rank_endpoint

_HELPER = (sys.executable, "-I", "-S", str(Path(sharing.__file__).with_name("__main__.py")))


def with_sharing(
    spec: StartSpec, sandbox: Sandbox, command: StartRun, directories: RunDirectories
) -> StartSpec:
    """Add the helper to a rank that has shared directories, and create those directories.

    Raises:
        OSError: The node can no longer share directories.
        CallerError: An entry of `gang.shared` cannot be a directory of the run's disk.
    """
    if command.sharing is None or not command.sharing.directories:
        return spec
    container = spec.container
    if container is None or not sandbox.has_shared_directories:
        raise OSError(errno.ENOTSUP, "it can no longer share directories")
    paths = [
        _create(entry, command, directories, container, spec.uid)
        for entry in shared_entries(command)
    ]
    targets = [f"{INSIDE.root}/{path}" for path in paths]
    is_server = command.rank == 0
    served = []
    for path, target in zip(paths, targets, strict=True) if is_server else ():
        served.append(oci.bind(f"{directories.root}/{path}", target, writable=True))
        if "/" in path:  # As a mount point, it cannot be replaced behind the other ranks.
            mounts = container.config["mounts"]
            root = [mount["destination"] for mount in mounts].index(INSIDE.root)
            mounts.insert(root + 1, dict(served[-1]))
    settings = SharingSettings(
        rank=command.rank,
        nodes=command.nodes,
        directories=targets,
        program=os.path.realpath(program("sftp-server" if is_server else "sshfs")),
        identity_pem=gang_identity(command.gang_key, command.master),
        owner=spec.uid or 0,
    )
    is_root = has_range(container.config) and container.config["process"]["user"]["uid"] == 0
    helper = sandbox.describe_file_helper(
        f"{directories.sandbox}/sharing", spec.uid, served, as_root=is_root and is_server
    )
    env = {"PATH": SYSTEM_PATH, SETTINGS_VARIABLE: json.dumps(settings), **python_variables()}
    host, port = _server_address(command)
    shared = SharingSpec(
        helper=MountServer("", helper._asdict(), _HELPER, env),
        host=host,
        port=port,
        mount_points=() if is_server else targets,
        gate=directories.restore_plan if restores_after_setup(command) else "",
        outlives_command=not (is_server and command.sharing.ends_with_rank0),
    )
    return spec._replace(sharing=shared)


def _server_address(command: StartRun) -> tuple[str, int]:
    host, _, master_port = with_private_master(command).master.rpartition(":")
    if int(master_port) in MASTER_PORTS:
        return host.strip("[]"), int(master_port) + len(MASTER_PORTS)
    # Its peers are on their hosts' networks, and reach only the ports of its range.
    return host, parse_rank_endpoint(command.endpoints[0]).last_port


def _create(
    entry: str,
    command: StartRun,
    directories: RunDirectories,
    container: ContainerSpec,
    uid: int | None,
) -> str:
    """Return the directory's path in the run. No process of the run exists yet to replace it."""
    path = path_in_run(entry)
    if path.partition("/")[0] != "work":
        return path
    if work_directory(command, directories, uid).in_image is not None:
        raise invalid(
            "gang.shared",
            f"{entry!r} would be in the image; set `run.cwd: .`, or save in "
            "$INTERTIE_CHECKPOINT_DIR",
        )
    mounted = {mount["destination"] for mount in container.config["mounts"]}
    for each in sorted(with_parents([path])):
        on_host = Path(directories.root, each)
        if not os.path.lexists(on_host):
            on_host.mkdir()
            on_host.chmod(Path(directories.work).stat().st_mode | 0o755)
            os.lchown(on_host, uid or -1, uid or -1)
        if on_host.is_symlink() or not on_host.is_dir() or f"{INSIDE.root}/{each}" in mounted:
            raise invalid(
                "gang.shared",
                f"{entry!r} leads to a file, a link, an input or a cache; name a plain directory",
            )
    return path


def gang_identity(gang_key: str, master: str) -> str:
    """Return a private key and its certificate, in PEM. All ranks derive the same bytes.

    `master` differs between placements, so a rank that has been replaced is not admitted.
    """
    assert gang_key, "the region gives each gang a key"
    seed = hashlib.sha256(f"shared directories\0{gang_key}\0{master}".encode()).digest()
    key = Ed25519PrivateKey.from_private_bytes(seed)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "gang")])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime(2000, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(9999, 1, 1, tzinfo=UTC),
    ).sign(key, None)
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (private + certificate.public_bytes(Encoding.PEM)).decode()
