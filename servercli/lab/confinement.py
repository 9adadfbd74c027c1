"""Run each server of a lab as its own user, in a sandbox of systemd (ADR 58).

A server owns only its state and its identity. Root owns its configuration and its keys, and lets
the server's group read those that the configuration names.
"""

import grp
import os
import pwd
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from intertie.base import lookup
from intertie.base.programs import program
from intertie.cli.printing import print_notice
from intertie.errors import Reason, error
from intertie.identity.files import PROVIDED_DIRECTORY, PROVIDED_FILE, make_private_directory
from intertie.sdk.membership.config_file import read_config
from servercli import systemd
from servercli.lab.steps import LabSettings
from servercli.server_files import load_server
from serverlib.store.backup.source import named_paths

_CONSOLE_GROUP = "intertie-console"
"""Both servers read the console's key."""
_SANDBOX = """\
AmbientCapabilities=CAP_NET_BIND_SERVICE
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
LockPersonality=yes
NoNewPrivileges=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict
ProtectHome=read-only
RemoveIPC=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
"""
_TEMPORARY = ("/tmp/", "/var/tmp/")  # noqa: S108 - the directories that PrivateTmp hides


@dataclass(frozen=True, slots=True, kw_only=True)
class _ServerPaths:
    """What a server's configuration names. `writes` has further directories, by their setting."""

    state: Path
    identity: Path
    reads: list[Path]
    writes: dict[str, Path]


def confine(lab: LabSettings, part: str) -> None:
    """Confine the `federation` or the `region`. It is stopped if its unit has to change.

    A server that has so far run as root, and could not work as its user, is left with a warning.
    A confined server never returns to root, because it could cause such an obstacle itself.
    """
    if os.geteuid() != 0:
        return
    user = _ensure_user(f"intertie-{part}")
    paths = _find_paths(lab, part)
    lab.directory.chmod(0o755)
    make_private_directory(paths.state)
    was_confined = paths.state.stat().st_uid != 0
    if obstacles := list(_obstacles(lab, part, paths, user)):
        effect = "may fail" if was_confined else "runs as root, without confinement"
        lines = (f"warning: the {part} {effect}.", *obstacles, f"Then repeat: {lab.init_command}")
        print_notice("\n".join(lines))
        if not was_confined:
            return
    for path in paths.reads:
        if path.is_relative_to(lab.directory):
            is_own = path.is_relative_to(lab.directory / part)
            _provide(lab, path, user.pw_gid if is_own else grp.getgrnam(_CONSOLE_GROUP).gr_gid)
    drop_in = systemd.drop_in_path(*lab.unit(part), "confinement")
    text = _drop_in_text(user, paths)
    owners = {each.stat().st_uid for each in (paths.state, paths.identity)}
    if owners == {user.pw_uid} and lookup.exists(drop_in) and drop_in.read_text() == text:
        return
    lab.stop(part)
    owner = f"{user.pw_uid}:{user.pw_gid}"
    for directory in (paths.identity, paths.state):
        # Once the server has a directory, any file there could be a hard link to one of root.
        if directory.stat().st_uid != user.pw_uid:
            _run("chown", "-RP", "--no-dereference", owner, f"{directory}/")
    systemd.write_unit_file(drop_in, text)


def provide_installers(lab: LabSettings) -> None:
    """Let a confined region read all that root has published."""
    status = lab.installers.stat()
    if status.st_uid == 0 and status.st_gid != 0:
        _provide(lab, lab.installers, status.st_gid)


def _find_paths(lab: LabSettings, part: str) -> _ServerPaths:
    config = load_server(lab.config(part))
    own = (config.state_dir, config.identity_path)
    named = [lab.config(part), *(path for _, path in named_paths(config))]
    if part == "region":
        named.append(lab.installers)
    # The server can put a link anywhere in its own directories, so root never resolves those.
    reads = [path.resolve() for path in named if not any(map(path.is_relative_to, own))]
    values = read_config(lab.config(part))
    writes = {}
    for setting in ("blobs", "backup.url", "archive.url"):
        path = Path(values.get(setting, ""))
        if path.is_absolute() and not path.is_relative_to(config.state_dir):
            writes[setting] = path
    return _ServerPaths(
        state=config.state_dir,
        identity=config.identity_path,
        reads=[path for path in reads if lookup.exists(path)],
        writes=writes,
    )


