"""What a peer understands while a federation is upgraded (docs/operate/upgrade.md).

Protobuf drops unknown fields, so the newer side must not send what the older one would ignore or
misread. A peer that announces no feature level has level 1. Version 0.3 has level 2.
"""

from intertie.model.requires import LINKS, OUTDATED_AGENT, parse_requirement, requirement_error
from intertie.model.spec import Kind, ServiceSpec, TaskSpec
from intertie.model.tags import NUMBER_FORMATS

FEATURE_LEVEL = 2
"""The level of this code. Clients send it in the requests whose responses depend on it."""
LEVEL_2 = "feature_level_2"
"""The feature in the hello of a region or an agent that has at least level 2."""
UPGRADE_REGION = "Ask its operator to upgrade the region to version 0.3."

_TAGS = frozenset({*NUMBER_FORMATS, "device_fp16", LINKS, OUTDATED_AGENT})
_VARIANT_FIELDS = ("name", "python", "setup", "env", "gang", "speed")
_SERVICE_FIELDS = ("models", "affinity", "public", "cors", "websockets")
_SERVICE_DEFAULTS = ServiceSpec()


def level_2_field(spec: TaskSpec) -> str:
    """Return a field of the spec that a region of level 1 cannot run, or "" if there is none."""
    if spec.kind is Kind.WORKSPACE:
        return "kind: workspace"
    if spec.connect:
        return "connect"
    if spec.placement.spread:
        return "placement.spread"
    for index, variant in enumerate(spec.run.variants):
        if variant.when.requires:
            return f"run.variants[{index}].when.requires"
        for name in _VARIANT_FIELDS:
            if getattr(variant, name):
                return f"run.variants[{index}].{name}"
    for name in _SERVICE_FIELDS if spec.service else ():
        if getattr(spec.service, name) != getattr(_SERVICE_DEFAULTS, name):
            return f"service.{name}"
    for text in spec.requires:
        if not requirement_error(text) and parse_requirement(text).name in _TAGS:
            return f"requires: {parse_requirement(text).name}"
    return ""


def is_level_2_record(leaf: bytes) -> bool:
    """Return whether a verifier of level 1 would report this valid metering record as malformed."""
    return b'"grid_mg_per_kwh":' in leaf or b'"net.link_bytes"' in leaf
