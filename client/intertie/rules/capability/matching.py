"""Match the device model that a task or a price names against a device."""

import re
from collections.abc import Sequence
from functools import lru_cache

_WORD = re.compile(r"[a-z]{3,}(?=[0-9])|[a-z0-9]+")


@lru_cache(maxsize=4096)
def _words(name: str) -> frozenset[str]:
    return frozenset(_WORD.findall(name.lower()))


@lru_cache(maxsize=4096)
def _model_words(model: str) -> frozenset[str]:
    """Add the family of an Ascend chip, so that `910B` matches `Ascend 910B3`."""
    return _words(model).union(re.findall(r"[39]10[a-z](?=[0-9])", model.lower()))


def model_matches(accepted: Sequence[str], model: str) -> bool:
    """Return whether the model name that a driver reports is one of the accepted models.

    Every word of an accepted name must be a word of the model, in any case and order. `h100` and
    `H100-80GB` match `NVIDIA H100 80GB HBM3`; `A10` does not match `A100`. No names accept all.
    """
    return not accepted or _any_model_matches(tuple(accepted), model)


@lru_cache(maxsize=1024)
def _any_model_matches(accepted: tuple[str, ...], model: str) -> bool:
    words = _model_words(model)
    return any(_words(name) <= words for name in accepted)
