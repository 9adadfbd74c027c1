"""The keys of the gRPC metadata that clients send."""

CLOCK_KEY = "intertie-utc-ms"
"""Request metadata: the client's UTC time in milliseconds and its range of protocol versions, as
in `1800000000000;protocol=2-2`. It is optional. Both share a key so that a server of protocol 1,
which accepts only a number here, refuses the call."""

CAPABILITY_KEY = "intertie-capability-bin"
"""Request metadata: the signed capability."""

GATEWAY_KEY = "intertie-gateway-bin"
"""Request metadata on the socket of a run: the value of `CallStart.gateway`."""

STREAM_OWNER_KEY = "intertie-stream-owner"
"""Request metadata: a random ID of the process that opened a debug session."""
EXTEND_METHOD = "/grpc.health.v1.Health/Check"
"""A call of this method with a `STREAM_OWNER_KEY` moves that owner's open streams to the caller's
renewed certificate. Every server has the method."""
