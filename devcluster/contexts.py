"""Write the client contexts of a development cluster."""

from dataclasses import replace

from devcluster.layout import PROJECT, TRUST_DOMAIN, Description, Layout
from intertie.sdk.contexts import Context, RegionAccess, load_contexts


def _federation(description: Description) -> str:
    """Return one gRPC target for all replicas, so that the client fails over between them."""
    if len(description.endpoints) == 1:
        return description.endpoints[0]
    return "ipv4:" + ",".join(description.endpoints)


def write_contexts(layout: Layout, description: Description) -> None:
    """Write the contexts `dev`, `dev-admin`, `dev-billing` and `dev-billing-reader`.

    `dev` is current in a new file.
    `REGION-operator` calls the federation as that region's operator.
    Other contexts in the file and its current context are kept.

    With several regions, each region also gets an operator context with its name. Its user is
    located in that region and has its delays. All other contexts are where the federation is.
    """

    def context(name: str, identity: str, process: str) -> Context:
        region = description.regions[process]
        place = description.regions.get(process if name == process else description.near, region)
        return Context(
            name=name,
            endpoint=_federation(description),
            trust_domain=TRUST_DOMAIN,
            identity=str(layout.identity(identity)),
            project=PROJECT,
            region=RegionAccess(
                id=region.id,
                endpoint=f"127.0.0.1:{region.ports.grpc}",
                identity=str(layout.operator_identity(region.id, process)),
            ),
            beacons={other: f"127.0.0.1:{port}" for other, port in place.beacon_routes.items()},
        )

    first = next(iter(description.present))
    identities = {
        "dev": "user",
        "dev-admin": "admin",
        "dev-billing": "billing",
        "dev-billing-reader": "billing-reader",
    }
    contexts = [context(name, identity, first) for name, identity in identities.items()]
    if description.is_delayed:
        contexts += [context(name, f"user-{name}", name) for name in description.present]
    for process in description.present:
        # The federation knows an operator only by the operator's identity, for example to publish
        # a tariff. `intertie join` gives its context the same name.
        name = f"{description.regions[process].id}-operator"
        operator = layout.operator_identity(description.regions[process].id, process)
        contexts.append(replace(context(name, "user", process), identity=str(operator), project=""))
    existing = load_contexts(layout.context_file, missing_ok=True)
    merged = {**existing.by_name, **{new.name: new for new in contexts}}
    current = existing.current if existing.current in merged else "dev"
    replace(existing, current=current, by_name=merged).save()
