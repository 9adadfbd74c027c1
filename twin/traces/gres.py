"""Read Slurm's names for GPUs and their parts: MIG instances, shards and MPS (gres.conf(5))."""

import re
from collections import Counter
from collections.abc import Mapping

SHARED = ("shard", "mps")
"""The resources that divide a GPU into a number of units that the administrator chooses."""
_ENTRY = re.compile(
    r"\b(gpu|shard|mps|7696487)(?::(?!\d+K?(?:[,(]|$))([^:,(=]+))?(?:[:=](\d+)(K?))?(?![\w.])"
)
"""`gpu:a100:4`. Old versions print a numeric ID instead of `gpu`."""
_PROFILE = re.compile(r"(?i)(?:mig[_ -]?)?(?<!\d)(?:([1-7])c[._])?([1-7])g[._-]?(\d+)gb?")
"""A profile of NVIDIA's MIG User Guide. `1c.2g.10gb` is one of the two slices of `2g.10gb`."""
_FOUR_SLICES = {(1, 6), (2, 12), (4, 24), (2, 48), (4, 96)}
"""Slices and GB of the profiles that exist only on devices with four slices. Others have seven."""


def parse_gres(text: str) -> Counter[tuple[str, str]]:
    """Return the counts in `gpu:a100:4(S:0),shard:32`, by resource and type."""
    counts = Counter[tuple[str, str]]()
    for name, kind, count, kilo in _ENTRY.findall(text.replace(":(null)", "")):
        counts[name if name in SHARED else "gpu", kind] += int(count or 1) * (1024 if kilo else 1)
    return counts


def split_type(kind: str) -> tuple[str, float]:
    """Return the model in a type such as `a100_3g.20gb`, and its part of a device's slices."""
    profile = _PROFILE.search(kind)
    if profile is None:
        return kind, 1.0
    model = kind[: profile.start()].rstrip("_-. ")
    has_four = (int(profile[2]), int(profile[3])) in _FOUR_SLICES or "6000" in model
    return model, int(profile[1] or profile[2]) / (4 if has_four else 7)


def count_gpus(counts: Mapping[tuple[str, str], float]) -> float:
    """Return the physical GPUs of a TRES list. Its entry without a type includes those with one."""
    typed = {kind: count for (name, kind), count in counts.items() if name == "gpu" and kind}
    others = max(0, counts.get(("gpu", ""), 0) - sum(typed.values()))
    return round(others + sum(count * split_type(kind)[1] for kind, count in typed.items()), 9)


def count_shared(counts: Mapping[tuple[str, str], float]) -> dict[str, float]:
    """Return the units of each of `SHARED` that a TRES list has."""
    units = {}
    for resource in SHARED:
        typed = sum(count for (name, kind), count in counts.items() if name == resource and kind)
        if total := max(typed, counts.get((resource, ""), 0)):
            units[resource] = total
    return units


def models_of(counts: Mapping[tuple[str, str], float]) -> tuple[str, ...]:
    """Return the device models that a TRES list names."""
    models = (split_type(kind)[0] for (_, kind), count in counts.items() if count)
    return tuple(dict.fromkeys(filter(None, models)))
