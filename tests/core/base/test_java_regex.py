"""Expressions match as in java.util.regex, which also checks the expected values."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterable, Sequence
from itertools import product
from random import Random

import pytest

from moldau.core.base.java_regex import compile_java
from tests.support import peer
from tests.support.requirements import need
from tests.support.scale import amount

# A pattern, a text that it matches, and one that it does not match.
CASES = [
    (r"shop\.(?!audit).*", "shop.orders", "shop.audit"),
    (r".*(?<!-dlq|-retry)", "mail", "mail-retry"),
    (r".*(?<=-eu|-asia)", "a-asia", "a-us"),
    (r"\Qa.b\E+\Q(", "a.bb(", "axb("),
    (r"(?<part>\w)-\k<part>\1", "a-aa", "a-ba"),
    (r"a(?i)b|c", "C", "Ab"),
    (r"((?i)a)b(?i:c(?-i)d)", "AbCd", "AbCD"),
    (r"(?i)éa", "éA", "Éa"),
    (r"(?iu)é\w", "Éa", "Éé"),
    (r"\w\d", "a1", "é1"),
    (r"(?U)\w\p{Lower}", "éé", "éÉ"),
    (r"[\w-.]+", "a-b.c", "a,b"),
    (r"[a-z&&[^b]]+", "ac", "ab"),
    (r"(?i)[^a[0-9]]", "b", "A"),
    (r"[]-a][a-][^]]", "^-x", "^-]"),
    (r"\p{Alpha}\P{Digit}\p{Punct}", "a-_", "é-_"),
    (r"\h\v\R", "\xa0\n\r\n", "\n\n\n"),
    (r"\x41\x{1F600}\uD83D\uDE00\0101\cA\e\N{DIGIT ONE}", "A😀😀A\x01\x1b1", "A"),
    ("(?x) a [b c] # comment\n \\  +", "ab  ", "a  "),
    (r"(ab)*+a?+.", "abac", "aba"),
    (r"a.", "ab", "a\r"),
    (r"\Aa$\s*\z", "a\r\n", "a\n\n"),
    (r"(?m)a$\s^b", "a\rb", "a b"),
    (r"\pL\p{IsLu}\p{IsAlphabetic}\p{javaLowerCase}", "éÉßa", "ééßa"),
]
PIECES = r"""a b A 1 - . \. ^ $ | * + ? *+ +? {2} {1,2} ( ( ) ) (?: (?! (?= (?> (?i) (?-i) (?s) (?m) (?d) (?<!a|bb) [ ]
    [^ [a-b] [^a] [\w&&[^b]] [^1[a]] \w \W \d \s \b \B \Z \z \Qa.\E \p{Lower} \P{Upper} (a|b)\1"""


def in_java(cases: Iterable[Sequence[str]]) -> list[str]:
    lines = "\n".join(",".join(text.encode().hex() for text in case) for case in cases)
    command = [need("java"), *peer.TOOL_JVM, str(peer.SOURCES / "MatchPatterns.java")]
    return subprocess.run(command, input=lines, capture_output=True, text=True, timeout=600, check=True).stdout.split()


def matches(pattern: str, *texts: str) -> str:
    return "".join("1" if compile_java(pattern).fullmatch(text) else "0" for text in texts)


@pytest.mark.essential
@pytest.mark.parametrize("case", CASES)
def test_an_expression_matches_as_in_java(case: tuple[str, ...]) -> None:
    assert matches(*case) == "10"


@pytest.mark.external
def test_java_confirms_the_expected_values() -> None:
    assert in_java(CASES) == ["10"] * len(CASES)


@pytest.mark.external
def test_random_expressions_match_as_in_java_or_are_rejected() -> None:
    random = Random(1)
    texts = ["".join(letters) for length in range(4) for letters in product("abA1.\r\n", repeat=length)]
    count = amount("java_patterns", test=2000, prove=50_000)
    patterns = ["".join(random.choices(PIECES.split(), k=random.randint(1, 6))) for _ in range(count)]
    rejected = []
    different = []
    for pattern, expected in zip(patterns, in_java([pattern, *texts] for pattern in patterns), strict=True):
        try:
            if expected != "invalid" and matches(pattern, *texts) != expected:
                different.append(pattern)
        except ValueError:
            rejected.append(pattern)
    assert different == []
    assert len(rejected) < count / 20  # mostly a count that repeats nothing, which Java ignores


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        (r"(?P<x>\p{Alpha})(?P=x)(?#twice)", "aa", "ab"),
        (r"a{,2}{x}", "aa{x}", "aaa{x}"),
        (r"(a)?(?(1)b|c)", "ab", "ac"),
        (r"(?a)[^[]\U00000041", "aA", "[A"),
        (r"logs-[[:digit:]]+", "logs-12", "logs-d"),
    ],
)
def test_the_syntax_of_earlier_releases_still_works(case: tuple[str, ...]) -> None:
    assert matches(*case) == "10"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        ("*.orders", "write .* for any text"),
        ("(a", "missing )"),
        ("[a", "ends within a character class"),
        (r"\X", r"\X is not supported"),
        (r"\p{IsGreek}", "Greek} is not supported"),
        ("(?<!a{1,3})b", "fixed-width"),
        ("a{99999999999}", "too large"),
        pytest.param("(" * 2000, "recursion", id="deep"),
    ],
)
def test_a_rejection_has_its_reason(pattern: str, reason: str) -> None:
    with pytest.raises(ValueError, match=re.escape(reason)):
        compile_java(pattern)
