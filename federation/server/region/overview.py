"""Ask regions who holds their devices. The federation stores none of it (ADR 60)."""

import asyncio

from google.protobuf.message import DecodeError, Message

from federation.server.region.homes import home_agreements
from federation.server.task.files import RegionReader
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import pool_overview_pb2 as pb
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.home_agreement import HomeState
from intertie.model.pool_overview import (
    DEVICE_USE_STREAM,
    OVERVIEW_STREAM,
    DeviceHistory,
    PoolOverview,
)
from intertie.wire.status import DEVICE_HISTORY, POOL_OVERVIEW
from serverlib.model.federation_session import ReadBytes
from serverlib.rpc.call import caller
from serverlib.wire.counts import check_list_sizes

_TIMEOUT_S = scaled(5.0)
_REQUEST = ReadBytes(id=0, task="", run=0, rank=0, stream="", offset=0, limit=1 << 20, wait_ms=1)
"""With `wait_ms`, the relay does not take the time of the answer for a round trip."""


async def home_overview(tasks: TaskReader, relay: RegionReader) -> PoolOverview:
    """Return the overview of the caller's home, which is empty if the project has none.

    Raises:
        IntertieError: WRONG_STATE if the region gives no valid answer.
    """
    project = caller().project or ""
    region = tasks.core.projects.home(project)
    homes = home_agreements(tasks.core, region, caller()) if region else ()
    states = {each.state for each in homes if each.project == project}
    if not states & {HomeState.AGREED, HomeState.UNKNOWN}:
        return PoolOverview()
    answer = pb.PoolOverview()
    request = changed(_REQUEST, task=f"projects/{project}", stream=OVERVIEW_STREAM)
    await _ask(relay, region, request, answer)
    return changed(POOL_OVERVIEW.from_pb(answer), region=region)


async def device_history(
    relay: RegionReader, region: str, project: str, since: str, until: str
) -> DeviceHistory | None:
    """Return the device time of the users of a project, or of all, or None if it is unknown."""
    answer = pb.DeviceHistory()
    request = changed(
        _REQUEST, task=f"projects/{project}", stream=DEVICE_USE_STREAM, since=since, until=until
    )
    try:
        await _ask(relay, region, request, answer)
        return DEVICE_HISTORY.from_pb(answer)
    except IntertieError:
        return None


async def _ask(relay: RegionReader, region: str, request: ReadBytes, answer: Message) -> None:
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            answer.ParseFromString((await relay.read(region, request)).data)
        check_list_sizes(answer, request.stream)
    except (IntertieError, TimeoutError, DecodeError) as exc:
        # A region must not choose the reason: clients retry on some, and sign out on others.
        detail = exc.message if isinstance(exc, IntertieError) else "It gave no valid answer."
        raise error(
            Reason.WRONG_STATE,
            f"The machines of {region} are unknown. {detail}",
            remedy="Its operator can check it with: intertie status --pool",
        ) from None
