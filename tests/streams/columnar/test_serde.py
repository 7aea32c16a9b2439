"""Values are read one by one or in one call, with the same result."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.streams.columnar.records import from_lists
from moldau.streams.columnar.serde import Broken, ValueSerde, key_of
from moldau.streams.dsl.values.schema import value_type


class Row(msgspec.Struct):
    a: int


FORMAT = ValueSerde(value_type(Row))
TEXTS = st.sampled_from([b'{"a":1}', b'{"a":\n2}', b' {"a":3}\n', b'{"a":4}\n{"a":5}', b"", b"\n", b'{"a":"x"}', b"{}"])


@given(st.lists(TEXTS, min_size=1, max_size=6))
def test_a_batch_decodes_like_its_single_values(values: list[bytes]) -> None:
    expected: list[Row] = []
    for index, value in enumerate(values):
        try:
            expected.append(msgspec.json.decode(value, type=Row))
        except msgspec.MsgspecError:
            with pytest.raises(Broken) as broken:
                FORMAT.decode(values)
            assert broken.value.index == index
            return
    assert FORMAT.decode(values) == expected


def test_strings_bytes_and_numbers_are_encoded_and_decoded() -> None:
    text, octets, number = (ValueSerde(value_type(kind)) for kind in (str, bytes, int))
    assert text.decode([b"a\nb", "ü".encode()]) == ["a\nb", "ü"]
    assert text.encode("ü") == "ü".encode()
    assert octets.decode([b"\xff"]) == [b"\xff"]
    assert number.decode([number.encode(7)]) == [7]
    with pytest.raises(Broken, match="utf-8"):
        text.decode([b"\xff"])


def test_group_keys_are_text_or_a_json_list() -> None:
    assert key_of(["ü"]) == "ü".encode()
    assert key_of([7]) == b"7"
    assert key_of(["a", 7]) == b'["a",7]'


@pytest.mark.parametrize(
    "others", [[b""], [b" "], [b'{"a":', b"3}"], [b'{"a": ', b"3}"], [b'{"a"', b":3}"], [b'{"a":3', b"}"]]
)
def test_two_values_in_one_record_do_not_make_up_for_a_missing_one(others: list[bytes]) -> None:
    values = [b'{"a":1}{"a":2}', *others, *[b'{"a":0}'] * 300]
    with pytest.raises(Broken):
        FORMAT.decode(values)
    assert FORMAT.decode_batch(from_lists(values, values, [0] * len(values), range(len(values)))) is None
