"""FollowEntries on a real federation: slow readers, and cursors that do not fit."""

from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from intertie.api.metering.v1.metering_service_pb2 import FollowEntriesRequest
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.billing.metering.log.merkle import CompactRange
from intertie.errors import Reason
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.federation_harness import refusal_of


def test_followers_get_each_entry_once_and_foreign_cursors_are_refused(
    tmp_path: Path, background: BackgroundLoop
) -> None:
    month = replace(last_month(lambda _, bodies: islice(bodies, 10), 80), regions=("eu", "us"))
    with billed_month(month, tmp_path, background) as billed:
        background.run(_follow(billed))


async def _follow(billed: BilledMonth) -> None:
    month = replace(billed.month, tamper=lambda _, bodies: bodies)
    leaves = list(month.leaves("eu"))
    origin = month.log_signer("eu").key.name

    def start(cursor: bytes = b"", identity: str = BILLING) -> Any:
        stub = MeteringServiceStub(billed.servers.channel(billed.harness.port, identity))
        return stub.FollowEntries(FollowEntriesRequest(origin=origin, cursor=cursor))

    async def read(stream: Any) -> tuple[list[bytes], bytes]:
        entries = []
        while not (response := await stream.read()).checkpoint:
            entries += response.page.entries
        return entries, response.checkpoint

    slow = start()
    ahead = start(month.sign("eu", CompactRange().absorb(leaves[:20])))  # As after a restore.
    entries, cursor = await read(slow)
    assert entries == leaves[:10]
    await month.publish("eu", billed.scheduler("eu"), 10)
    assert (await read(ahead))[0] == leaves[20:]
    assert (await read(start(cursor)))[0] == (await read(slow))[0] == leaves[10:]
    visible, _ = await read(start(identity="project/acme/ann"))
    assert visible == [leaf if b'"payer":"acme"' in leaf else b"" for leaf in leaves]
    for foreign, reason in (
        (month.sign("us", CompactRange().absorb(leaves[:10])), Reason.INVALID_FIELD),
        (b"\xff10", Reason.INVALID_FIELD),
        (month.sign("eu", CompactRange().absorb(leaves[1:11])), Reason.LOG_FORK),
    ):
        assert (await refusal_of(start(foreign).read())).reason is reason
