"""The outgoing channels of a service."""

from collections.abc import Callable

import grpc.aio

from intertie.base.interfaces import Clock
from intertie.identity.load import IdentityDirectory
from intertie.transport.channel import ChannelOptions
from intertie.transport.channels import Channels
from serverlib.rpc.expiry import export_expiry
from serverlib.telemetry.metrics import CHANNELS_REBUILT
from serverlib.telemetry.registry import Metrics


def monitored_channels(
    identity: IdentityDirectory,
    clock: Clock,
    metrics: Metrics,
    *,
    options: ChannelOptions = ChannelOptions(),
    wrap: Callable[[grpc.aio.Channel], grpc.aio.Channel] = lambda channel: channel,
) -> Channels:
    """Return channels that count their rebuilds and export when their certificate expires."""
    export_expiry(metrics, identity)

    def count_rebuild() -> None:
        metrics.counter(CHANNELS_REBUILT).inc()

    return Channels(identity, clock, options=options, on_rebuild=count_rebuild, wrap=wrap)
