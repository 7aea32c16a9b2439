"""What is a pattern and what is none: RE2's syntax. `test_regex_against_re2` compares thousands with RE2/J itself."""

from __future__ import annotations

import string

import pytest

from moldau.core.coordinators.group.regex import syntax
from moldau.core.coordinators.group.regex.syntax import (
    ASCII,
    OTHERS,
    Assertion,
    BadPattern,
    CharSet,
    Concatenation,
    Repetition,
    parse,
)


def characters(pattern: str) -> str:
    """What a pattern of one character stands for."""
    node = parse(pattern)
    assert isinstance(node, CharSet)
    beyond = "\N{SNOWMAN}" if node.mask & OTHERS else ""
    return "".join(character for code, character in enumerate(ASCII) if node.mask >> code & 1) + beyond


@pytest.mark.parametrize(
    ("pattern", "meant"),
    [
        (".", "".join(ASCII) + "\N{SNOWMAN}"),
        ("a", "a"),
        ("(?i:a)", "Aa"),
        (r"\.", "."),
        (r"\141", "a"),
        (r"\x61", "a"),
        (r"\x{61}", "a"),
        (r"\d", "0123456789"),
        ("[]a]", "]a"),
        ("[a-c-]", "abc-"),
        (r"[^\w\x00-\x2c\x{2f}-\x{10ffff}]", ".-"),
        ("[[:digit:]_]", "0123456789_"),
        ("[[:punct:]]", string.punctuation),
        (r"[^\P{Nd}]", "0123456789"),
        (r"\p{^P}", set(ASCII) - set(string.punctuation) | set("$+<=>^`|~") | {"\N{SNOWMAN}"}),
        ("(?i)[x-z]", "XYZxyz"),
        ("(?i:\N{KELVIN SIGN})", "Kk"),
        ("\N{SNOWMAN}", ""),
    ],
)
def test_character_classes_contain_the_expected_characters(pattern: str, meant: str) -> None:
    assert set(characters(pattern)) == set(meant)


def test_concatenations_and_repetitions_are_parsed_into_a_tree() -> None:
    a, b = parse("a"), parse("b")
    assert parse("ab*?") == Concatenation((a, Repetition(b, 0, None)))
    assert parse("(ab){2,}") == Repetition(Concatenation((a, b)), 2, None)
    assert parse(r"\Qa+\E{3}") == Concatenation((a, Repetition(parse("[+]"), 3, 3)))
    assert parse("^a$") == Concatenation((Assertion("start"), a, Assertion("end")))
    assert parse("a{,2}") == Concatenation((a, *(parse(each) for each in ("[{]", ",", "2", "[}]"))))


def test_the_flag_for_case_ends_with_its_group() -> None:
    assert parse("((?i)a)a") == Concatenation((parse("(?i)a"), parse("a")))
    assert parse("(?i)a(?-i)a") == parse("((?i)a)a")


NONE = r"[ ( ) a** * a|+ a{2}{3} a{1001} a{3,2} [b-a] [[:no:]] \1 \Z \p{Nope} \ (?=a) (?<n>a)(?<n>b) [a-\d] (?i \p"


@pytest.mark.parametrize("pattern", NONE.split())
def test_an_invalid_pattern_is_rejected(pattern: str) -> None:
    with pytest.raises(BadPattern):
        parse(pattern)


def test_groups_within_groups_are_bounded() -> None:
    depth = syntax.DEPTH_MAX
    parse("(" * depth + ")" * depth)
    with pytest.raises(BadPattern, match="nested groups"):
        parse("(" * 1_000)


def test_length_and_numbers_are_bounded() -> None:
    for pattern, word in (("x" * 1_000_000, "longer"), ("a{" + "9" * 5_000 + "}", "repetitions")):
        with pytest.raises(BadPattern, match=word):
            parse(pattern)
