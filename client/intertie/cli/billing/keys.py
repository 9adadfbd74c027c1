"""`intertie admin rotate-keys`: replace the keys with which the federation signs."""

import asyncio
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from intertie.billing.metering.dsse import StatementKey
from intertie.cli.clients import open_admin, run
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_notice, print_result
from intertie.errors import Exit, invalid
from intertie.identity.ca_files import load_authority
from intertie.identity.sudo import call_as_owner
from intertie.model.units import parse_millis
from intertie.sdk.metering.keys import KeyRotation, RegionWithoutKeys, SigningKeyClient

_POLL_S = 0.25


def rotate_keys(
    ctx: typer.Context,
    root: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Sign the new keys with this root CA, not the old keys."),
    ] = None,
    stolen: Annotated[
        bool, typer.Option("--stolen", help="Also revoke all earlier keys. Needs --root.")
    ] = False,
    timeout: Annotated[str, typer.Option(help="How long to wait for the regions.")] = "20s",
    output: Output = Format.TABLE,
) -> None:
    """Replace the keys with which the federation signs prices, bills and metering logs.

    Tasks keep running, and earlier documents stay valid unless you pass --stolen. The new keys are
    used once every region has accepted them. Otherwise the command names the missing regions and
    exits with 5, and the rotation finishes by itself later.

    Example: intertie admin rotate-keys

    Example: intertie admin rotate-keys --stolen --root fed/root
    """
    timeout_s = parse_millis(timeout, "--timeout") / 1000
    if stolen and root is None:
        remedy = "Pass the directory of the root CA. A stolen key cannot name its own successor."
        raise invalid("--root", "is required with --stolen", remedy=remedy)

    async def call() -> KeyRotation:
        async with open_admin(ctx) as admin:
            authority = None
            if root is not None:
                spiffe_id = admin.connection.identity.current.identity.spiffe_id
                assert spiffe_id is not None, "a client has a certificate"
                authority = call_as_owner(root, load_authority, root, spiffe_id.trust_domain)
            client = SigningKeyClient(admin.connection)
            rotation = await client.rotate(authority, revoke=stolen)
            if not rotation.in_use:
                print_notice(f"waiting up to {timeout} for the regions to accept the new keys")
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    while not rotation.in_use:
                        await asyncio.sleep(_POLL_S)
                        rotation = await client.get()
            return rotation

    rotation = run(call())
    _print(rotation, output)
    print_notice("notice: back up the federation now; older backups do not contain the new keys.")
    if stolen:
        print_notice("next: see 'A signing key was stolen' in docs/operate/runbooks.md")
    if not rotation.in_use:
        raise typer.Exit(Exit.UNAVAILABLE)


def _print(rotation: KeyRotation, output: Format) -> None:
    grant, witness = rotation.keys
    lines = [
        f"grant key    SHA256:{StatementKey(grant.public).id}",
        f"witness key  {witness.fingerprint}",
    ]
    if rotation.in_use:
        lines.append("Every region has accepted the new keys, and they are in use.")
    else:
        lines.append("These regions have not accepted the new keys:")
        lines += [f"  {each.region}: {_explain(each)}" for each in rotation.waiting_regions]
        lines.append("The rotation finishes by itself when they have. See: intertie status")
    fields: dict[str, object] = {
        "grant_key": grant.public.hex(),
        "witness_key": witness.vkey,
        "in_use": rotation.in_use,
        "waiting_regions": [asdict(each) for each in rotation.waiting_regions],
    }
    print_result(fields, output, lines)


def _explain(waiting: RegionWithoutKeys) -> str:
    if not waiting.connected:
        return "it is not connected. Start it, or remove it from the federation."
    if not waiting.reported:
        return "it has not reported its keys yet. If that lasts for more than 10s, see its log."
    return "it reports other keys. If that lasts for more than 10s, its log says why."
