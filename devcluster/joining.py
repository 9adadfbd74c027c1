"""Join the regions and nodes of a development cluster with tokens.

These are the steps that `intertie admin token create`, `intertie join` and
`intertie region approve` perform on real hosts. All files go into one directory per region.
"""

import asyncio
from collections.abc import Iterable
from pathlib import Path

from devcluster.admin import ADMIN
from devcluster.layout import HOSTS, Description, DevRegion, Layout
from intertie.errors import IntertieError, Reason, error
from intertie.identity.files import make_private_directory, read_private, write_private
from intertie.identity.join_string import Purpose
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.operator import OperatorClient
from intertie.sdk.membership.values import Join
from serverlib.setup.features import MemberFeatures
from serverlib.setup.node_setup import join_node
from serverlib.setup.region_setup import RegionSettings, join_region, operator_context

TOKEN = "token"  # noqa: S105 - the name of a file


def is_certified(layout: Layout, region: DevRegion) -> bool:
    """Return whether the region has completed its join."""
    return (layout.joined(region.id) / "config.toml").exists()


async def request_join(layout: Layout, description: Description, region: DevRegion) -> None:
    """Request to join, and write the region's files if it is approved.

    Only a region that the plan defers has to wait for approval.

    Raises:
        IntertieError: JOIN_REJECTED; JOIN_TOKEN_INVALID if the token has expired, in which case the
            next call creates a new one.
    """
    directory = layout.joined(region.id)
    make_private_directory(directory.parent)
    make_private_directory(directory)
    token = await _region_token(layout, region)
    try:
        async with await _connect_to_leader(description, token) as joiner:
            await join_region(joiner, _plan(directory, region), _discard, _discard)
    except IntertieError as exc:
        if exc.reason is Reason.JOIN_TOKEN_INVALID:
            (directory / TOKEN).unlink()
        raise


async def approve(layout: Layout, region: DevRegion, reason: str) -> Join:
    """Approve a region's join request as the administrator.

    Raises:
        IntertieError: NOT_FOUND if there is no pending request.
    """
    async with _admin(layout) as admin:
        pending = [join async for join in admin.list_joins() if join.region == region.id]
        if not pending:
            raise error(Reason.NOT_FOUND, f"There is no pending join request for {region.id}.")
        return await admin.approve(pending[0].id, reason)


async def enroll(layout: Layout, region: DevRegion, agent: str) -> None:
    """Obtain an agent's identity from its region, which must be running."""
    access = load_contexts(layout.context_file).get(operator_context(region.id)).pool()
    async with OperatorClient(access) as operator:
        created = await operator.create_node_token(node=agent)
    async with await JoinClient.open(f"127.0.0.1:{region.join}", created.token) as joiner:
        await join_node(joiner, layout.joined(region.id) / agent, agent, _discard)


async def _connect_to_leader(description: Description, token: str) -> JoinClient:
    """Connect to the leader, the only replica that serves enrollment."""
    *others, last = description.joins.values()
    for port in others:
        try:
            return await JoinClient.open(f"127.0.0.1:{port}", token)
        except IntertieError as exc:
            if exc.reason is not Reason.UNREACHABLE:
                raise
    return await JoinClient.open(f"127.0.0.1:{last}", token)


def _discard(what: Iterable[str]) -> None:
    """Discard output. `intertie dev` performs or prints the next steps itself."""
    del what


async def _region_token(layout: Layout, region: DevRegion) -> str:
    path = layout.joined(region.id) / TOKEN
    if not path.exists():
        async with _admin(layout) as admin:
            created = await admin.create_token(
                Purpose.REGION, region=region.id, pre_approved=not region.joins
            )
        await asyncio.to_thread(write_private, path, created.token.encode())
    return (await asyncio.to_thread(read_private, path)).decode()


def _admin(layout: Layout) -> AdminClient:
    return AdminClient(load_contexts(layout.context_file).get(ADMIN).federation())


def _plan(directory: Path, region: DevRegion) -> RegionSettings:
    return RegionSettings(
        directory=directory,
        jurisdiction=region.jurisdiction,
        hosts=HOSTS,
        listen=f"127.0.0.1:{region.ports.grpc}",
        join_listen=f"127.0.0.1:{region.join}",
        wait=False,
        contexts=directory / "context.toml",
        features=MemberFeatures(gateway=False, beacon=False),  # The cluster chooses these ports.
    )
