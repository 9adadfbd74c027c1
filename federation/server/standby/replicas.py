"""The status condition that lists the replicas, from their sessions in etcd."""

import json
from collections.abc import Iterable

from intertie.base.interfaces import Now
from intertie.errors import InfrastructureError
from intertie.model.condition import Condition
from serverlib.etcd.claims import body_of
from serverlib.etcd.interface import KeyEntry, Membership
from serverlib.rpc.conditions.service import Source

SESSIONS = "replicas/"


def session_body(address: str, software: str) -> bytes:
    """Encode the address and software version that a replica publishes in its etcd session."""
    return json.dumps({"address": address, "software": software}).encode()


def replica_conditions(id_: str, client: Membership, address: str) -> Source:
    """Return a status source that checks whether a standby is available.

    Args:
        id_: ID of this replica.
        client: The etcd client.
        address: Address of this replica. Only the leader serves status, so it is the leader.
    """

    async def check(_: Now) -> Iterable[Condition]:
        try:
            sessions = (await client.list(SESSIONS)).entries
        except InfrastructureError:
            return []  # The etcd conditions report this failure.
        descriptions = [_describe(entry, address) for entry in sessions]
        return [
            Condition(
                subject=id_,
                name="replicas",
                need="at least one standby",
                have=", ".join(descriptions) or "no replica has a session",
                passed=len(descriptions) > 1,
                runbook="No standby replica",
            )
        ]

    return check


def _describe(entry: KeyEntry, leader: str) -> str:
    body = json.loads(body_of(entry.value) or b"{}")
    role = "is the leader" if body.get("address") == leader else "is a standby"
    return f"{entry.key.split('/')[1]} {role} ({body.get('software', 'unknown version')})"
