"""Join a federation as a region, and write the region's files.

    DIR/ca/           the region's CA; its key is generated here and never sent
    DIR/identity/     the scheduler's identity
    DIR/operator/     the first operator's identity
    DIR/config.toml   for `intertie server region serve --config`
    DIR/state/        the scheduler's state

Every step can be repeated with the same token, because the key is reused and the federation's
response is idempotent.
"""

import asyncio
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from intertie.base import lookup
from intertie.base.text_input import read_text
from intertie.errors import IntertieError, Reason, error
from intertie.formats.toml_edit import nest_settings
from intertie.identity.authority import Authority
from intertie.identity.files import read_public, write_private
from intertie.identity.issue import create_csr
from intertie.identity.load import CERT, JOIN_ENDPOINTS
from intertie.identity.requests import JoinState
from intertie.identity.sudo import call_as_owner
from intertie.sdk.contexts import RegionAccess
from intertie.sdk.membership.config_file import flatten_settings, write_config
from intertie.sdk.membership.identity_files import load_or_create_ca_key, write_ca, write_context
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.values import FederationAccess, Join
from intertie.transport.renewal import hosts_of
from serverlib.setup.certificates import issue_identity
from serverlib.setup.features import MemberFeatures
from serverlib.setup.site_network import network_settings

POLL_INTERVAL_S = 2.0
OPERATOR = "owner"
LENDING_FILE = "lending.yaml"


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionSettings:
    """Settings for a new region.

    `wait` blocks until an administrator decides. `contexts` is the client configuration file that
    receives the operator's context; None selects the default file. With
    `has_lending_file`, the caller writes `LENDING_FILE`, and the region does not start without it.
    `features` apply only if the directory has no configuration yet.
    """

    directory: Path
    jurisdiction: str
    hosts: Sequence[str]
    listen: str
    join_listen: str
    wait: bool
    contexts: Path | None = None
    has_lending_file: bool = False
    features: MemberFeatures = field(default_factory=MemberFeatures)

    def advertised(self, listen: str) -> str:
        """Return the address at which other hosts reach the given listen address."""
        return f"{self.hosts[0]}:{listen.rpartition(':')[2]}"


async def join_region(
    joiner: JoinClient,
    plan: RegionSettings,
    report: Callable[[Sequence[str]], None],
    notice: Callable[[str], None],
) -> Join | None:
    """Redeem a region token, wait for approval and write the region's files.

    Args:
        joiner: Client connected to the federation.
        plan: Settings for the region.
        report: Called with lines of output for the user.
        notice: Called with warnings, and with a status message before waiting for approval.

    Returns:
        The approved request, or None if it is pending and `plan.wait` is false.

    Raises:
        IntertieError: JOIN_TOKEN_INVALID; JOIN_REJECTED; CONFIG_INVALID if the directory belongs to
            another region.
    """
    network, notes = network_settings(plan.hosts, with_mirrors=True)
    key, key_existed = load_or_create_ca_key(plan.directory / "ca")
    csr_pem = create_csr(key)
    await _check_directory(joiner, plan, csr_pem)
    request = await _get_or_create_request(joiner, plan, csr_pem, key_existed=key_existed)
    join = await _await_decision(joiner, plan, request, report, notice)
    if join is None:
        return None
    if join.credentials is None or join.federation is None:
        raise error(
            Reason.INTERNAL, "The federation approved the join but returned no certificate."
        )
    region = join.region
    ca = write_ca(plan.directory / "ca", key, join.credentials, joiner, region)
    issue_identities(plan.directory, ca, plan.hosts)
    join_endpoint = plan.advertised(plan.join_listen)
    write_private(plan.directory / "operator" / JOIN_ENDPOINTS, join_endpoint.encode())
    config = plan.directory / "config.toml"
    messages = []
    # Joining again must not open ports that the operator has not chosen.
    if not lookup.exists(config):
        messages = notes
        settings = flatten_settings(_config(plan, region, join.federation))
        settings |= plan.features.for_new_region(settings, notice).region_settings(settings)
        tables = {"network": network} if network else {}
        write_config(config, nest_settings(settings) | tables)
    messages += _write_context(plan, region, join.federation)
    report(
        [
            f"region {region} joined {join.federation.trust_domain}",
            f"wrote its CA, identities and configuration to {plan.directory}",
            *messages,
        ]
    )
    return join


async def _check_directory(joiner: JoinClient, plan: RegionSettings, csr_pem: bytes) -> None:
    """Reject a directory that belongs to another region, whose CA key must not be reused."""
    config = plan.directory / "config.toml"
    if not lookup.exists(config):
        return
    existing_region = tomllib.loads(read_text(config)).get("region", "")
    try:
        token_join = await joiner.get_join()
    except IntertieError as exc:
        if exc.reason is not Reason.JOIN_TOKEN_INVALID:
            raise
        token_join = await joiner.request_join(
            csr_pem, jurisdiction=plan.jurisdiction, hosts=plan.hosts, check=True
        )
    if token_join.region != existing_region:
        raise error(
            Reason.CONFIG_INVALID,
            (
                f"{plan.directory} belongs to region {existing_region or 'unknown'}, "
                f"but the token is for {token_join.region}."
            ),
            remedy="Use a different --dir. Each region needs its own CA.",
        )


