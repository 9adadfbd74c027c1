"""The number formats in which devices compute without emulation.

docs/tasks/number-formats.md names the source of each row. Add a row only with a source: a device
that is not listed is unknown, and satisfies no requirement on a format.
"""

import re
from functools import lru_cache

_HALF = ("fp16", "int8")
_BFLOAT = ("bf16", "fp16", "int8")
_AMPERE = ("bf16", "fp16", "tf32", "int8")
_ALL = ("fp8", *_AMPERE)

# Vendor, architectures, a pattern for models whose architecture is not reported, and formats.
_FAMILIES = (
    ("nvidia", ("blackwell", "hopper"), r"\b(G?B[23]00|GB10|G?H200|H100|H800|H20)\b", _ALL),
    ("nvidia", ("ada",), r"\b(L40S?|L20|L4|RTX [45]0[6-9]0|Ada|Blackwell)\b", _ALL),
    ("nvidia", ("ampere",), r"\b(A100|A800|A40|A30|A10G?|RTX (30[6-9]0|A[456]000))\b", _AMPERE),
    ("nvidia", ("turing", "volta"), r"\b(T4|V100S?|RTX 2080)\b", _HALF),
    ("amd", ("gfx942",), r"\bMI(300[AX]|325X)\b", _ALL),
    ("amd", ("gfx908", "gfx90a"), r"\bMI(100|210|250X?)\b", _BFLOAT),
    # Without a digit, 910B can also be a chip of the first generation, which lacks BF16.
    ("huawei", (), r"910(B[1-4]|C)", _BFLOAT),
    ("huawei", (), r"310P", _HALF),
    ("cambricon", (), r"\bMLU370\b", _BFLOAT),
)


@lru_cache(maxsize=256)
def number_formats(vendor: str, model: str, architecture: str = "") -> tuple[str, ...]:
    """Return a device's formats in the order of `NUMBER_FORMATS`, or () if they are unknown."""
    for maker, architectures, pattern, formats in _FAMILIES:
        if maker == vendor and (
            architecture in architectures or re.search(pattern, model, re.IGNORECASE)
        ):
            return formats
    return ()
