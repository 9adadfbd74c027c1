"""Tests that the working tree opens a real state of each release.

`python -m tests.releases.make_state VERSION` uses a release through its commands, on hosts of the
test bed, and writes `tests/data/states/VERSION.tar.xz`. A state has two labs, `head` and `east`,
as a power cut has left them. In 0.6, `east` is a region of the head's federation. From 0.7 on, it
is a partner. All keys in it are throwaway keys.

The tests change nothing in a state. They unpack it on hosts that have the same names, addresses
and paths, and libfaketime sets the clock of those hosts to the minute after the power cut.
Each state is made with the date of `make_state.START`, more than ten years ago. So on the real
clock, all its certificates have already expired, and all its retention times have passed.
"""