def _obstacles(
    lab: LabSettings, part: str, paths: _ServerPaths, user: pwd.struct_passwd
) -> Iterator[str]:
    """Yield each reason why the server cannot work as `user`, with its remedy."""
    name = user.pw_name
    config = lab.config(part)
    if not (_may(user, "-x", Path(sys.executable)) and _may(user, "-r", Path(__file__))):
        yield f"The user {name} cannot run {sys.executable}. Install Intertie in /opt."
    if not _may(user, "-x", lab.directory):
        yield f"The user {name} cannot enter {lab.directory}. Run chmod o+x on its parents."
    for path in paths.reads:
        if not path.is_relative_to(lab.directory) and not _may(user, "-r", path):
            yield f"The user {name} cannot read {path}. Name a copy in {config.parent} instead."
    for setting, path in paths.writes.items():
        if _may(user, "-w", path):
            continue
        quoted = shlex.quote(str(path))
        remedy = f"If only this server uses it, run: mkdir -p {quoted} && chown -R {name}: {quoted}"
        if setting == "backup.url":
            remedy = (
                f"Back up the whole lab instead: intertie server backup save {quoted} --nightly"
            )
        yield f"The user {name} cannot write to {path} ({setting}). {remedy}"
    if paths.state.stat().st_uid == 0:
        if lookup.is_symlink(blobs := paths.state / "blobs"):
            yield f"{blobs} is a link. Set `blobs` in {config} to its target, and remove the link."
        if any(key.startswith("providers") for key in read_config(config)):
            yield f"The providers in {config} use the rights of root. Give them their own region."


def _may(user: pwd.struct_passwd, test: str, path: Path) -> bool:
    groups = os.getgrouplist(user.pw_name, user.pw_gid)
    command = (program("test"), test, path)
    done = subprocess.run(
        command, user=user.pw_uid, group=user.pw_gid, extra_groups=groups, check=False
    )
    return done.returncode == 0


def _provide(lab: LabSettings, path: Path, gid: int) -> None:
    """Let a group reach and read a file or a tree in the lab's directory."""
    for relative in path.relative_to(lab.directory).parents[:-1]:
        parent = lab.directory / relative
        os.chown(parent, 0, gid)
        # What root later adds to a server's directory, such as a new root CA, stays private.
        parent.chmod(0o750 if str(relative) in lab.parts else PROVIDED_DIRECTORY)
    for each in (path, *path.rglob("*")):
        if not lookup.is_symlink(each):
            os.chown(each, 0, gid)
            each.chmod(PROVIDED_DIRECTORY if lookup.is_dir(each) else PROVIDED_FILE)


def _drop_in_text(user: pwd.struct_passwd, paths: _ServerPaths) -> str:
    writable = [str(path) for path in (paths.state, paths.identity, *paths.writes.values())]
    used = (*writable, *map(str, paths.reads), sys.executable)
    lines = [
        "# `intertie server init` writes this file. Use `systemctl edit` for your own settings.",
        "[Service]",
        f"User={user.pw_name}",
        f"SupplementaryGroups={_CONSOLE_GROUP}",
        *(f"ReadWritePaths={systemd.quote(f'-{path}')}" for path in writable),
    ]
    if any(path.startswith(_TEMPORARY) for path in used):
        lines.append(f"ReadWritePaths={' '.join(_TEMPORARY)}")
    else:
        lines.append("PrivateTmp=yes")
    return "\n".join((*lines, _SANDBOX))


def _ensure_user(name: str) -> pwd.struct_passwd:
    for group in (name, _CONSOLE_GROUP):
        _run("groupadd", "--system", "--force", group)
    try:
        return pwd.getpwnam(name)
    except KeyError:
        no_login = ("--no-create-home", "--home-dir=/nonexistent", "--shell=/bin/false")
        _run("useradd", "--system", "--no-log-init", f"--gid={name}", *no_login, name)
        return pwd.getpwnam(name)


def _run(name: str, *arguments: str) -> None:
    done = subprocess.run((program(name), *arguments), capture_output=True, text=True, check=False)
    if done.returncode:
        message = f"`{shlex.join((name, *arguments))}` failed: {done.stderr.strip()[:300]}"
        raise error(Reason.WRONG_STATE, message, remedy="Fix that, and repeat the command.")
