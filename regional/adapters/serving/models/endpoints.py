"""Derive each project's `/v1` from the routes of its models."""

from collections.abc import Sequence

from intertie.base.values import changed
from intertie.model.service_routes import MODEL_ENDPOINT
from intertie.model.spec import ServiceAffinity
from serverlib.model.service_routes import ServiceRoute


def endpoint_routes(routes: Sequence[ServiceRoute]) -> list[ServiceRoute]:
    """Return each route with models under the name `v1`, which thus admits all their callers.

    routing.lua checks the caller again when it knows the model.
    """
    return [changed(route, name=MODEL_ENDPOINT, sources=()) for route in routes if route.models]


def model_lists(routes: Sequence[ServiceRoute]) -> dict[str, set[str]]:
    """Return the lines of the files that the rules for models read, by file name."""
    return {
        "endpoints.acl": {f"{route.project}/{route.name}" for route in endpoint_routes(routes)},
        "model-services.acl": {
            f"{route.project}/{route.name}"
            for route in routes
            if route.models or route.affinity is ServiceAffinity.PROMPT
        },
        "v1-only.acl": {
            f"{route.project}/{route.name}"
            for route in routes
            if route.models and not route.all_paths
        },
        "models.list": {
            f"{route.project}/{MODEL_ENDPOINT} {model} {route.project}/{route.name}"
            for route in routes
            for model in route.models
        },
    }
