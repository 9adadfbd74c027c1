"""Joining as a region: its own CA, the identities that it issues, its configuration, a context.

    DIR/ca/           the region's CA; its key was made here and never leaves
    DIR/identity/     of the scheduler
    DIR/operator/     of whoever joined
    DIR/config.toml   for `intertie regional serve --config`
    DIR/state/        what the scheduler owns

Every step may be repeated with the same token: the key stays, the federation answers the same.
"""

import asyncio
import tomllib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.clock import SystemClock
from intertie.enrollment.requests import JoinState
from intertie.errors import IntertieError, Reason, error
from intertie.pki.authority import Authority, new_key
from intertie.pki.issue import create_csr, issue
from intertie.pki.load import write_identity
from intertie.pki.spiffe import SERVING_ROLES, parse
from intertie.sdk.contexts import RegionAccess
from intertie.sdk.membership.config_file import write_config
from intertie.sdk.membership.identity_files import ca_key, write_ca, write_context
from intertie.sdk.membership.joiner import Joiner
from intertie.sdk.membership.values import FederationAccess, Join

ASK_EVERY_S = 2.0
OPERATOR = "owner"


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionPlan:
    """Where and how the region is set up here; `contexts` is the file of the operator's context,
    None for whoever runs the command.
    """

    directory: Path
    jurisdiction: str
    hosts: Sequence[str]
    listen: str
    join_listen: str
    wait: bool
    contexts: Path | None = None

    def dialled(self, listen: str) -> str:
        """Where others find what listens there."""
        return f"{self.hosts[0]}:{listen.rpartition(':')[2]}"


async def join_region(
    joiner: Joiner,
    plan: RegionPlan,
    tell: Callable[[Sequence[str]], None],
    notice: Callable[[str], None],
) -> None:
    """Redeem the token, wait for approval, write everything; `tell` hears what was done."""
    key, resumes = ca_key(plan.directory / "ca")
    csr_pem = create_csr(key)
    await _check_directory(joiner, plan, csr_pem)
    asked = await _asked(joiner, plan, csr_pem, resumes=resumes)
    join = await _decided(joiner, plan, asked, tell, notice)
    if join is None:
        return
    if join.credentials is None or join.federation is None:
        raise error(Reason.INTERNAL, "The federation approved the join and gave no certificate.")
    region = join.region
    ca = write_ca(plan.directory / "ca", key, join.credentials, joiner, region)
    issue_identities(plan.directory, ca, plan.hosts)
    config = plan.directory / "config.toml"
    cites = join.federation.price_version or "none"
    write_config(
        config,
        _config(plan, region, join.federation),
        f"Grants cite price list {cites} of the federation.",
        "Tasks that are bound to a round trip come once others can measure it: docs/latency.md,",
        'Beacons: [beacon] listen = "0.0.0.0:7173", advertise = "HOST:7173", over UDP.',
    )
    told = _write_context(plan, region, join.federation)
    tell(
        [
            f"region {region} joined {join.federation.trust_domain}",
            f"wrote its CA, identities and configuration to {plan.directory}",
            *told,
            f"next: intertie regional serve --config {config}",
        ]
    )


async def _check_directory(joiner: Joiner, plan: RegionPlan, csr_pem: bytes) -> None:
    """Refuse a directory that holds another region: its CA's key is that region's."""
    config = plan.directory / "config.toml"
    if not config.exists():
        return
    here = tomllib.loads(config.read_text(encoding="utf-8")).get("region", "")
    try:
        offered = await joiner.get_join()
    except IntertieError as problem:
        if problem.reason is not Reason.JOIN_TOKEN_INVALID:
            raise
        offered = await joiner.request_join(
            csr_pem, jurisdiction=plan.jurisdiction, hosts=plan.hosts, check=True
        )
    if offered.region != here:
        raise error(
            Reason.CONFIG_INVALID,
            f"{plan.directory} holds region {here or 'unknown'}, and the token is for "
            f"{offered.region}.",
            remedy="Give another --dir: each region has a CA of its own.",
        )


