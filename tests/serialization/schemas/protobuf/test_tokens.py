"""The words of a `.proto` text."""

import pytest

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.protobuf.tokens import ProtoTokens


def test_adjacent_strings_are_joined_and_unescaped() -> None:
    assert ProtoTokens(r""""a\n" /* x */ 'b\x41\101\u00fc' // end""").data() == b"a\nbAA\xc3\xbc"


def test_numbers_have_three_bases() -> None:
    tokens = ProtoTokens("10 0x1F 017 -5 0")
    assert [tokens.integer() for _ in range(5)] == [10, 31, 15, -5, 0]


def test_a_block_is_taken_whole() -> None:
    tokens = ProtoTokens('{ a { b: "}" }\n c: 1 } x')
    assert tokens.block() == 'a { b: "}" } c: 1'
    assert tokens.name() == "x"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\n\n$", "line 3: unexpected '\\$'"),
        ('"a', "unexpected"),
        ("\n1.5", "line 2: expected a whole number, got 1.5"),
    ],
)
def test_mistakes_are_named_with_their_line(text: str, message: str) -> None:
    with pytest.raises(SchemaError, match=message):
        ProtoTokens(text).integer()


def test_comments_end_with_any_kind_of_line() -> None:
    for end in ("\n", "\r\n", "\r"):
        tokens = ProtoTokens(f"// a{end}message")
        assert tokens.name() == "message"
