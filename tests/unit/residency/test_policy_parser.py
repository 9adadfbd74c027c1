"""Parsing, validation and canonical encoding of policy files."""

from pathlib import Path

import pytest

from federation.domain.tasks.residency_checks import check_against
from intertie.errors import CallerError
from intertie.formats.policy_file import (
    dump_policy,
    evaluate_cases,
    load_cases,
    load_policy,
    parse_policy,
    policy_schema,
)
from intertie.model.spec import DataItem, Residency, RunSpec, TaskSpec
from intertie.rules.residency import EMPTY_POLICY, NO_POLICY, OnDeny
from intertie.rules.residency.parser import decode_policy

EXAMPLES = Path(__file__).resolve().parents[3] / "examples"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("zones: {EU: [DE, FRA]}", "policy.yaml:1: zones.EU[1]: 'FRA' is not a jurisdiction path"),
        ("zones:\n  EU: [XX]", "policy.yaml:2: zones.EU[0]: XX: ISO 3166-1 has no country XX"),
        ("zones: {EU: [DE], A: [EUU]}", "the nearest is EU"),
        ("zones: {CN: [DE]}", "CN is an ISO 3166-1 country"),
        ("zones: {E U: [DE]}", "a zone name may contain"),
        ("zonse: {}", "unknown field; the nearest is zones"),
        (
            "data_classes: {personal: x}\ntransfers:\n- {name: a, data: personel, from: DE, to: D}",
            (
                "policy.yaml:3: transfers[0].data[0]: unknown data class 'personel'; the nearest is"
                " personal"
            ),
        ),
        ("transfers: [{name: a}]", "transfers[0].from: is required"),
        ("transfers: {}", "must be a list"),
        ("zones: []", "must be a mapping"),
        (
            "data_classes: {p: x}\ntransfers:\n- {name: a, data: p, from: DE, to: DE, expires: no}",
            "policy.yaml:3: transfers[0].expires: 'no' is not a date",
        ),
        (
            (
                "data_classes: {p: x}\ntransfers:\n- {name: a, data: p, from: DE, to: DE}\n"
                "- {name: a, data: p, from: DE, to: DE}"
            ),
            "policy.yaml:4: transfers[1].name: the rule name 'a' is already used",
        ),
        ("zones: {A: [DE], A: [FR]}", "policy.yaml:1"),
        ("on_deny: mvoe", "on_deny: must be one of keep, move, stop; the nearest is move"),
        ("on_deny: [move]", "on_deny: must be one of keep, move, stop"),
    ],
)
def test_error_reports_line_path_and_suggestion(text: str, message: str) -> None:
    with pytest.raises(CallerError) as caught:
        parse_policy(text.encode())
    assert message in str(caught.value)


def test_on_deny_is_part_of_the_policy() -> None:
    kept, moved = (
        parse_policy(text) for text in (b"zones: {A: [DE]}\n", b"zones: {A: [DE]}\non_deny: move\n")
    )
    assert (kept.on_deny, moved.on_deny) == (OnDeny.KEEP, OnDeny.MOVE)
    assert kept.sha256 != moved.sha256
    assert "on_deny" not in kept.to_fields()
    assert decode_policy(moved.canonical) == moved
    assert parse_policy(dump_policy(moved).encode()) == moved
    assert parse_policy(b"on_deny: stop\n").is_set


def test_zone_may_include_earlier_zones() -> None:
    policy = parse_policy(b'zones: {EU: [DE, FR], EEA: [EU, IS, "NO"]}')
    assert {zone.name: zone.paths for zone in policy.zones}["EEA"] == ("DE", "FR", "IS", "NO")


def test_policy_round_trips_through_bytes_and_file() -> None:
    policy = load_policy(EXAMPLES / "policy.yaml")
    assert decode_policy(policy.canonical) == policy
    assert parse_policy(dump_policy(policy).encode()) == policy
    assert policy.sha256 != NO_POLICY


def test_empty_bytes_are_empty_policy_and_non_canonical_bytes_are_rejected() -> None:
    assert decode_policy(b"") is EMPTY_POLICY
    assert EMPTY_POLICY.sha256 == NO_POLICY
    for data in (b"{", b"[]", b'{"zones": {}}', b"[" * 100_000):
        with pytest.raises(CallerError):
            decode_policy(data)


def test_example_policy_passes_its_cases() -> None:
    cases = load_cases(EXAMPLES / "policy-cases.yaml")
    results = evaluate_cases(load_policy(EXAMPLES / "policy.yaml"), cases, "2026-12-01")
    assert len(results) > 20
    assert [each.number for each in results if not each.passed] == []


def test_policy_with_5000_rules_is_parsed() -> None:
    rules = "\n".join(f"- {{name: r{i}, data: p, from: DE, to: DE}}" for i in range(5_000))
    assert len(parse_policy(f"data_classes: {{p: x}}\ntransfers:\n{rules}".encode()).rules) == 5_000


def test_schema_lists_every_rule_field() -> None:
    rule = policy_schema()["properties"]["transfers"]["items"]["properties"]
    assert set(rule) == {"name", "data", "from", "to", "except", "basis", "reference", "expires"}


def _spec(residency: Residency, *items: DataItem) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), residency=residency, data=items)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (_spec(Residency(within=("EEAA",))), "residency.within[0]: 'EEAA' is neither a zone"),
        (_spec(Residency(within=("EEAA",))), "intertie admin policy set FILE"),
        (_spec(Residency(not_within=("EEAA",))), "the nearest is EEA"),
        (_spec(Residency(data_class="personl")), "the nearest is personal"),
        (
            _spec(Residency(), DataItem(name="d", at=("DE",), data_class="nosuch")),
            "data[0].data_class: the policy has no data class 'nosuch'",
        ),
        (
            _spec(Residency(within=("EU",), not_within=("EEA",))),
            "residency.within[0]: residency.not_within excludes all of EU",
        ),
    ],
)
def test_spec_with_unknown_zone_or_class_is_rejected(spec: TaskSpec, message: str) -> None:
    with pytest.raises(CallerError) as caught:
        check_against(load_policy(EXAMPLES / "policy.yaml"), spec)
    assert message in str(caught.value)


def test_spec_with_known_zones_and_classes_is_accepted() -> None:
    spec = _spec(Residency(within=("EEA", "CN/CN-JS"), not_within=("DE",), data_class="personal"))
    check_against(load_policy(EXAMPLES / "policy.yaml"), spec)
