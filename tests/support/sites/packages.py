"""Install Intertie and Debian's servers on hosts with systemd.

The bed has no network, but its hosts share this machine's /usr, where the packages are installed.
So only the steps that a package takes for each host remain: its data directory and its units.
"""

from tests.support.sites.host import Host
from tests.support.sites.install import installed
from tests.support.sites.network import Site

_PACKAGES = {
    "etcd-server": (("etcd",), "install -d -o etcd -m 700 /var/lib/etcd"),
    # The unit mounts the socket of the system's log, which the hosts do not have.
    "haproxy": (
        ("haproxy",),
        (
            "sed -i /^BindReadOnlyPaths=/d /etc/systemd/system/haproxy.service\n"
            "mkdir /run/haproxy /var/lib/haproxy"
        ),
    ),
    "postgresql": (
        ("postgresql@", "postgresql"),
        (
            "mount -t tmpfs none /var/log; rm -rf /etc/postgresql/*\n"
            "install -d -o postgres /var/lib/postgresql /run/postgresql\n"
            "pg_createcluster 15 main -- --no-sync\n"
            "systemctl add-wants postgresql.service postgresql@15-main.service"
        ),
    ),
}
"""The units of each package, of which the last is started, and the script that prepares them."""


def install_package(host: Host, name: str) -> None:
    """Do what `apt-get install` does, which includes starting the server with its defaults."""
    assert host.path("/run/systemd/system").exists(), "only a bare host has its own /etc"
    units, prepare = _PACKAGES[name]
    for unit in units:
        host.run(f"cp /lib/systemd/system/{unit}.service /etc/systemd/system/")
        log = f"[Service]\nStandardOutput=append:{host.directory}/units.log\n"
        host.write(f"/etc/systemd/system/{unit}.service.d/bed.conf", log)
    host.run(f"{prepare}\nsystemctl daemon-reload\nsystemctl start {units[-1]}")


def add_server(site: Site, name: str) -> Host:
    """Boot a host that has both systemd and Intertie's server."""
    host = site.add_host(name, bare=True)
    host.run(f"ln -s -t /usr/local/bin {installed()}/server/bin/intertie")
    return host