async def _asked(joiner: Joiner, plan: RegionPlan, csr_pem: bytes, *, resumes: bool) -> Join:
    """The join: the one that was asked before with this key, or a new one."""
    if resumes:
        try:
            join = await joiner.get_join()
        except IntertieError as problem:
            if problem.reason is not Reason.JOIN_TOKEN_INVALID:
                raise
        else:
            _check_place(join, plan)
            return join
    return await joiner.request_join(csr_pem, jurisdiction=plan.jurisdiction, hosts=plan.hosts)


def _check_place(join: Join, plan: RegionPlan) -> None:
    """Refuse another place than the one that was asked for: the federation would, at each link."""
    if join.jurisdiction == plan.jurisdiction:
        return
    raise error(
        Reason.INVALID_FIELD,
        f"--jurisdiction: {plan.jurisdiction} is not {join.jurisdiction}, for which {join.region} "
        "asked with this token.",
        remedy=f"Give --jurisdiction {join.jurisdiction}; if that is wrong, have the request "
        f"rejected (intertie region reject {join.region}) and join with another token.",
    )


async def _decided(
    joiner: Joiner,
    plan: RegionPlan,
    join: Join,
    tell: Callable[[Sequence[str]], None],
    notice: Callable[[str], None],
) -> Join | None:
    """The approved join; None if it waits and we do not."""
    approve = f"intertie region approve {join.region}"
    if join.state is JoinState.REQUESTED and not plan.wait:
        tell(
            [
                f"asked to join as {join.subject}; an administrator lets it in: {approve}",
                "then run the same command again",
            ]
        )
        return None
    if join.state is JoinState.REQUESTED:
        notice(f"Waiting for an administrator: {approve}")
    while join.state is JoinState.REQUESTED:
        await asyncio.sleep(ASK_EVERY_S)
        join = await joiner.get_join()
    if join.state is JoinState.REJECTED:
        raise error(
            Reason.JOIN_REJECTED,
            f"{join.decider} refused {join.region}: {join.reason}.",
            remedy="Ask whoever gave you the token.",
        )
    return join


def issue_identities(directory: Path, ca: Authority, hosts: Sequence[str]) -> None:
    """Issue the scheduler's identity and the first operator's, by the region's own CA."""
    subjects = {
        "identity": f"spiffe://{ca.trust_domain}/scheduler",
        "operator": f"spiffe://{ca.trust_domain}/operator/{OPERATOR}",
    }
    for subdirectory, subject in subjects.items():
        spiffe_id = parse(subject, ca.federation)
        key = new_key()
        dialled = tuple(hosts) if spiffe_id.role in SERVING_ROLES else ()
        now = SystemClock().now()
        issued = issue(ca, spiffe_id, key.public_key(), now, hosts=dialled)
        write_identity(directory / subdirectory, key, issued)


def _write_context(plan: RegionPlan, region: str, access: FederationAccess) -> list[str]:
    operator = plan.directory / "operator"
    own = RegionAccess(
        id=region, endpoint=plan.dialled(plan.listen), identity=str(operator.absolute())
    )
    return write_context(f"{region}-operator", operator, access, region=own, file=plan.contexts)


def _config(plan: RegionPlan, region: str, access: FederationAccess) -> dict[str, object]:
    base = plan.directory.absolute()
    return {
        "region": region,
        "jurisdiction": plan.jurisdiction,
        "trust_domain": access.trust_domain,
        "state_dir": str(base / "state"),
        "identity_dir": str(base / "identity"),
        "listen": plan.listen,
        "federation": {
            "endpoints": list(access.endpoints),
            "grant_keys": list(access.grant_keys),
            "witnesses": list(access.witnesses),
        },
        "enrollment": {
            "ca_dir": str(base / "ca"),
            "listen": plan.join_listen,
            "join_endpoints": [plan.dialled(plan.join_listen)],
            "endpoints": [plan.dialled(plan.listen)],
        },
    }
