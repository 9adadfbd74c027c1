"""`intertie server federation init`: create a federation with one command."""

import re
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.cli.options import Format, Output, Systemd
from intertie.cli.printing import print_result, print_text, progress_to_stderr
from intertie.errors import invalid
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN

_Directory = Annotated[
    Path, typer.Option("--dir", metavar="DIR", help="New directory for keys and configuration.")
]
_Hosts = Annotated[
    list[str], typer.Option("--host", help="Host name at which members reach it. Repeatable.")
]
_JoinHost = Annotated[
    str, typer.Option(help="Host name of --join-listen, so that both listeners can use port 443.")
]
_ConsoleUrl = Annotated[
    str,
    typer.Option(
        "--console",
        metavar="URL",
        help="Serve the web console at https://HOST:PORT, or at http://localhost:PORT.",
    ),
]
_ConsoleCert = Annotated[
    Path | None, typer.Option(metavar="FILE", help="PEM certificate chain of an https console.")
]
_ConsoleKey = Annotated[
    Path | None, typer.Option(metavar="FILE", help="PEM private key of that certificate.")
]
_BACKUP_ADVICE = (
    "for a restore, set backup.url and backup.recipients in {config}, and keep the key of "
    "`intertie server backup keygen` on another machine"
)


def init(
    directory: _Directory,
    hosts: _Hosts,
    jurisdiction: Annotated[str, typer.Option(help="Where it runs, such as DE/DE-HE.")],
    currency: Annotated[str, typer.Option(help="The currency of all prices, such as EUR.")],
    trust_domain: Annotated[
        str, typer.Option(help="The domain in all identities. It needs no DNS entry.")
    ] = DEFAULT_TRUST_DOMAIN,
    listen: Annotated[
        str, typer.Option("--listen", metavar="HOST:PORT", help="Listen address for members.")
    ] = "0.0.0.0:7443",
    join_listen: Annotated[
        str, typer.Option("--join-listen", metavar="HOST:PORT", help="Listen address for joining.")
    ] = "0.0.0.0:7444",
    join_host: _JoinHost = "",
    console: _ConsoleUrl = "",
    console_cert: _ConsoleCert = None,
    console_key: _ConsoleKey = None,
    context: Annotated[str, typer.Option(help="Name of the administrator's context.")] = "root",
    systemd: Systemd = False,
    output: Output = Format.TABLE,
) -> None:
    """Create a federation: its CAs, keys, configuration and first administrator.

    Example: intertie server federation init --dir f --host a.org --jurisdiction DE --currency EUR
    """
    # The other commands of this group exec a service, and must not wait for these imports.
    from intertie.sdk.membership.config_file import read_config
    from intertie.sdk.membership.identity_files import write_context
    from intertie.sdk.membership.values import FederationAccess
    from servercli import systemd as units
    from servercli.ports import describe_ports, federation_ports
    from serverlib.setup import federation_setup
    from serverlib.setup.site_network import network_settings

    listeners = {"--listen": listen, "--join-listen": join_listen}
    _check(hosts, join_host, jurisdiction, currency, listeners)
    network, notes = network_settings(hosts, with_mirrors=False)
    if systemd:
        units.require_systemd()
    settings = federation_setup.FederationSettings(
        directory=directory,
        trust_domain=trust_domain,
        hosts=hosts,
        jurisdiction=jurisdiction,
        currency=currency,
        listen=listen,
        join_listen=join_listen,
        join_host=join_host,
        network=network,
        console=_console_settings(console, console_cert, console_key),
    )
    config = federation_setup.create_federation(settings)
    access = FederationAccess(trust_domain=trust_domain, endpoints=(settings.advertised(listen),))
    lines = [
        f"created the federation {trust_domain} in {directory}",
        f"move {directory / 'root'} off this machine",
        _BACKUP_ADVICE.format(config=config),
        *write_context(context, directory / "admin", access),
        *notes,
        *describe_ports(federation_ports(read_config(config))),
    ]
    if systemd:
        with progress_to_stderr(output):
            print_text(lines)  # before the installation, which can fail
        lines = list(units.install_unit("federation", federation_setup.REPLICA, config))
    else:
        lines += units.start_hint("federation", config)
    print_result({"config": str(config), "context": context}, output, lines)


def _console_settings(url: str, cert: Path | None, key: Path | None) -> dict[str, str]:
    """Return the `[console]` table of the configuration, which is empty without a URL."""
    files = {"--console-cert": cert, "--console-key": key}
    is_https = url.startswith("https:")
    match = re.fullmatch(r"(https://[a-z0-9.-]+|http://localhost)(?::(\d{1,5}))?", url)
    port = int(match[2] or (443 if is_https else 80)) if match else 0
    if url and not 0 < port < 1 << 16:
        raise invalid(
            "--console", f"{url[:80]!r} is not https://HOST:PORT or http://localhost:PORT."
        )
    for option, path in files.items():
        if is_https != (path is not None):
            raise invalid(option, "is needed if, and only if, --console is an https URL.")
        if path is not None and not lookup.is_file(path):
            raise invalid(option, f"{path} is not a file.")
    if cert and key:
        tls = {"cert_file": str(cert.absolute()), "key_file": str(key.absolute())}
        return {"listen": f"0.0.0.0:{port}", "url": url, **tls}
    return {"listen": f"127.0.0.1:{port}", "url": url} if url else {}


def _check(
    hosts: list[str], join_host: str, jurisdiction: str, currency: str, listeners: dict[str, str]
) -> None:
    import pycountry

    from intertie.identity.hosts import check_host_syntax
    from intertie.model.jurisdiction import Jurisdiction

    Jurisdiction.parse(jurisdiction, "--jurisdiction")
    for host in hosts:
        check_host_syntax(host, "--host")
    if join_host:
        check_host_syntax(join_host, "--join-host")
    if currency != currency.upper() or pycountry.currencies.get(alpha_3=currency) is None:
        raise invalid("--currency", f"{currency[:20]!r} is not an ISO 4217 code, such as EUR.")
    for option, address in listeners.items():
        host, _, port = address.rpartition(":")
        if not (host and port.isdecimal() and 0 < int(port) < 1 << 16):
            raise invalid(option, f"{address[:80]!r} is not HOST:PORT, such as 0.0.0.0:7443.")
