"""Passes the messages of a simulated session through the production edge of a region."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from intertie.model.partners import OWN_FEDERATION
from regional.adapters.edge.rules import NodeNames
from regional.adapters.edge.translator import Translator
from regional.domain.core import RegionCore
from serverlib.model.federation_session import Assign, FromRegion
from serverlib.wire.federation_session import (
    federation_message_from_pb,
    federation_message_to_pb,
    region_message_from_pb,
    region_message_to_pb,
)
from tests.simulator.engine.host import Host
from tests.simulator.services.messages import VerifiedAssignment


class SimulatedEdge:
    """Translates the names of one federation. Raises IntertieError for a refused message."""

    def __init__(self, federation: str, host: Host) -> None:
        def node_ids() -> Collection[str]:
            core = host.runtime.core
            return core.pool.allocations.keys() if isinstance(core, RegionCore) else ()

        self._translator = Translator(federation, NodeNames(host.name, node_ids))
        self._is_own = federation == OWN_FEDERATION

    def incoming(self, message: Any) -> object:
        """Return a federation's message with the region's names."""
        if self._is_own:
            return message
        if not isinstance(message, VerifiedAssignment):
            translated = self._translator.incoming(federation_message_to_pb(message))
            return federation_message_from_pb(translated)
        assign = self.incoming(
            Assign(assignment=message.assignment, grant=b"", grant_index=0, proof=(), envelope=b"")
        )
        assert isinstance(assign, Assign), "translation keeps the type"
        return replace(message, assignment=assign.assignment)

    def outgoing(self, message: FromRegion) -> FromRegion:
        """Return a region's message with the federation's names."""
        translated = self._translator.outgoing(region_message_to_pb(message))
        return message if self._is_own else region_message_from_pb(translated)
