"""`intertie server rejoin`: replace a region's lost or expired certificates."""

from pathlib import Path
from typing import Annotated, Any

import typer
from cryptography import x509

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.cli.clients import run
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_result
from intertie.errors import Reason, error
from intertie.identity.authority import root_pin
from intertie.identity.ca_files import CA_CERT, OLD_ANCHORS, ROOT_CERT
from intertie.identity.files import file_error, read_private, read_public
from intertie.identity.issue import create_csr
from intertie.identity.public_keys import key_digest
from intertie.identity.rotation import check_retirable
from intertie.identity.sudo import call_as_owner
from intertie.sdk.membership.config_file import read_config
from intertie.sdk.membership.identity_files import load_or_create_ca_key, write_ca
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.values import LogKeyProof
from serverlib.identity.proof import prove
from serverlib.setup.region_setup import current_hosts, issue_identities


def rejoin(
    endpoint: Annotated[
        str,
        typer.Option("--endpoint", metavar="HOST:PORT", help="Address of the enrollment service."),
    ],
    directory: Annotated[
        Path, typer.Option("--dir", metavar="DIR", help="The directory used for `intertie join`.")
    ],
    hosts: Annotated[
        list[str] | None,
        typer.Option("--host", help="A host name of the region. Repeatable. Default: as before."),
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="Retire the old CA key although members may need it.")
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Replace a region's lost or expired CA certificate. This needs no join token.

    The region authenticates by signing with its metering key. If the CA key was lost too, its nodes
    must join again. This also finishes `intertie admin ca rotate`, and fetches the federation's
    roots. A running scheduler uses the result without a restart.

    Example: intertie server rejoin --endpoint fed.example.net:7444 --dir ./region
    """
    region = call_as_owner(directory, _rejoin, endpoint, directory, hosts or [], force=force)
    print_result(
        {"region": region, "directory": str(directory)},
        output,
        [
            (f"region {region} has a new CA certificate and new scheduler and operator identities"),
            (
                "unless it is running: "
                f"intertie server region serve --config {directory / 'config.toml'}"
            ),
        ],
    )


def _rejoin(endpoint: str, directory: Path, hosts: list[str], *, force: bool) -> str:
    """Replace the certificates, and return the region's ID."""
    config = _config(directory / "config.toml")
    region = str(config["region"])
    host_names = tuple(hosts or current_hosts(directory, config.get("trust_domain", "")))
    root = x509.load_pem_x509_certificate(read_public(directory / "ca" / ROOT_CERT))
    seed = _seed(Path(str(config["state_dir"])))
    if (
        not force
        and lookup.exists(anchors := directory / "ca" / OLD_ANCHORS)
        and read_public(anchors)
    ):
        rotated = x509.load_pem_x509_certificate(read_public(directory / "ca" / CA_CERT))
        check_retirable(rotated, SystemClock().now())
    key, _ = load_or_create_ca_key(directory / "ca")

    async def call() -> None:
        async with await JoinClient.open_pinned(endpoint, root_pin(root)) as joiner:
            signed_ms = SystemClock().now().utc_ms
            signature = prove(seed, region, key_digest(key.public_key()), signed_ms)
            join = await joiner.rejoin(
                create_csr(key),
                LogKeyProof(region=region, signed_ms=signed_ms, signature=signature),
                hosts=host_names,
            )
            if join.credentials is None:
                raise error(
                    Reason.INTERNAL,
                    "The federation accepted the proof but returned no certificate.",
                )
            ca = write_ca(directory / "ca", key, join.credentials, joiner, region)
            issue_identities(directory, ca, host_names)

    run(call())
    return region


def _config(path: Path) -> dict[str, Any]:
    config = read_config(path)
    for name in ("region", "state_dir"):
        if not isinstance(config.get(name), str):
            raise file_error(
                path, f"does not set {name}", "Pass the directory used for `intertie join`."
            )
    return config


def _seed(state: Path) -> bytes:
    path = state / "keys" / "log.key"
    try:
        return bytes.fromhex(call_as_owner(state, read_private, path).decode())
    except ValueError:
        raise file_error(
            path, "does not contain a 32-byte key in hex", "Restore it from a backup."
        ) from None
