"""Boot a host of the test bed with another date, and put a release or the working tree on it."""

import shlex
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from intertie.base.clock import SystemClock
from intertie.base.programs import program
from tests.support.forked_cli import start_server
from tests.support.sites.host import Host
from tests.support.sites.network import Site
from tools.environment import ROOT

COMMITS = {
    "0.6.0": "e82e131879b3154bd2a7bbd7596fb5ba267f0d27",
    "0.6.1": "eca36288f203bd1a370880ef49c7a85b7251cc65",
    "0.7.0": "6cf731121f8e30817868a3a91be8d3f9610711aa",
}
"""The commit of each release that has a state."""
PREFIX = "/opt/intertie"

_PYTHON = "/opt/private/python"
"""A state contains this path. Only root can use it, so the servers run as root on any machine."""
_SAME_MACHINE = """
hostname | md5sum | cut -c -32 > /run/fixed-id
[ -e /etc/machine-id ] || touch /etc/machine-id
mount --bind /run/fixed-id /etc/machine-id
uuid=/sys/class/dmi/id/product_uuid; [ ! -e $uuid ] || mount --bind /run/fixed-id $uuid
"""
"""A region refuses an agent with unfinished runs if its disk has moved to another machine."""
_LAUNCHER = """#!/bin/sh
case $1 in server | join) exec {python} -P -m intertie.cli "$@" ;; esac
exec {forked} "$@"
"""


def real_time_s() -> int:
    return SystemClock().now().utc_ms // 1000


def add_host(site: Site, name: str, *, offset_s: int) -> Host:
    """Boot a host without Intertie, whose clock is `offset_s` ahead of the real one."""
    host = site.add_host(name, bare=True)
    host.run(_SAME_MACHINE)
    if not offset_s:
        return host
    host.shift_clock(offset_s=offset_s)
    # HAProxy checks certificates too, and Intertie passes no variables to it.
    command = shlex.join(("env", *host.clock_variables, program("haproxy")))
    _write_program(host, "haproxy", f'#!/bin/sh\nexec {command} "$@"\n')
    return host


def install_working_tree(host: Host) -> None:
    """Make `intertie` on a host the code under test."""
    _add_command(host, sys.executable)


def install_release(host: Host, version: str) -> None:
    """Make `intertie` on a host an earlier release. It shares only our dependencies."""
    source = host.path(f"{PREFIX}/source")
    source.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", COMMITS[version]], cwd=ROOT)
    subprocess.run(["tar", "-x", "--exclude=tests"], cwd=source, input=archive, check=True)
    host.run(f"""
        mkdir -p {_PYTHON}; chmod 700 {_PYTHON}/..; mount --bind {sys.base_prefix} {_PYTHON}
        {_PYTHON}/bin/python3 -m venv --without-pip {PREFIX}""")
    (site,) = host.path(PREFIX).glob("lib/*/site-packages")
    # Without its own metadata, the release would report the version of the working tree.
    (site / "intertie.dist-info").mkdir()
    (site / "intertie.dist-info/METADATA").write_text(f"Name: intertie\nVersion: {version}\n")
    # Python reads no .pth files in these directories, so it does not find the working tree.
    paths = (f"{PREFIX}/source", f"{PREFIX}/source/client", sysconfig.get_path("purelib"))
    (site / "release.pth").write_text("\n".join(paths))
    _add_command(host, f"{PREFIX}/bin/python")


def _add_command(host: Host, python: str) -> None:
    """Client commands fork from one process, which keeps the host's clock of this moment."""

    def popen(arguments: list[str], **options: Any) -> None:
        host.popen(f"exec {python} {shlex.join(arguments)}", **options)

    forked = shlex.join(start_server(Path(tempfile.mkdtemp(dir=host.directory)), popen))
    _write_program(host, "intertie", _LAUNCHER.format(python=python, forked=forked))


def _write_program(host: Host, name: str, script: str) -> None:
    host.write(f"/usr/local/bin/{name}", script)
    host.path(f"/usr/local/bin/{name}").chmod(0o755)
