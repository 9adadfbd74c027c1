"""The traffic of a service and of its keys, as clients see it."""

from collections.abc import Mapping

from intertie.base.values import Value, field

MODEL_ENDPOINT = "v1"
"""`/PROJECT/v1` routes by model, so it takes the place of a service with this name."""


class ServiceTraffic(Value, frozen=True, kw_only=True):
    """The requests that callers sent to one region, and that finished in the last minute."""

    requests: int = 0
    errors: int = 0
    p50_ms: int = 0
    p95_ms: int = 0
    spills: Mapping[str, int] = field(default_factory=dict)


class KeyUsage(Value, frozen=True, kw_only=True):
    """The tokens of one key at one region. The sums do not include the `uncounted` requests."""

    key_sha256: str = ""
    since_ms: int = 0
    requests: int = 0
    uncounted: int = 0
    prompt_tokens: int = 0
    completion_tokens: int = 0
