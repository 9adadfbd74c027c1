"""Which replicas there are, as their sessions in etcd say, and which of them owns the shards."""

import json
from collections.abc import Iterable

from intertie.errors import InfrastructureError
from intertie.etcd.claims import body_of
from intertie.etcd.port import Entry, Membership
from intertie.model.condition import Condition
from intertie.ports import Now
from intertie.transport.conditions.service import Source

SESSIONS = "replicas/"


def session_body(address: str, software: str) -> bytes:
    """What a replica's session tells the others: where it is reached, and its version."""
    return json.dumps({"address": address, "software": software}).encode()


def replicas(id_: str, client: Membership, address: str) -> Source:
    """Whether another replica could take over from us; for the owner, which tells it.

    Args:
        id_: of this replica.
        client: the cluster.
        address: of this replica: the one that serves a status owns the shards.
    """

    async def ask(_: Now) -> Iterable[Condition]:
        try:
            sessions = (await client.list(SESSIONS)).entries
        except InfrastructureError:
            return []  # which the conditions of etcd tell
        told = [_told(entry, address) for entry in sessions]
        return [
            Condition(
                subject=id_,
                name="replicas",
                need="another one stands by",
                have=", ".join(told) or "none has a session",
                passed=len(told) > 1,
                runbook="Several replicas",
            )
        ]

    return ask


def _told(entry: Entry, owner: str) -> str:
    body = json.loads(body_of(entry.value) or b"{}")
    does = "owns the shards" if body.get("address") == owner else "stands by"
    return f"{entry.key.split('/')[1]} {does} ({body.get('software', 'an older version')})"
