"""How a region that the plan keeps for later joins a running development federation, by tokens.

The same steps that `intertie token create`, `intertie join` and `intertie region approve` take on
real hosts, by whoever takes them there. Everything lies in one directory of the region. Must not
start processes.
"""

import asyncio
from collections.abc import Iterable
from pathlib import Path

from intertie.devcluster.enrollment import ADMIN
from intertie.devcluster.layout import Description, Layout, Region
from intertie.enrollment.join_string import Purpose
from intertie.errors import IntertieError, Reason, error
from intertie.pki.files import read_private, write_private
from intertie.sdk.contexts import load_contexts
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.joiner import Joiner
from intertie.sdk.membership.node_setup import join_node
from intertie.sdk.membership.operator import OperatorClient
from intertie.sdk.membership.region_setup import RegionPlan, join_region
from intertie.sdk.membership.values import Join

HOST = "localhost"
TOKEN = "token"  # noqa: S105 - the name of a file


def is_certified(layout: Layout, region: Region) -> bool:
    """Whether the federation certified its CA."""
    return (layout.joined(region.id) / "config.toml").exists()


async def ask_to_join(layout: Layout, description: Description, region: Region) -> bool:
    """Ask with a token of its own; True once it was approved and all is written.

    Raises:
        IntertieError: JOIN_REJECTED; JOIN_TOKEN_INVALID if it is too old: the next call has
            another.
    """
    directory = layout.joined(region.id)
    token = await _token_of_region(layout, region)
    try:
        async with await _owner(description, token) as joiner:
            await join_region(joiner, _plan(directory, region), _unsaid, _unsaid)
    except IntertieError as problem:
        if problem.reason is Reason.JOIN_TOKEN_INVALID:
            (directory / TOKEN).unlink()
        raise
    return is_certified(layout, region)


async def approve(layout: Layout, region: Region, reason: str) -> Join:
    """Let it in, as the administrator.

    Raises:
        IntertieError: NOT_FOUND if it does not ask.
    """
    async with _admin(layout) as admin:
        asking = [join async for join in admin.list_joins() if join.region == region.id]
        if not asking:
            raise error(Reason.NOT_FOUND, f"{region.id} does not ask to join.")
        return await admin.approve(asking[0].id, reason)


async def enroll(layout: Layout, region: Region, agent: str) -> None:
    """Get an agent its identity from its region, which must run."""
    access = load_contexts(layout.context_file).get(region.id).pool()
    async with OperatorClient(access) as operator:
        made = await operator.create_node_token(node=agent)
    async with await Joiner.open(f"127.0.0.1:{region.join}", made.token) as joiner:
        await join_node(joiner, layout.joined(region.id) / agent, agent, _unsaid)


async def _owner(description: Description, token: str) -> Joiner:
    """Reach the replica that owns the shards: the others do not serve the port for joining."""
    *others, last = description.joins.values()
    for port in others:
        try:
            return await Joiner.open(f"127.0.0.1:{port}", token)
        except IntertieError as problem:
            if problem.reason is not Reason.UNREACHABLE:
                raise
    return await Joiner.open(f"127.0.0.1:{last}", token)


def _unsaid(what: Iterable[str]) -> None:
    """What is next is done by this command, or said by it."""
    del what


async def _token_of_region(layout: Layout, region: Region) -> str:
    path = layout.joined(region.id) / TOKEN
    if not path.exists():
        async with _admin(layout) as admin:
            made = await admin.create_token(Purpose.REGION, region=region.id)
        await asyncio.to_thread(write_private, path, made.token.encode())
    return (await asyncio.to_thread(read_private, path)).decode()


def _admin(layout: Layout) -> AdminClient:
    return AdminClient(load_contexts(layout.context_file).get(ADMIN).federation())


def _plan(directory: Path, region: Region) -> RegionPlan:
    return RegionPlan(
        directory=directory,
        jurisdiction=region.jurisdiction,
        hosts=(HOST,),
        listen=f"127.0.0.1:{region.ports.grpc}",
        join_listen=f"127.0.0.1:{region.join}",
        wait=False,
        contexts=directory / "context.toml",
    )
