"""`intertie admin ca ...`: create certificate authorities and identities manually.

These commands are for the initial setup; running processes renew their own certificates. They never
print a private key.
"""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.clock import SystemClock
from intertie.cli.options import Format, Output, UserLocation
from intertie.cli.printing import print_result
from intertie.errors import invalid
from intertie.formats.text import format_time
from intertie.identity.authority import (
    Authority,
    create_intermediate,
    create_regional,
    create_root,
    new_key,
    root_pin,
)
from intertie.identity.ca_files import load_authority, replace_authority, write_authority
from intertie.identity.issue import issue as issue_leaf
from intertie.identity.load import write_identity
from intertie.identity.location import check_location
from intertie.identity.rotation import check_retirable, retire_roots, rotate_region, rotate_root
from intertie.identity.spiffe import parse
from intertie.identity.sudo import call_as_owner
from intertie.model.units import parse_millis
from intertie.sdk.contexts import DEFAULT_TRUST_DOMAIN

app = typer.Typer(no_args_is_help=True, help="Create certificate authorities and issue identities.")

Domain = Annotated[str, typer.Option("--trust-domain", help="The federation's trust domain.")]
Hosts = Annotated[
    list[str] | None,
    typer.Option("--host", help="Host name or address that clients connect to. Repeatable."),
]
Region = Annotated[str, typer.Option("--region", help="The CA's region. Omit for a federation CA.")]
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
    output: Output = Format.TABLE,
) -> None:
    """Create a federation's root CA, a region's CA or an intermediate CA.

    Example: intertie admin ca init ./ca --trust-domain example.org
    """
    now = SystemClock().now()
    if (bool(region) != (root is not None)) != intermediate or (region and intermediate):
        raise typer.BadParameter(
            "use --root together with exactly one of --region and --intermediate"
        )
    if intermediate and root is not None:
        signer = create_intermediate(_load(root, trust_domain), now)
        call_as_owner(ca, write_authority, ca, signer)
        print_result(
            _fields(ca, signer), output, [f"wrote an intermediate CA of {trust_domain} to {ca}"]
        )
        return
    if root is None:
        authority = create_root(trust_domain, now)
        call_as_owner(ca, write_authority, ca, authority)
        fields = _fields(ca, authority)
        lines = [f"wrote the root CA of {trust_domain} to {ca}", f"pin {fields['pin']}"]
        print_result(fields, output, lines)
        return
    root_ca = _load(root, trust_domain)
    regional = create_regional(root_ca, region, now, hosts=tuple(hosts or ()))
    call_as_owner(ca, write_authority, ca, regional)
    print_result(
        _fields(ca, regional), output, [f"wrote the CA of {regional.trust_domain} to {ca}"]
    )


@app.command()
def issue(
    ca: CaDirectory,
    out: Annotated[Path, typer.Argument(metavar="DIR", help="Output directory for the identity.")],
    spiffe_id: Annotated[
        str,
        typer.Argument(metavar="ID", help="SPIFFE ID, such as spiffe://DOMAIN/project/vision/ann."),
    ],
    region: Region = "",
    hosts: Hosts = None,
    ttl: Annotated[
        str, typer.Option("--ttl", help="A shorter certificate lifetime, such as 1h.")
    ] = "",
    join_endpoints: Annotated[
        list[str] | None,
        typer.Option("--join-endpoint", help="Join port that renews it after it has expired."),
    ] = None,
    location: UserLocation = "",
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
    output: Output = Format.TABLE,
) -> None:
    """Issue an identity: key.pem, cert.pem and trust.pem in one directory.

    Example: intertie admin ca issue ./ca ./ann spiffe://intertie.example/project/vision/ann
    """
    authority = _load(ca, trust_domain, region or None)
    identity = parse(spiffe_id, trust_domain)
    check_location(location, identity.role, "--location")
    key = new_key()
    issued = issue_leaf(
        authority,
        identity,
        key.public_key(),
        SystemClock().now(),
        hosts=tuple(hosts or ()),
        ttl_ms=parse_millis(ttl, "--ttl") if ttl else None,
        location=location,
    )
    call_as_owner(
        out, write_identity, out, key, replace(issued, join_endpoints=tuple(join_endpoints or ()))
    )
    expiry = format_time(issued.not_after_ms)
    fields = {"directory": str(out), "subject": str(identity), "expire_time": expiry}
    print_result(fields, output, [f"wrote {identity} to {out}; it expires at {expiry}"])


