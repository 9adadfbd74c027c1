"""Create CAs and issue certificates manually, for an initial setup or for tests.

    python certs/issue.py root ca/ --trust-domain intertie.example
    python certs/issue.py region ca/ eu-ca/ eu
    python certs/issue.py leaf ca/ admin-ann/ spiffe://intertie.example/admin/ann
    python certs/issue.py leaf eu-ca/ scheduler/ spiffe://eu.intertie.example/scheduler --region eu

Running services renew their certificates automatically.
"""

import argparse
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.identity.authority import create_regional, create_root, new_key, root_pin
from intertie.identity.ca_files import load_authority, write_authority
from intertie.identity.issue import issue
from intertie.identity.load import write_identity
from intertie.identity.spiffe import parse
from intertie.identity.sudo import call_as_owner
from intertie.model.units import HOUR_MS

PROFILES = Path(__file__).with_name("profiles.toml")


def parser() -> argparse.ArgumentParser:
    """Build the argument parser."""
    top = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    top.add_argument("--trust-domain", default="intertie.example")
    commands = top.add_subparsers(dest="command", required=True)
    root = commands.add_parser("root", help="create the root CA of a federation")
    root.add_argument("ca", type=Path)
    region = commands.add_parser("region", help="create a region's CA")
    region.add_argument("ca", type=Path)
    region.add_argument("out", type=Path)
    region.add_argument("region")
    region.add_argument("--host", action="append", default=[], dest="hosts")
    leaf = commands.add_parser("leaf", help="issue an identity")
    leaf.add_argument("ca", type=Path)
    leaf.add_argument("out", type=Path)
    leaf.add_argument("spiffe_id")
    leaf.add_argument("--region", help="the region that `ca` belongs to; omit for the root")
    leaf.add_argument("--host", action="append", default=[], dest="hosts")
    return top


def make_root(arguments: argparse.Namespace) -> str:
    """Create a root CA and return the message to print."""
    root = create_root(arguments.trust_domain, SystemClock().now())
    call_as_owner(arguments.ca, write_authority, arguments.ca, root)
    return f"root of {arguments.trust_domain} in {arguments.ca}; pin sha256:{root_pin(root.cert)}"


def make_region(arguments: argparse.Namespace) -> str:
    """Create a region's CA and return the message to print."""
    root = call_as_owner(arguments.ca, load_authority, arguments.ca, arguments.trust_domain)
    regional = create_regional(
        root, arguments.region, SystemClock().now(), hosts=tuple(arguments.hosts)
    )
    call_as_owner(arguments.out, write_authority, arguments.out, regional)
    return f"CA of {regional.trust_domain} in {arguments.out}"


def make_leaf(arguments: argparse.Namespace) -> str:
    """Create an identity directory and return the message to print."""
    authority = call_as_owner(
        arguments.ca, load_authority, arguments.ca, arguments.trust_domain, arguments.region
    )
    spiffe_id = parse(arguments.spiffe_id, arguments.trust_domain)
    key = new_key()
    hours: int = tomllib.loads(PROFILES.read_text(encoding="utf-8"))["leaf_hours"][spiffe_id.role]
    issued = issue(
        authority,
        spiffe_id,
        key.public_key(),
        SystemClock().now(),
        hosts=tuple(arguments.hosts),
        ttl_ms=hours * HOUR_MS,
    )
    call_as_owner(arguments.out, write_identity, arguments.out, key, issued)
    return f"{spiffe_id} in {arguments.out}; valid for {hours} h"


COMMANDS = {"root": make_root, "region": make_region, "leaf": make_leaf}


def main(argv: Sequence[str]) -> int:
    """Run one command and return the exit code."""
    arguments = parser().parse_args(argv)
    try:
        message = COMMANDS[arguments.command](arguments)
    except IntertieError as exc:
        sys.stderr.write(f"{exc}\n")
        return exc.entry.exit
    sys.stdout.write(f"{message}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
