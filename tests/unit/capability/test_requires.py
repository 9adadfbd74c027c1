"""Syntax and evaluation of tag requirements."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.model.requires import Requirement, parse_requirement, requirement_error
from intertie.model.tags import TAGS, Choice, Flag, Level, Number

NODE = {
    "interconnect": "nvlink",
    "deployment": "bare_metal",
    "long_run": "true",
    "high_concurrency": "false",
    "device_bf16": "989",
    "device_architecture": "hopper",
}


@pytest.mark.parametrize(
    "text",
    [
        "long_run",
        "long_run=true",
        "long_run == true",
        "high_concurrency != true",
        "interconnect>=nvlink",
        "interconnect >= pcie",
        "interconnect<nvswitch",
        "interconnect==xgmi",  # same rank as nvlink
        "deployment in (bare_metal, vm)",
        "deployment in(bare_metal)",
        "device_bf16>=312.5",
        "device_architecture==hopper",
    ],
)
def test_requirement_is_satisfied(text: str) -> None:
    assert requirement_error(text) == ""
    assert parse_requirement(text).is_satisfied_by(NODE)


@pytest.mark.parametrize(
    "text",
    [
        "high_concurrency",
        "interconnect>=nvswitch",
        "deployment in (vm, container)",
        "device_bf16>989",
        "device_architecture!=hopper",
        "sovereign",  # the tag is absent
        "sovereign!=true",  # an absent tag satisfies nothing
    ],
)
def test_requirement_is_not_satisfied(text: str) -> None:
    assert requirement_error(text) == ""
    assert not parse_requirement(text).is_satisfied_by(NODE)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("interconect>=nvlink", "unknown tag interconect; the nearest is interconnect"),
        ("interconnect>=nvlnk", "the nearest is nvlink"),
        ("deployment>=vm", "the values of deployment are not ordered; use ==, != or in"),
        ("long_run>true", "long_run are not ordered"),
        ("long_run==yes", "long_run must be one of true, false, not yes"),
        (
            "device_bf16>=fast",
            "device_bf16 must be a number of TFLOPS, for example device_bf16>=100",
        ),
        ("device_bf16>=1e9", "device_bf16 must be a number"),
        ("interconnect>=", "is not a valid requirement"),
        ("", "is not a valid requirement"),
        ("interconnect>=nvlink long_run", "is not a valid requirement"),
        ("deployment in ()", "is not a valid requirement"),
        ("__import__('os')", "is not a valid requirement"),
    ],
)
def test_invalid_requirement_has_helpful_error(text: str, message: str) -> None:
    assert message in requirement_error(text)
    with pytest.raises(ValueError, match=re.escape(message)):
        parse_requirement(text)


WORDS = {
    name: tag.type.values if isinstance(tag.type, Choice | Level) else ("true", "false")
    for name, tag in TAGS.items()
    if isinstance(tag.type, Choice | Level | Flag)
}


@st.composite
def comparisons(draw: st.DrawFn) -> tuple[str, str, str]:
    name = draw(st.sampled_from(sorted(WORDS)))
    return name, draw(st.sampled_from(WORDS[name])), draw(st.sampled_from(WORDS[name]))


@given(comparisons())
def test_equal_and_not_equal_are_opposites(
    case: tuple[str, str, str],
) -> None:
    name, have, need = case
    equal = parse_requirement(f"{name}=={need}").is_satisfied_by({name: have})
    assert parse_requirement(f"{name}!={need}").is_satisfied_by({name: have}) is not equal


@given(comparisons())
def test_order_comparisons_are_consistent(case: tuple[str, str, str]) -> None:
    name, have, need = case
    if isinstance(TAGS[name].type, Level):
        at_least = parse_requirement(f"{name}>={need}").is_satisfied_by({name: have})
        assert parse_requirement(f"{name}<{need}").is_satisfied_by({name: have}) is not at_least
        assert parse_requirement(f"{name}>{need}").is_satisfied_by({name: have}) <= at_least


@given(st.text(max_size=40))
def test_arbitrary_text_is_parsed_or_rejected(text: str) -> None:
    if not requirement_error(text):
        assert isinstance(parse_requirement(text), Requirement)
        assert requirement_error(str(parse_requirement(text))) == ""


def test_invalid_node_value_satisfies_nothing() -> None:
    assert not parse_requirement("interconnect>=pcie").is_satisfied_by(
        {"interconnect": "telepathy"}
    )
    assert not parse_requirement("device_bf16>=1").is_satisfied_by({"device_bf16": "many"})


def test_every_tag_has_a_description() -> None:
    for name, tag in TAGS.items():
        assert tag.text.endswith("."), name
        if isinstance(tag.type, Number):
            assert tag.type.unit, name
