"""Servers on the internet of the test bed, under a private CA, and a site that needs Squid.

As a program, this module serves on port 443 of its host: an image registry, a package index, a
model hub, plain files, and a bucket that refuses path style.
"""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.support import registry, s3_server
from tests.support.hubs import hub_pages
from tests.support.sites.host import Host
from tests.support.sites.network import Bed, Site
from tests.support.squid import squid_config
from tools.environment import ROOT

NAMES = (
    *(f"{name}.example.net" for name in ("registry", "index", "hub", "files")),
    f"{s3_server.BUCKET}.{s3_server.DOMAIN}",
)
_NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def start_internet(bed: Bed) -> Host:
    """Start the servers. The host has their CA in `ca.pem`."""
    host = bed.add_site("cloud").add_host("www")
    names = ",".join(f"DNS:{name}" for name in NAMES)
    host.run(f"""
        {_NEW_KEY} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem
        {_NEW_KEY} -subj /CN=www -CA ca.pem -CAkey ca.key -keyout www.pem.key -out www.pem \
            -addext basicConstraints=CA:FALSE -addext subjectAltName={names}""")
    for name in NAMES:
        bed.set_name(name, host.address)
    host.service = host.start(f"env PYTHONPATH={ROOT} {sys.executable} -m {__name__}")
    return host


def close_site(site: Site) -> Host:
    """Start Squid on `proxy.example.net:3128`, and let no other host of the site out."""
    host = site.add_host("proxy")
    host.write("squid.conf", squid_config("3128"))
    host.service = host.start("squid -N -f squid.conf")
    host.service.wait_for_ports(3128)
    rule = f'oifname "wan" ip saddr != {host.address} reject'
    chain = f"chain out {{ type filter hook forward priority 0; {rule}; }}"
    site.router.shell(f"nft 'table ip closed {{ {chain}; }}'")
    return host


def _publish(root: Path) -> None:
    files = hub_pages("models/team/model", {"weights": b"a model\n"})
    files["/notes.txt"] = b"a web page\n"
    for path, data in files.items():
        file = root / path.removeprefix("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
    for name in ("alpha", "beta", "gamma"):
        (root / "simple" / name).mkdir(parents=True)
        registry.write_wheel(root / "simple" / name, name)


def _serve(home: Path) -> None:
    _publish(home / "www")
    with ExitStack() as stack:
        files = stack.enter_context(registry.package_index(home / "www"))
        images = stack.enter_context(registry.running_registry(home / "images"))
        images.push("library/python:3", registry.busybox_layer(), registry.python_layer())
        s3 = stack.enter_context(s3_server.S3Server(home / "s3"))
        s3.put("corpus/a.txt", b"an object\n")
        stack.enter_context(s3.virtual_hosted(9000))
        Path("front.cfg").write_text(f"""
            global
                maxconn 256
            listen front
                mode http
                bind :443 ssl crt www.pem
                bind :80
                use-server images if {{ hdr_beg(host) registry. }}
                use-server s3 if {{ hdr_sub(host) {s3_server.DOMAIN} }}
                server images {images.address} weight 0
                server s3 127.0.0.1:9000 weight 0
                server files {files.removeprefix("http://")}\n""")
        subprocess.run(["haproxy", "-db", "-f", "front.cfg"], check=True)


if __name__ == "__main__":
    _serve(Path.cwd())
