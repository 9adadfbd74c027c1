"""Regenerate the parts of docs/reference/protocol.md that follow from the code."""

from collections import defaultdict
from collections.abc import Iterator

from google.protobuf.descriptor_pb2 import DescriptorProto

from intertie.identity.spiffe import Role
from intertie.model.arrays import MAX_INDEX
from intertie.model.validate import limits
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN
from serverlib.rpc.methods import METHODS
from serverlib.rpc.server import ServerOptions
from tools.docs.api import anchor
from tools.docs.callers import callers
from tools.docs.definitions import definitions
from tools.docs.parts import with_parts
from tools.environment import ROOT
from tools.proto_tree import all_files

PAGE = ROOT / "docs" / "reference" / "protocol.md"
ENVELOPES = {
    "Region to federation": "federation.v1.RegionMessage",
    "Federation to region": "federation.v1.FederationMessage",
    "Agent to region": "agent.v1.AgentMessage",
    "Region to agent": "agent.v1.SchedulerMessage",
}


def services() -> Iterator[str]:
    """Yield the table of services, with the callers of any of their methods."""
    roles: dict[str, dict[str, set[Role]]] = defaultdict(lambda: defaultdict(set))
    for path in METHODS:
        if path.startswith("/intertie."):
            for server, found in callers(path).items():
                roles[path.split("/")[1]][server] |= found
    public = definitions()
    yield "| Package | Service | Server: callers |\n|---|---|---|"
    for service, by_server in sorted(roles.items()):
        package, _, name = service.rpartition(".")
        definition = public.get(f".{service}")
        link = f"[{name}](api.md{anchor(definition)})" if definition else f"{name} (internal)"
        servers = (f"{at}: {', '.join(sorted(by_server[at]))}" for at in sorted(by_server))
        yield f"| `{package}` | {link} | {'<br>'.join(servers)} |"


def versions() -> Iterator[str]:
    """Yield the sentence about the supported versions."""
    numbers = [str(number) for number in range(PROTOCOL_MIN, PROTOCOL_MAX + 1)]
    yield f"This release supports protocol {' and '.join(numbers)}."


def messages() -> Iterator[str]:
    """Yield the table of the messages of both sessions."""
    known = definitions(all_files())
    yield "| Direction | Messages |\n|---|---|"
    for direction, name in ENVELOPES.items():
        envelope = known[f".intertie.api.{name}"].proto
        assert isinstance(envelope, DescriptorProto), "an envelope is a message"
        names = (f"`{field.type_name.rpartition('.')[2]}`" for field in envelope.field)
        yield f"| {direction} | {', '.join(names)} |"


def request_limits() -> Iterator[str]:
    """Yield the table of the limits on requests and specs."""
    rows = {
        "Message to a server": f"{ServerOptions().max_message_bytes >> 20} MiB",
        "Spec, as canonical bytes": f"{limits.MAX_SPEC_BYTES >> 20} MiB",
        "Arguments": f"{limits.MAX_ARGUMENTS:,}, with {limits.MAX_ARGV_BYTES >> 10} KiB in all",
        "Variables": f"{limits.MAX_ENV_VARIABLES:,}, with {limits.MAX_ENV_BYTES >> 10} KiB in all",
        "Files": f"{limits.MAX_FILES:,}, with {limits.MAX_FILES_BYTES >> 40} TiB in all",
        "Entries of `outputs`": f"{limits.MAX_OUTPUTS:,}",
        "Members of an array": f"{MAX_INDEX + 1:,}",
    }
    yield "| Item | Limit |\n|---|---|"
    yield from (f"| {item} | {limit} |" for item, limit in rows.items())


PARTS = {"services": services, "versions": versions, "messages": messages, "limits": request_limits}

if __name__ == "__main__":
    print(with_parts(PAGE, PARTS), end="")
