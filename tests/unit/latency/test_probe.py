"""Wire format of probes and echoes."""

from hypothesis import given
from hypothesis import strategies as st

from intertie.rules.latency.probe import SIZE, echo, is_echo, probe

NONCES = st.binary(min_size=16, max_size=16)


@given(NONCES, NONCES)
def test_echo_matches_its_probe_and_has_same_size(nonce: bytes, other: bytes) -> None:
    sent = probe(nonce)
    answer = echo(sent)
    assert answer is not None
    assert len(answer) == len(sent) == SIZE
    assert is_echo(answer, nonce)
    assert is_echo(answer, other) == (nonce == other)


@given(NONCES)
def test_echo_is_not_echoed(nonce: bytes) -> None:
    answer = echo(probe(nonce))
    assert answer is not None
    assert echo(answer) is None


@given(st.binary(max_size=60))
def test_other_datagrams_are_ignored(datagram: bytes) -> None:
    assert echo(datagram) is None
