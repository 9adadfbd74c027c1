"""Every mapped class round-trips through serialized protobuf."""

from collections.abc import Callable
from typing import Any, get_args

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from intertie.wire import failures, pool, tasks
from intertie.wire.mapping import Mapper
from serverlib.model.agent_session import FromAgent, FromRegionToAgent
from serverlib.model.federation_session import FromFederation, FromRegion
from serverlib.wire import agent, federation_session
from serverlib.wire.oneof import OneOf
from tests.support.converters import all_converters
from tests.support.properties import examples

MAPPERS: list[Mapper[Any, Any]] = [
    value
    for module in (tasks, pool, failures)
    for value in vars(module).values()
    if isinstance(value, Mapper)
]
UNIONS: list[OneOf[Any, Any]] = [
    federation_session.FROM_REGION,
    federation_session.FROM_FEDERATION,
    agent.FROM_AGENT,
    agent.FROM_SCHEDULER,
]
MEMBERS = [(union, mapper) for union in UNIONS for mapper in union.mappers.values()]

NAMES = [mapper.model.__name__ for _, mapper in MEMBERS]

Values = Callable[[Any], st.SearchStrategy[Any]]


def through_bytes(message: Message) -> Message:
    return type(message).FromString(message.SerializeToString())


def test_every_class_matches_its_message() -> None:
    """Converters are compiled on first use, so nothing else would find a mismatch in a rare one."""
    for converters in all_converters():
        assert callable(converters.read)
        assert callable(converters.write)


@pytest.mark.parametrize("mapper", MAPPERS, ids=lambda m: m.model.__name__)
def test_value_round_trips_through_its_message(mapper: Mapper[Any, Any], values: Values) -> None:
    @settings(max_examples=examples(30))
    @given(values(mapper.model))
    def round_trips(value: object) -> None:
        assert mapper.from_pb(through_bytes(mapper.to_pb(value))) == value

    round_trips()


@pytest.mark.parametrize(
    ("union", "mapper"), MEMBERS, ids=lambda v: v.model.__name__ if isinstance(v, Mapper) else ""
)
def test_session_message_round_trips_through_its_envelope(
    union: OneOf[Any, Any], mapper: Mapper[Any, Any], values: Values
) -> None:
    @settings(max_examples=examples(30))
    @given(values(mapper.model))
    def round_trips(value: object) -> None:
        assert union.from_pb(through_bytes(union.to_pb(value))) == value

    round_trips()


@pytest.mark.parametrize(
    ("union", "members"),
    [
        (federation_session.FROM_REGION, FromRegion),
        (federation_session.FROM_FEDERATION, FromFederation),
        (agent.FROM_AGENT, FromAgent),
        (agent.FROM_SCHEDULER, FromRegionToAgent),
    ],
)
def test_every_session_message_has_a_mapper(union: OneOf[Any, Any], members: object) -> None:
    assert {mapper.model for mapper in union.mappers.values()} == set(get_args(members))
