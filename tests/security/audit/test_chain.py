"""A line holds itself and the one before."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.security.audit.chain import GENESIS_HASH, chain_event, read
from tests.support.scale import examples

EVENT = b'{"id":"1","data":{"name":"a\\",\\"chain\\":\\"x"}}'


def test_a_line_is_json_and_is_read_as_it_was_sealed() -> None:
    line, chain = chain_event(EVENT, 7, GENESIS_HASH)
    told = json.loads(line)
    assert (told["sequence"], told["chain"]) == ("7".zfill(20), chain)
    link = read(line[:-1])
    assert link is not None
    assert (link.sequence, link.chain) == (7, chain)
    assert link.holds(GENESIS_HASH)
    assert not link.holds(chain)


@pytest.mark.slow
@settings(max_examples=examples(100))
@given(st.data())
def test_any_changed_byte_breaks_the_chain(data: st.DataObject) -> None:
    line, _ = chain_event(EVENT, 7, GENESIS_HASH)
    at = data.draw(st.integers(0, len(line) - 2))
    byte = data.draw(st.integers(0, 255).filter(lambda value: value != line[at]))
    link = read(line[:at] + bytes([byte]) + line[at + 1 : -1])
    assert link is None or not link.holds(GENESIS_HASH)
