"""Accept and close the sessions of regions. Only a region's newest session counts."""

from collections.abc import Callable

from federation.domain.billing.payers import region_name_error
from federation.domain.effects import EffectBuffer, Send
from federation.domain.events import MessageReceived, SessionOpened
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import (
    RegionRegistry,
    identity_error,
    membership_error,
    record_after_hello,
)
from federation.domain.restore.generation import Generations
from intertie.base.values import changed
from serverlib.model.federation_session import RegionHello


class Sessions:
    """Checks connecting regions and keeps the fleet's view of their sessions.

    Args:
        effects: Receives replies and messages.
        fleet: The observed state of regions.
        registry: The stored state of regions.
        generations: Detects a restored store from a region's high-water mark.
        leader_epoch: Sent to regions, so that they can reject an earlier leader.
        is_project: Returns whether a name belongs to a project.
        on_open: Called after a session was accepted.
        on_close: Called with the region after its current session has ended.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        registry: RegionRegistry,
        generations: Generations,
        *,
        leader_epoch: int,
        is_project: Callable[[str], bool],
        on_open: Callable[[RegionHello], None],
        on_close: Callable[[str], None],
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._generations = generations
        self._leader_epoch = leader_epoch
        self._is_project = is_project
        self._on_open = on_open
        self._on_close = on_close

    def open(self, event: SessionOpened) -> None:
        """Accept or reject a new session."""
        effects = self._effects
        hello = event.hello
        region = event.hello.region
        record = self._registry.records.get(region)
        rejection = (
            membership_error(record)
            or identity_error(record, hello)
            or self._generations.check_hello(hello)
            or region_name_error(region, self._is_project)
        )
        if rejection is not None:
            effects.fail(event.correlation_id, rejection)
            return
        generation = self._generations.current.number
        welcome = changed(event.welcome, generation=generation, shard_epoch=self._leader_epoch)
        effects.emit(Send(region=region, message=welcome, session=event.session))
        effects.reply(event.correlation_id, None)
        member = self._fleet.attach(event.session, hello, effects.now)
        record = record_after_hello(record, hello, effects.now.utc_ms)
        self._registry.write(record)
        self._fleet.update(member, state=record.state, state_reason=record.state_reason)
        self._on_open(hello)

    def close(self, region: str, session: int) -> None:
        """End a session, unless a newer one has replaced it. The region's runs stay in place."""
        if self._fleet.detach(session, region):
            self._on_close(region)

    def accept_message(self, event: MessageReceived) -> bool:
        """Return whether a message came on the current session; if so, mark the region as seen."""
        member = self._fleet.members.get(event.region)
        if member is None or member.session != event.session:
            return False
        self._fleet.update(member, last_seen_ns=self._effects.now.boot_ns)
        return True
