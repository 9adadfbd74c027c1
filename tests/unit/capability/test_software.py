"""Matching of software requirements."""

import itertools

import pytest

from serverlib.rules.capability.software import satisfies_software

NODE = {"cuda": "12.4", "driver": "550.54.15", "python": "3.11.2", "odd": "unknown"}


@pytest.mark.parametrize(
    "condition",
    ["cuda", "cuda>=12", "cuda >= 12.4", "cuda==12.4.0", "cuda<13", "driver>550.54.9", "odd"],
)
def test_requirement_is_satisfied(condition: str) -> None:
    assert satisfies_software([condition], NODE)


@pytest.mark.parametrize(
    "condition",
    ["cann", "cuda>=12.5", "cuda==12", "cuda>12.4", "odd>=1", "cuda=>12", "Cuda", "cuda<=11.9"],
)
def test_requirement_is_not_satisfied(condition: str) -> None:
    assert not satisfies_software([condition], NODE)


def test_all_requirements_must_be_satisfied() -> None:
    assert satisfies_software([], {})
    assert satisfies_software(["cuda", "python>=3.11"], NODE)
    assert not satisfies_software(["cuda", "python>=3.12"], NODE)


def test_a_version_with_more_digits_than_int_accepts_is_compared() -> None:
    """A region chooses the versions in its summary, and the router compares them."""
    assert satisfies_software(["cuda>=012.0"], {"cuda": "9" * 5_000})


@pytest.mark.parametrize("op", [">=", "<=", ">", "<", "=="])
def test_a_list_is_satisfied_only_if_each_requirement_is(op: str) -> None:
    for versions in itertools.product(("9", "12.4", "12.4.0", "12.10"), repeat=3):
        conditions = [f"cuda{op}{version}" for version in versions]
        each = all(satisfies_software([condition], NODE) for condition in conditions)
        assert satisfies_software(conditions, NODE) == each, conditions
