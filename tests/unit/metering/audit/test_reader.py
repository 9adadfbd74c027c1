"""The fast record reader agrees with the reference parser."""

from collections.abc import Callable
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from intertie.billing.metering import records
from intertie.billing.metering.audit.reader import MAX_PATTERNS, RecordReader
from intertie.billing.metering.errors import MeteringError
from regional.domain import metering_records
from tests.support.metering import LogBuilder

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=8)


def outcome(read: Callable[[bytes], Any], leaf: bytes) -> object:
    try:
        return list(read(leaf).items())
    except MeteringError as exc:
        return exc.code


@given(data=st.data())
def test_readers_agree_on_mutated_bytes(data: st.DataObject) -> None:
    builder = LogBuilder()
    reader = RecordReader()
    leaf = metering_records.seal(builder.usage(), seq=0, recorded_ms=1, salt="0" * 32)
    assert reader.read(leaf) == records.parse_record(leaf)
    for _ in range(4):
        at = data.draw(st.integers(0, len(leaf)))
        end = data.draw(st.integers(at, min(at + 3, len(leaf))))
        middle = data.draw(TEXTS.map(str.encode) | st.binary(max_size=2))
        modified = leaf[:at] + middle + leaf[end:]
        assert outcome(reader.read, modified) == outcome(records.parse_record, modified)


@given(data=st.data())
def test_readers_agree_on_mutated_values(data: st.DataObject) -> None:
    builder = LogBuilder()
    reader = RecordReader()
    body = builder.usage() | {"model": "H200", "class": "spot"}
    reader.read(metering_records.seal(body, seq=0, recorded_ms=1, salt="0" * 32))
    name = data.draw(st.sampled_from(sorted(body)))
    value = data.draw(
        st.integers(-5, 2**53 - 1) | st.booleans() | st.text('a\\"é/~ 0.', max_size=4)
    )
    leaf = metering_records.seal(body | {name: value}, seq=0, recorded_ms=1, salt="0" * 32)
    assert outcome(reader.read, leaf) == outcome(records.parse_record, leaf)


def test_pattern_cache_is_bounded(builder: LogBuilder) -> None:
    reader = RecordReader()
    names = ["model", "isolation", "class", "evidence_sha256"]
    for mask in range(16):
        extra = {name: "ab" * 32 for bit, name in enumerate(names) if mask >> bit & 1}
        leaf = metering_records.seal(builder.usage() | extra, seq=0, recorded_ms=1, salt="0" * 32)
        for _ in range(2):
            assert reader.read(leaf) == records.parse_record(leaf)
    assert len(reader._patterns) == MAX_PATTERNS
    heartbeat = metering_records.seal(
        metering_records.heartbeat("r1", 1), seq=0, recorded_ms=1, salt="0" * 32
    )
    assert reader.read(heartbeat) == records.parse_record(heartbeat)
