"""Levenshtein distance: a fast implementation, and a reference implementation to test it."""

from functools import cache


def distance(left: str, right: str) -> int:
    """Return the minimum number of insertions, deletions and substitutions between two strings."""
    above = list(range(len(right) + 1))
    for i, a in enumerate(left, start=1):
        row = [i]
        for j, b in enumerate(right, start=1):
            row.append(min(above[j] + 1, row[j - 1] + 1, above[j - 1] + (a != b)))
        above = row
    return above[-1]


@cache
def by_definition(left: str, right: str) -> int:
    """Compute the distance with the recursive textbook definition."""
    if not left or not right:
        return len(left) + len(right)
    return min(
        by_definition(left[1:], right) + 1,
        by_definition(left, right[1:]) + 1,
        by_definition(left[1:], right[1:]) + (left[0] != right[0]),
    )
