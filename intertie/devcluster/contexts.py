"""The contexts of the people of a development federation, for the command line and the SDK."""

from dataclasses import replace

from intertie.devcluster.configs import operator_identity
from intertie.devcluster.layout import PROJECT, TRUST_DOMAIN, Description, Layout
from intertie.sdk.contexts import Context, RegionAccess, load_contexts


def _federation(description: Description) -> str:
    """All replicas as one target of gRPC, which goes to the next where one does not answer."""
    if len(description.endpoints) == 1:
        return description.endpoints[0]
    return "ipv4:" + ",".join(description.endpoints)


def write_contexts(layout: Layout, description: Description) -> None:
    """Write them all; `dev` is the project's user, and the current one of a new file.

    Those that others wrote beside them stay, and so does the current one: a region that joined has
    its operator's there.

    Of several regions each has a context of its name, for its operator's commands: whoever uses it
    is as far from the others as the region is. All others are where the federation is.
    """

    def context(name: str, person: str, process: str) -> Context:
        region = description.regions[process]
        place = description.regions.get(process if name == process else description.near, region)
        return Context(
            name=name,
            endpoint=_federation(description),
            trust_domain=TRUST_DOMAIN,
            identity=str(layout.identity(person)),
            project=PROJECT,
            region=RegionAccess(
                id=region.id,
                endpoint=f"127.0.0.1:{region.ports.grpc}",
                identity=str(operator_identity(layout, region, process)),
            ),
            beacons={far: f"127.0.0.1:{port}" for far, port in place.doors.items()},
        )

    first = next(iter(description.present))
    people = {"dev": "user", "dev-admin": "admin", "dev-billing": "billing"}
    contexts = [context(name, person, first) for name, person in people.items()]
    if description.is_delayed:
        contexts += [context(name, "user", name) for name in description.present]
    kept = load_contexts(layout.context_file, missing_ok=True)
    every = {**kept.by_name, **{made.name: made for made in contexts}}
    current = kept.current if kept.current in every else "dev"
    replace(kept, current=current, by_name=every).save()
