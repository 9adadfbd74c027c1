"""How etcd is, as a process sees it: whether our session stands, and which members answer."""

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Protocol

from intertie.enrollment.session import Session
from intertie.errors import InfrastructureError
from intertie.etcd.channels import Limits, Tls, read_tls
from intertie.etcd.client import EtcdClient
from intertie.model.condition import Condition
from intertie.ports import Now
from intertie.transport.conditions.service import Source

ASKED_S = 2.0
"""How long a member may take: whoever waits for a status sits before a screen."""
_RUNBOOK = "etcd"


def session(id_: str, held: Callable[[], Session | None]) -> Source:
    """Whether our session surely stands; nothing to tell without etcd."""

    async def ask(_: Now) -> Iterable[Condition]:
        ours = held()
        if ours is None:
            return []
        return [
            Condition(
                subject=id_,
                name="etcd",
                need="our session is held",
                have="held" if ours.is_held else "not held",
                passed=ours.is_held,
                runbook=_RUNBOOK,
            )
        ]

    return ask


class Where(Protocol):
    """The members of etcd, and our certificate there: a section of a service's configuration."""

    endpoints: tuple[str, ...]
    ca: Path | None
    cert: Path | None
    key: Path | None


def members(id_: str, where: Where) -> Source:
    """Which members answer with a read that a majority stands behind; nothing without etcd."""
    endpoints = where.endpoints

    async def ask(_: Now) -> Iterable[Condition]:
        if not endpoints:
            return []
        tls = read_tls(where.ca, where.cert, where.key)
        answers = await asyncio.gather(*(_answers(endpoint, tls) for endpoint in endpoints))
        silent = [each for each, answer in zip(endpoints, answers, strict=True) if not answer]
        have = f"{len(endpoints) - len(silent)} of {len(endpoints)}"
        return [
            Condition(
                subject=id_,
                name="etcd members",
                need="all answer",
                have=f"{have}; not {', '.join(silent)}" if silent else have,
                passed=not silent,
                runbook=_RUNBOOK,
            )
        ]

    return ask


async def _answers(endpoint: str, tls: Tls | None) -> bool:
    client = EtcdClient([endpoint], tls=tls, limits=Limits(call_s=ASKED_S, attempt_s=ASKED_S))
    try:
        await client.get("federation/owner")
    except InfrastructureError:
        return False
    finally:
        await client.close()
    return True
