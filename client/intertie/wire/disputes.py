"""Convert disputes to and from their messages."""

from msgspec.structs import asdict

from intertie.api.metering.v1 import dispute_service_pb2 as pb
from intertie.base.partial import upgrade_error
from intertie.model.disputes import Dispute, DisputeState

_PREFIX = "DISPUTE_STATE_"


def dispute_to_pb(dispute: Dispute) -> pb.Dispute:
    """Return the message of a dispute."""
    fields = asdict(dispute)
    fields["state"] = _PREFIX + dispute.state
    return pb.Dispute(**fields)


def dispute_from_pb(message: pb.Dispute) -> Dispute:
    """Return the dispute in a message."""
    if message.state not in pb.DisputeState.values():
        raise upgrade_error(f"The dispute of {message.task} has the unknown state {message.state}.")
    fields = {name: getattr(message, name) for name in Dispute.__struct_fields__}
    fields["state"] = DisputeState(pb.DisputeState.Name(message.state).removeprefix(_PREFIX))
    return Dispute(**fields)
