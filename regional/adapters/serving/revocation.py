"""Close the WebSockets of callers who have lost access. Rules check only the handshake."""

from collections import Counter

from regional.adapters.serving.files import GatewaySettings, allowed_callers, banned_patterns
from serverlib.haproxy import config
from serverlib.haproxy.process import HAProxy


async def close_revoked_websockets(proxy: HAProxy, settings: GatewaySettings) -> None:
    """Apply the keys and bans of `settings` to the open WebSockets of all workers.

    Each worker counts only its own WebSockets, and any tenant can cause reloads. So a project over
    its limit also loses some in the earlier workers.
    """
    counts = Counter[tuple[str, bool]]()
    allowed = {line for route in settings.routes for line in allowed_callers(route)}
    banned = banned_patterns(settings)
    for worker in await proxy.workers():
        revoked = set()
        for key in await proxy.table_keys(worker, "sockets"):  # browsers.cfg.j2 writes them.
            address, caller, certificate = key.split("|")
            if caller not in allowed or any(pattern in certificate for pattern in banned):
                revoked.add(address)
                continue
            share = caller.partition("/")[0], caller.endswith(":anonymous")
            counts[share] += 1
            if counts[share] > config.MAX_CONNECTIONS // 8:  # as in gateway.cfg.j2
                revoked.add(address)
        if revoked:
            await proxy.disconnect(worker, revoked)