@app.command()
def show(
    ca: CaDirectory,
    region: Region = "",
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
    output: Output = Format.TABLE,
) -> None:
    """Show when a CA expires, and the fingerprints (pins) of the keys that it trusts.

    Example: intertie admin ca show ./ca
    """
    authority = _load(ca, trust_domain, region or None)
    print_result(
        _fields(ca, authority),
        output,
        [
            f"expires: {authority.cert.not_valid_after_utc:%Y-%m-%d}",
            f"pin of the root: sha256:{root_pin(authority.root)}",
            *(f"not yet retired: sha256:{pin}" for pin in _old_pins(authority)),
        ],
    )


@app.command()
def rotate(
    ca: CaDirectory,
    region: Region = "",
    root: Annotated[
        Path | None, typer.Option("--root", metavar="DIR", help="The root, for an intermediate CA.")
    ] = None,
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
    output: Output = Format.TABLE,
) -> None:
    """Give a CA a new key. Running servers load it, and old certificates stay valid.

    Example: intertie admin ca rotate signer --root root
    """
    old = _load(ca, trust_domain, region or None)
    now = SystemClock().now()
    if (root is not None) != (not region and old.cert != old.root):
        raise invalid("--root", "must be given for an intermediate CA, and only then.")
    if root is not None:
        new = create_intermediate(_load_root(root, trust_domain), now)
        if old.root not in (new.root, *new.old_roots):
            raise invalid("--root", f"is neither the root of {ca} nor its successor.")
        _replace(ca, new, "copy it to every replica", output)
    elif region:
        _replace(
            ca,
            rotate_region(old, now),
            "after all nodes have renewed: intertie server rejoin",
            output,
        )
    else:
        _replace(
            ca, rotate_root(old, now), f"intertie admin ca rotate INTERMEDIATE --root {ca}", output
        )


@app.command()
def retire(
    ca: CaDirectory,
    force: Annotated[bool, typer.Option("--force", help="Do not wait for 24 hours.")] = False,
    trust_domain: Domain = DEFAULT_TRUST_DOMAIN,
    output: Output = Format.TABLE,
) -> None:
    """After a rotation of the root CA, stop trusting its old keys.

    Members that do not have the new key yet can then no longer connect.

    Example: intertie admin ca retire root
    """
    root = _load_root(ca, trust_domain)
    if not root.old_roots:
        raise invalid("CA", "has no earlier key.", remedy="Run intertie admin ca rotate first.")
    if not force:
        check_retirable(root.cert, SystemClock().now())
    _replace(ca, retire_roots(root), f"intertie admin ca rotate INTERMEDIATE --root {ca}", output)


def _old_pins(authority: Authority) -> list[str]:
    """A region has two anchors for each key."""
    return list(dict.fromkeys(map(root_pin, (*authority.old_roots, *authority.old_anchors))))


def _fields(path: Path, authority: Authority) -> dict[str, object]:
    return {
        "directory": str(path),
        "pin": f"sha256:{root_pin(authority.root)}",
        "old_pins": [f"sha256:{pin}" for pin in _old_pins(authority)],
        "expire_time": f"{authority.cert.not_valid_after_utc:%Y-%m-%dT%H:%M:%SZ}",
    }


def _load(path: Path, trust_domain: str, region: str | None = None) -> Authority:
    return call_as_owner(path, load_authority, path, trust_domain, region)


def _load_root(path: Path, trust_domain: str) -> Authority:
    root = _load(path, trust_domain)
    if root.cert != root.root:
        raise invalid("CA", f"{path} is an intermediate CA, not the root.")
    return root


def _replace(path: Path, authority: Authority, next_step: str, output: Format) -> None:
    backup = call_as_owner(
        path, replace_authority, path, authority, str(SystemClock().now().utc_ms)
    )
    print_result(
        _fields(path, authority) | {"backup": backup},
        output,
        [f"wrote {path}; delete its old files in {backup}", f"next: {next_step}"],
    )
