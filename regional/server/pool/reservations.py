"""The PoolService methods for reservations (docs/operate/reservations.md)."""

from functools import partial

from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.api.regional.v1 import reservations_pb2
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.names import PROJECT, QUALIFIED_PROJECT, SERVICE
from intertie.model.reservations import NodeReservation
from intertie.wire.canonical import check_request_id
from intertie.wire.pool import INTERRUPTED_RUN, NODE_RESERVATION
from regional.domain import events
from regional.domain.core import RegionCore
from regional.domain.nodes.reservations import reservation_not_found_error
from regional.server.pool.requests import submit_request
from serverlib.rpc.call import Context
from serverlib.runtime.commit_loop import CommitLoop

_MAX_NODES = 10_000
_MAX_HOLDERS = 100
_MAX_TEXT = 200
"""Users see the reason within other messages."""


class ReservationMethods:
    """A mixin of `PoolServicer`. It validates requests and submits them to the core."""

    _commit_loop: CommitLoop

    async def PlanReservation(
        self, request: pb.PlanReservationRequest, context: Context
    ) -> pb.PlanReservationResponse:
        """Return the runs that a reservation would interrupt."""
        runs = self._core().reservations.plan(_parsed(request.reservation))
        return pb.PlanReservationResponse(interrupted=map(INTERRUPTED_RUN.to_pb, runs))

    async def CreateReservation(
        self, request: pb.CreateReservationRequest, context: Context
    ) -> reservations_pb2.NodeReservation:
        """Reserve nodes."""
        check_request_id(request.request_id)
        new = _parsed(request.reservation)
        make_event = partial(
            events.CreateReservation, reservation=new, may_interrupt=request.may_interrupt
        )
        await submit_request(self._commit_loop, request, make_event)
        for each in self._core().reservations.described():
            if each.name == new.name:
                return NODE_RESERVATION.to_pb(each)
        raise reservation_not_found_error(new.name)  # A retry has come after its end.

    async def ListReservations(
        self, request: pb.ListReservationsRequest, context: Context
    ) -> pb.ListReservationsResponse:
        """List the current and future reservations."""
        found = self._core().reservations.described()
        return pb.ListReservationsResponse(reservations=map(NODE_RESERVATION.to_pb, found))

    async def DeleteReservation(
        self, request: pb.DeleteReservationRequest, context: Context
    ) -> pb.DeleteReservationResponse:
        """End or withdraw a reservation."""
        check_request_id(request.request_id)
        make_event = partial(events.DeleteReservation, name=request.name)
        await submit_request(self._commit_loop, request, make_event)
        return pb.DeleteReservationResponse()

    def _core(self) -> RegionCore:
        """Return the core. Raises STORE_UNAVAILABLE while it is not loaded."""
        raise NotImplementedError


def _parsed(message: reservations_pb2.NodeReservation) -> NodeReservation:
    """Check what does not depend on the region's state. Raises INVALID_FIELD."""
    new = NODE_RESERVATION.from_pb(message, "reservation")
    if new.name == new.id or not SERVICE.fullmatch(new.id):
        remedy = "Use up to 40 lowercase letters, digits and dashes, beginning with a letter."
        raise invalid("name", f"{new.name[:80]!r} is not reservations/ID", remedy=remedy)
    if not 0 < len(new.nodes) <= _MAX_NODES:
        remedy = "List the nodes: intertie pool node list."
        raise invalid("nodes", f"must name 1 to {_MAX_NODES} nodes", remedy=remedy)
    if not 0 < len(new.reason) <= _MAX_TEXT or not new.reason.isprintable():
        raise invalid("reason", f"is required and must have 1 to {_MAX_TEXT} printable characters")
    if len(new.projects) + len(new.users) > _MAX_HOLDERS:
        remedy = "Name a project instead of its members."
        raise invalid("users", f"and projects are over {_MAX_HOLDERS} names", remedy=remedy)
    for project in new.projects:
        if not QUALIFIED_PROJECT.fullmatch(project):
            raise invalid("projects", f"{project[:80]!r} is not a project ID")
    for user in new.users:
        project, slash, name = user.rpartition("/")
        is_name = 0 < len(name) <= _MAX_TEXT and name.isprintable()
        if not is_name or (slash and not PROJECT.fullmatch(project)):
            remedy = "Of another federation, you can name only a whole project."
            raise invalid("users", f"{user[:80]!r} is not NAME or PROJECT/NAME", remedy=remedy)
    return changed(new, nodes=tuple(dict.fromkeys(new.nodes)), unavailable_nodes=())
