"""The conditions and metrics of a region's partners (docs/operate/monitoring.md).

A partner's failure costs only its own tasks. So its problems are warnings, which leave the region
healthy, and its metrics have names of their own, which the alerts on the federation do not match.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.model.condition import Condition
from regional.domain.core import RegionCore
from regional.server.memberships import MembershipFinder, MembershipView
from serverlib.rpc.conditions import sources
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.telemetry import metrics as m
from serverlib.telemetry.registry import Sample

_RUNBOOK = "A partner has a problem"


@dataclass(frozen=True)
class PartnerHealth:
    """Reads the core and the memberships. It never calls a partner."""

    commit_loop: CommitLoop
    memberships: MembershipFinder

    async def conditions(self, now: Now) -> Iterable[Condition]:
        """Return the session, the log and the certificate of each partner."""
        if not isinstance(core := self.commit_loop.runtime.core, RegionCore):
            raise commit_unconfirmed_error()
        conditions = []
        for name in sorted(core.sessions.partners):
            membership = self.memberships.get(name)
            conditions.append(_session(name, core, membership))
            if membership is not None:
                identity = membership.identity.latest().identity
                conditions += [_log(membership), sources.expiry(name, identity, now)]
        return map(_as_warning, conditions)

    def samples(self) -> Iterator[Sample]:
        """Yield the gauges. Those of a removed partner disappear."""
        if not isinstance(core := self.commit_loop.runtime.core, RegionCore):
            return
        for name in core.sessions.partners:
            session = core.sessions.get(name)
            yield m.PARTNER_ATTACHED, (name,), bool(session.id)
            yield m.PARTNER_LEASE, (name,), session.lease_left_ms() / 1000
            if (membership := self.memberships.get(name)) is None:
                continue
            expiry_ms = membership.identity.latest().identity.not_after_ms
            yield m.PARTNER_CERTIFICATE, (name,), expiry_ms / 1000
            if (publisher := membership.log.publisher) is not None:
                yield m.PARTNER_LOG_SIZE, (name, "sequenced"), publisher.sequenced_size
                yield m.PARTNER_LOG_SIZE, (name, "cosigned"), publisher.cosigned_size
                yield m.PARTNER_LOG_FORKED, (name,), publisher.is_forked


def _as_warning(check: Condition) -> Condition:
    return changed(check.as_warning(), subject=f"partners/{check.subject}", runbook=_RUNBOOK)


def _session(name: str, core: RegionCore, membership: MembershipView | None) -> Condition:
    session = core.sessions.get(name)
    lease_ms = session.lease_left_ms()
    have = "connected" if session.id else "unreachable"
    if membership is None:
        have = "no usable keys"
    elif membership.is_dismissed:
        have = "ended by the partner"
    have += f", lease ends in {sources.format_age(lease_ms)}" if lease_ms else ", no lease"
    if core.sessions.is_leaving(name):
        have += ", leaving"
    if not session.id:
        have += f". If it is gone for good: intertie pool partner remove {name} --discard"
    return Condition(
        subject=name,
        name="session",
        need="connected, with a lease",
        have=have,
        passed=bool(session.id and lease_ms),
    )


def _log(membership: MembershipView) -> Condition:
    publisher = membership.log.publisher
    assert publisher is not None, "every partner has a witness"
    waiting = max(0, publisher.sequenced_size - publisher.cosigned_size)
    have = f"{publisher.cosigned_size} cosigned" + (f", {waiting} pending" if waiting else "")
    if publisher.is_forked:
        have = "the log has forked"
    elif not publisher.is_open:
        have = "waits for the partner's witness"
    return Condition(
        subject=membership.federation,
        name="metering log",
        need="all records are cosigned",
        have=have,
        passed=publisher.is_open and not publisher.is_forked and not waiting,
    )
