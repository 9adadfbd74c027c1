"""Give the projects of a snapshot IDs that a federation accepts.

A trace can have any names, and a region's snapshot has those of its partners, as `PROJECT.PARTNER`.
The simulation has one federation, so it renames these projects, and the policies that name them.
"""

import zlib
from collections.abc import Collection

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.names import PROJECT, QUALIFIED_PROJECT
from intertie.model.partners import OWN_FEDERATION, federation_of
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import TwinSnapshot


def project_id(name: str) -> str:
    """Return the ID that a project has in the simulation."""
    return name if PROJECT.fullmatch(name) else f"project-{zlib.crc32(name.encode())}"


def with_project_ids(snapshot: TwinSnapshot, change: Change) -> tuple[TwinSnapshot, Change]:
    """Rename the projects in all policies. Arrivals keep their names, which the results show."""
    names = {arrival.project for arrival in snapshot.arrivals}
    regions = (changed(each, lending=_renamed(each.lending, names)) for each in snapshot.regions)
    projects = (changed(each, id=project_id(each.id)) for each in snapshot.projects)
    lending = {region: _renamed(policy, names) for region, policy in change.lending.items()}
    snapshot = changed(snapshot, regions=tuple(regions), projects=tuple(projects))
    return snapshot, changed(change, lending=lending)


def _renamed(policy: Lending, names: Collection[str]) -> Lending:
    admitted = policy.projects
    if admitted:
        # The list restricts only the federations that it names. In one federation it restricts all.
        restricted = set(map(_federation, admitted))
        admitted += tuple(sorted(name for name in names if _federation(name) not in restricted))
    caps = (changed(cap, project=project_id(cap.project)) for cap in policy.caps)
    return changed(policy, projects=tuple(map(project_id, admitted)), caps=tuple(caps))


def _federation(name: str) -> str:
    return federation_of(name) if QUALIFIED_PROJECT.fullmatch(name) else OWN_FEDERATION
