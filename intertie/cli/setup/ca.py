"""`intertie ca ...`: create certificate authorities and identities manually.

These commands are for the initial setup; running processes renew their own certificates. They never
print a private key.
"""

from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.formatting import format_time
from intertie.cli.printing import print_lines
from intertie.clock import SystemClock
from intertie.model.units import parse_millis
from intertie.pki.authority import (
    create_intermediate,
    create_regional,
    create_root,
    new_key,
    root_pin,
)
from intertie.pki.ca_files import load_authority, write_authority
from intertie.pki.issue import issue as issue_leaf
from intertie.pki.load import write_identity
from intertie.pki.spiffe import parse
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN

app = typer.Typer(no_args_is_help=True, help="Create certificate authorities and issue identities.")

Domain = Annotated[str, typer.Option("--trust-domain", help="The federation's trust domain.")]
Hosts = Annotated[
    list[str] | None,
    typer.Option("--host", help="Host name or address that clients connect to. Repeatable."),
]
CaDirectory = Annotated[Path, typer.Argument(metavar="CA", help="Directory of the CA.")]


@app.command()
def init(
    ca: CaDirectory,
    region: Annotated[
        str, typer.Option("--region", help="Create this region's CA, signed by --root.")
    ] = "",
    root: Annotated[
        Path | None, typer.Option("--root", metavar="DIR", help="The federation's root CA.")
    ] = None,
    intermediate: Annotated[
        bool,
        typer.Option(
            "--intermediate",
            help="Create an intermediate CA for replicas, so that --root can stay offline.",
        ),
    ] = False,
    hosts: Hosts = None,
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
) -> None:
    """Create a federation's root CA, a region's CA or an intermediate CA.

    Example: intertie ca init ./ca --trust-domain example.org
    """
    now = SystemClock().now()
    if (bool(region) != (root is not None)) != intermediate or (region and intermediate):
        raise typer.BadParameter(
            "use --root together with exactly one of --region and --intermediate"
        )
    if intermediate and root is not None:
        signer = create_intermediate(load_authority(root, trust_domain), now)
        write_authority(ca, signer)
        print_lines([f"wrote an intermediate CA of {trust_domain} to {ca}"])
        return
    if root is None:
        authority = create_root(trust_domain, now)
        write_authority(ca, authority)
        pin = root_pin(authority.cert)
        print_lines([f"wrote the root CA of {trust_domain} to {ca}; pin sha256:{pin}"])
        return
    root_ca = load_authority(root, trust_domain)
    regional = create_regional(root_ca, region, now, hosts=tuple(hosts or ()))
    write_authority(ca, regional)
    print_lines([f"wrote the CA of {regional.trust_domain} to {ca}"])


@app.command()
def issue(
    ca: CaDirectory,
    out: Annotated[Path, typer.Argument(metavar="DIR", help="Output directory for the identity.")],
    spiffe_id: Annotated[
        str,
        typer.Argument(metavar="ID", help="SPIFFE ID, such as spiffe://DOMAIN/project/vision/ann."),
    ],
    region: Annotated[
        str, typer.Option("--region", help="The CA's region. Omit for a federation CA.")
    ] = "",
    hosts: Hosts = None,
    ttl: Annotated[
        str, typer.Option("--ttl", "--life", help="A shorter certificate lifetime, such as 1h.")
    ] = "",
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
) -> None:
    """Issue an identity: key.pem, cert.pem and trust.pem in one directory."""
    authority = load_authority(ca, trust_domain, region or None)
    identity = parse(spiffe_id, trust_domain)
    key = new_key()
    issued = issue_leaf(
        authority,
        identity,
        key.public_key(),
        SystemClock().now(),
        hosts=tuple(hosts or ()),
        ttl_ms=parse_millis(ttl, "--ttl") if ttl else None,
    )
    write_identity(out, key, issued)
    print_lines([f"wrote {identity} to {out}; it expires at {format_time(issued.not_after_ms)}"])
