"""The routing filters of links: residency and round-trip time (docs/tasks/links.md)."""

from collections.abc import Iterable

from federation.domain.routing.latency import Latencies, Measured
from intertie.base.values import Value
from intertie.model.task import Check, CheckReason
from intertie.rules.residency import Constraints, Hop, Policy
from intertie.rules.residency.links import LinkEnd, link_violation


class LinkPeer(Value, frozen=True, kw_only=True):
    """The task at the other end of a link.

    `region` is empty if it has no run. `relays` is the federation if the peer is a target whose
    region has no gateway.
    """

    name: str
    constraints: Constraints
    region: str = ""
    path: str = ""
    relays: tuple[Hop, ...] = ()
    max_rtt_ms: int = 0


def failed_residency(
    peers: Iterable[LinkPeer], own: LinkEnd, region: str, policy: Policy, day: str
) -> Check | None:
    """Return the failed check of the first link that residency forbids in a region, or None."""
    for peer in peers:
        # A peer without a run can follow this task, if its bounds allow that place.
        other = LinkEnd(peer.constraints, peer.path or own.path)
        relays = () if peer.region == region else peer.relays
        if problem := link_violation(policy, own, other, relays, day):
            return Check("residency", _need(peer), problem, False, CheckReason.LINK)
    return None


def failed_latency(peers: Iterable[LinkPeer], region: str, latencies: Latencies) -> Check | None:
    """Return the failed check of the first link whose peer is too far from a region, or None."""
    for peer in peers:
        if not peer.max_rtt_ms or peer.region in ("", region):
            continue
        # A region behind NAT answers no probes, so one direction must be enough.
        directions = (latencies.p95(region, peer.region), latencies.p95(peer.region, region))
        measured = [rtt.p95_ms for rtt in directions if isinstance(rtt, Measured)]
        need = f"{_need(peer)} at p95 <= {peer.max_rtt_ms} ms"
        if not measured:
            return Check("latency", need, "no measurement", False, CheckReason.LINK_UNMEASURED)
        if max(measured) > peer.max_rtt_ms:
            return Check("latency", need, f"{max(measured):.1f} ms", False, CheckReason.LINK)
    return None


def link_remedy(check: Check) -> str:
    """Return the advice for a check of this module."""
    if check.name == "residency":
        return (
            f"Residency forbids {check.need}: {check.have}. Run both tasks where both are allowed. "
            "If the target's region has no gateway, they may also need `residency.allow_relay`."
        )
    if check.reason is CheckReason.LINK_UNMEASURED:
        return "Its round trip to the target's region is not measured: allow probes of a beacon."
    return (
        f"Raise `max_rtt` in `connect` above {check.have}, or give the target a closer `placement`."
    )


def _need(peer: LinkPeer) -> str:
    return f"a link with {peer.name}" + (f" in {peer.region}" if peer.region else "")
