"""Find the names in a change that match nothing, so that a command or a form can ask about them.

A server cannot refuse them, because a device may be on order and a project may be new. Each
function returns one sentence for each such name. Without any device, it checks no model.
"""

from collections.abc import Collection, Iterable, Sequence

from intertie.billing.pricing.prices import PriceList
from intertie.model.lending import Lending
from intertie.model.names import TaskName
from intertie.model.partners import federation_of
from intertie.model.reservations import NodeReservation
from intertie.model.tags import suggestion
from intertie.model.texts import abbreviated
from intertie.rules.capability.matching import model_matches
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from intertie.sdk.projects import ProjectClient

_RECENT_RUNS = 1_000


async def device_models(client: Client, region: str = "") -> list[str]:
    """Return the models that a region advertises. The default is an operator's own, or else all."""
    region = region or client.connection.identity.current.identity.region or ""
    summaries = [each.summary async for each in client.list_regions() if region in ("", each.id)]
    models = {kind.model for summary in summaries if summary for kind in summary.classes}
    return sorted(models - {""})


def unmatched_rates(tariff: PriceList, models: Collection[str]) -> list[str]:
    """Check the models of a tariff's rates against the result of `device_models`."""
    return _unmatched_models(tariff.models, models, "its rate would never apply")


async def unmatched_lending(client: PoolClient, policy: Lending) -> list[str]:
    """Check the models of a lending policy against the region's nodes."""
    if not policy.models:
        return []
    nodes = [node.capability async for node in client.list_nodes()]
    models = sorted({device.model for node in nodes if node for device in node.devices})
    return _unmatched_models(policy.models, models, "it lends nothing")


async def mistyped_projects(client: PoolClient, policy: Lending) -> list[str]:
    """A project may never have run here, so only one that resembles a known one is reported."""
    named = _projects_of(policy)
    known = await _known_holders(client, named) if named else set()
    hints = {name: suggestion(name, tuple(sorted(known))) for name in sorted(named - known)}
    return [
        f"The region has no recent run of {name}{hint}." for name, hint in hints.items() if hint
    ]


def _projects_of(policy: Lending) -> set[str]:
    return {*policy.home_projects, *policy.projects, *(cap.project for cap in policy.caps)}


def _unmatched_models(names: Iterable[str], models: Collection[str], effect: str) -> list[str]:
    return [
        f"No device matches {name!r}, so {effect}. The devices are {abbreviated(list(models))}."
        for name in names
        if models and not any(model_matches([name], model) for model in models)
    ]


async def unmatched_token(client: Client, *, project: str = "", region: str = "") -> list[str]:
    """Check that a token's project exists, and that its region does not."""
    warnings = []
    if project:
        known = tuple([each.id async for each in ProjectClient(client.connection).list()])
        if known and project not in known:
            hint = suggestion(project, known)
            warnings.append(f"There is no project {project}, so this token starts a new one{hint}.")
    if region and region in [each.id async for each in client.list_regions()]:
        warnings.append(f"The region {region} has already joined. Another region needs another ID.")
    return warnings


async def unmatched_holders(client: PoolClient, found: Sequence[NodeReservation]) -> list[str]:
    """Check the holders of reservations against the lending policy and the recent runs.

    A region has no list of projects and users.
    """
    holders = {holder for each in found for holder in (*each.projects, *each.users)}
    known = await _known_holders(client, holders) if holders else set()
    return [
        _describe_unknown_holder(each, holder, known)
        for each in found
        for holder in (*each.projects, *each.users)
        if holder not in known
    ]


async def _known_holders(client: PoolClient, wanted: set[str]) -> set[str]:
    """Return each way to name known projects and users. It stops once it has all `wanted`."""
    policy = await client.get_lending_policy()
    known = _projects_of(policy)
    examined = 0
    async for run in client.list_runs():
        project = TaskName.parse(run.task).project
        known.add(project)
        if not federation_of(project):  # The users of a partner cannot be holders.
            known.add(run.principal)
            if run.user:
                known.add(f"{project}/{run.user}")
            if run.user and project in policy.home_projects:
                known.add(run.user)
        examined += 1
        if examined == _RECENT_RUNS or wanted <= known:
            break
    return known


def _describe_unknown_holder(reservation: NodeReservation, holder: str, known: set[str]) -> str:
    text = (
        f"{reservation.id}: the region has no recent run of {holder}"
        f"{suggestion(holder, tuple(sorted(known)))}. If the name is wrong, the nodes stay idle."
    )
    project, slash, _ = holder.partition("/")
    if slash and not any(name.startswith(f"{project}/") for name in known):
        text += (
            f" The region recognizes a member of {project} only if that project lists it as "
            "trusted (`intertie project trust --regions`). Otherwise give --user the pseudonym "
            "from `intertie pool run list -o wide`."
        )
    return text
