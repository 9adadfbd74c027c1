"""Make parts of the spec look new, as if version 0.6.1 had lacked them."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from intertie.model import features
from intertie.model.base_features import base_features


@contextmanager
def as_new_features(*parts: str, **named: features.UsesFeature) -> Iterator[None]:
    """`parts` are like `RunSpec.shell` or `Objective.cost`. `named` become named features."""
    base = frozenset(each for each in base_features() if ".".join(each) not in parts)
    with (
        patch.object(features, "base_features", return_value=base),
        patch.object(features, "NAMED_FEATURES", named),
    ):
        _clear_caches()
        try:
            yield
        finally:
            _clear_caches()


def _clear_caches() -> None:
    features._features.cache_clear()
    features.declared_features.cache_clear()
