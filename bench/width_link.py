"""A development federation whose user is behind a link with a delay that can be switched on."""

import asyncio
import random
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.roundtrip import WithoutSandbox
from devcluster import configs
from devcluster.delay import paths
from devcluster.delay.proxy import DelayProxy
from devcluster.ports import free_port

_USER, _SERVERS = "user", "servers"
_GATEWAY = re.compile(r'(?m)^\[gateway]\nlisten = "(.+)"$')
_ENDPOINT = re.compile(r'(?m)^endpoint = "(.+)"$')


class BehindLink(WithoutSandbox):
    """Its region advertises another port for its gateway, which `user_link` serves."""

    gateway_port = 0

    def _config(self, name: str) -> dict[str, configs.Table]:
        config = super()._config(name)
        if name == "region":
            self.gateway_port = self.gateway_port or free_port()
            config["gateway"] = {**config["gateway"], "advertise": f"127.0.0.1:{self.gateway_port}"}
        return config


class UserLink:
    """The link to the federation and to the gateway. `context_file` has contexts that use it."""

    def __init__(self, table: paths.Table, context_file: Path) -> None:
        self._table = table
        self.context_file = context_file

    def set_round_trip(self, ms: float) -> None:
        """Delay each direction by half of a round trip."""
        self._table.set(_USER, _SERVERS, paths.Path(delay_ms=ms / 2))
        self._table.set(_SERVERS, _USER, paths.Path(delay_ms=ms / 2))


@contextmanager
def user_link(cluster: BehindLink) -> Iterator[UserLink]:
    """Run the link in a thread of its own, so that a busy client does not add to its delay."""
    contexts = cluster.layout.context_file.read_text()
    endpoint = _ENDPOINT.findall(contexts)[0]
    (gateway,) = _GATEWAY.findall((cluster.layout.process("region") / "config.toml").read_text())
    table = paths.Table({})
    proxy = DelayProxy(table, random.Random(0))
    routes = [
        paths.Route(0, endpoint, _USER, _SERVERS),
        paths.Route(cluster.gateway_port, gateway, _USER, _SERVERS),
    ]
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        port, _ = asyncio.run_coroutine_threadsafe(proxy.open(routes), loop).result()
        context_file = cluster.layout.context_file.with_name("behind-link.toml")
        context_file.write_text(contexts.replace(endpoint, f"127.0.0.1:{port}"))
        yield UserLink(table, context_file)
    finally:
        asyncio.run_coroutine_threadsafe(proxy.close(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
