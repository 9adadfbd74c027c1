"""The number of examples in property tests."""

import os


def examples(count: int) -> int:
    """Return `count` in `make test-all` and `make explore`, and a quarter of it otherwise."""
    is_thorough = os.environ.keys() & {"INTERTIE_TEST_THOROUGH", "INTERTIE_TEST_EXPLORE"}
    return count if is_thorough else count // 4
