"""Read the run conditions that a peer of 0.6.1 sends.

Its field `conditions` has only the older kinds. If there are others, `all_conditions` has the list.
It also reads a plain `conditions`, so this version writes only that.
"""

from typing import Any

from intertie.wire.generate import Read


def with_all_conditions(read: Read) -> Read:
    """Extend the reader of a message that has both fields."""

    def read_all(message: Any) -> Any:  # noqa: ANN401 - as `Read`
        if not message.all_conditions:
            return read(message)
        joined = type(message)()
        joined.CopyFrom(message)
        del joined.conditions[:]
        joined.conditions.extend(message.all_conditions)
        return read(joined)

    return read_all