async def _get_or_create_request(
    joiner: JoinClient, plan: RegionSettings, csr_pem: bytes, *, key_existed: bool
) -> Join:
    """Return the existing join request for this key, or create one."""
    if key_existed:
        try:
            join = await joiner.get_join()
        except IntertieError as exc:
            if exc.reason is not Reason.JOIN_TOKEN_INVALID:
                raise
        else:
            _check_jurisdiction(join, plan)
            return join
    return await joiner.request_join(csr_pem, jurisdiction=plan.jurisdiction, hosts=plan.hosts)


def _check_jurisdiction(join: Join, plan: RegionSettings) -> None:
    """Reject a jurisdiction that differs from the request. The federation would refuse sessions."""
    if join.jurisdiction == plan.jurisdiction:
        return
    raise error(
        Reason.INVALID_FIELD,
        (
            f"--jurisdiction: {plan.jurisdiction} differs from {join.jurisdiction}, which "
            f"{join.region} already requested with this token."
        ),
        remedy=(
            f"Pass --jurisdiction {join.jurisdiction}. If that is wrong, ask an administrator to "
            f"reject the request (intertie region reject {join.region}) and join with a new token."
        ),
    )


async def _await_decision(
    joiner: JoinClient,
    plan: RegionSettings,
    join: Join,
    report: Callable[[Sequence[str]], None],
    notice: Callable[[str], None],
) -> Join | None:
    """Return the approved join request, or None if it is pending and `plan.wait` is false."""
    approve = f"intertie region approve {join.region}"
    if join.state is JoinState.REQUESTED:
        notice(f"Send this key fingerprint to the administrator: {join.key_sha256}")
    if join.state is JoinState.REQUESTED and not plan.wait:
        report(
            [
                f"requested to join as {join.subject}; an administrator must run: {approve}",
                "then run the same command again",
            ]
        )
        return None
    if join.state is JoinState.REQUESTED:
        notice(f"Waiting for an administrator to run: {approve}")
    while join.state is JoinState.REQUESTED:
        await asyncio.sleep(POLL_INTERVAL_S)
        join = await joiner.get_join()
    if join.state is JoinState.REJECTED:
        raise error(
            Reason.JOIN_REJECTED,
            f"{join.decider} rejected {join.region}: {join.reason}.",
            remedy="Contact the person who gave you the token.",
        )
    return join


def issue_identities(directory: Path, ca: Authority, hosts: Sequence[str], only: str = "") -> None:
    """Issue the identities of the scheduler and the first operator from the region's CA.

    `only` selects one of them by its subdirectory, `identity` or `operator`.
    """
    paths = {"identity": "scheduler", "operator": f"operator/{OPERATOR}"}
    for subdirectory in [only] if only else paths:
        issue_identity(directory / subdirectory, ca, paths[subdirectory], hosts)


def current_hosts(directory: Path, trust_domain: str) -> list[str]:
    """Return the hosts in the scheduler's certificate, or none if it is lost."""
    cert = directory / "identity" / CERT
    if not lookup.exists(cert):
        return []
    try:
        hosts = hosts_of(call_as_owner(cert.parent, read_public, cert))
    except ValueError:
        return []
    return [host for host in hosts if not host.endswith(f".{trust_domain}")]


def operator_context(region: str) -> str:
    """Return the name of the context that `join_region` adds."""
    return f"{region}-operator"


def trust_hint(region: str) -> str:
    """Return the line that tells a new region how it gets the tasks of a lab."""
    return (
        "another lab's project sends no tasks or data here until its manager runs: "
        f"intertie project trust --add {region}"
    )


def _write_context(plan: RegionSettings, region: str, access: FederationAccess) -> list[str]:
    operator = plan.directory / "operator"
    region_access = RegionAccess(
        id=region, endpoint=plan.advertised(plan.listen), identity=str(operator.absolute())
    )
    return write_context(
        operator_context(region), operator, access, region=region_access, file=plan.contexts
    )


def _config(plan: RegionSettings, region: str, access: FederationAccess) -> dict[str, object]:
    base = plan.directory.absolute()
    lending = {"initial_lending": str(base / LENDING_FILE)} if plan.has_lending_file else {}
    return {
        "region": region,
        "jurisdiction": plan.jurisdiction,
        "trust_domain": access.trust_domain,
        "state_dir": str(base / "state"),
        "identity_dir": str(base / "identity"),
        "listen": plan.listen,
        **lending,
        # Any free port, because `intertie ui --pool` asks the region for the address.
        "console": {"listen": "127.0.0.1:0"},
        "federation": {
            "endpoints": list(access.endpoints),
            "grant_keys": list(access.grant_keys),
            "witnesses": list(access.witnesses),
        },
        "enrollment": {
            "ca_dir": str(base / "ca"),
            "listen": plan.join_listen,
            "join_endpoints": [plan.advertised(plan.join_listen)],
            "endpoints": [plan.advertised(plan.listen)],
        },
    }
