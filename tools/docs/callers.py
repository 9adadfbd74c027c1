"""Who may call a method at which server, according to the servers' own tables."""

from intertie.identity.spiffe import Role
from serverlib.rpc.methods import GATEWAY_RULES, METHODS, REGION_METHODS
from tools.docs.authorization import REGIONAL_PACKAGES


def callers(path: str) -> dict[str, frozenset[Role]]:
    """Return the roles by server, for a path such as `/intertie.api.x.v1.Service/Method`."""
    is_regional = path.removeprefix("/").startswith(REGIONAL_PACKAGES)
    found = {}
    if not is_regional:
        found["federation"] = METHODS[path]
    if (is_regional and path not in GATEWAY_RULES) or REGION_METHODS[path] != METHODS[path]:
        found["region"] = REGION_METHODS[path]
    if path in GATEWAY_RULES:
        found["gateway"] = GATEWAY_RULES[path].roles
    return {server: roles for server, roles in found.items() if roles}
