"""Regular expressions: the same answers as Python's, in bounded time."""

import re
from random import Random

import pytest

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.json_schema.patterns import compiled

PATTERNS = (
    "^a+$",
    "^(a+)+$",
    "^[a-z0-9]+(-[a-z0-9]+)*$",
    "a|b",
    "^(?!x)[a-z]{2,4}$",
    r"^\d{3}-\d{4}$",
    "",
    "^$",
    "x?y*z+",
    r"\bfo\b",
    "[^a-c]",
    "(ab|a)(bc|c)?$",
    "^.{3}$",
    r"[\w.]+@[\w]+",
    "^(a|b|)*c",
    "^[A-Z-]$",
    r"[\]x]",
    "(?:ab){2,}",
    "a{2}b{0,1}",
    "(?=.*a)(?=.*b)^[abc]+$",
    r"\Bo",
    r"^\S+ \D$",
    "a*?b",
    r"\x61\u0062",
)


@pytest.mark.essential
@pytest.mark.parametrize("source", PATTERNS)
def test_patterns_match_as_in_python(source: str) -> None:
    pattern = compiled(source)
    theirs = re.compile(source.replace("$", r"\Z"))
    random = Random(1)
    assert pattern is not None
    for _ in range(200):
        text = "".join(random.choice("abcxyzfo-1. @]A") for _ in range(random.randint(0, 8)))
        assert pattern.search(text) == bool(theirs.search(text)), text


def test_categories_of_characters_are_known() -> None:
    pattern = compiled(r"^\p{Lu}\P{L}$")
    assert pattern is not None
    assert pattern.search("Ä1")
    assert not pattern.search("ä1")


@pytest.mark.parametrize(
    "source", [r"(a)\1", "(?<=a)b", "(", "a++", "*", "(a", "a)", "[a", "(?i)a", "((a{999}){999}){999}"]
)
def test_unsupported_syntax_does_not_compile(source: str) -> None:
    assert compiled(source) is None


def test_no_text_makes_a_pattern_slow(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_PATTERN_STEPS", 20_000)
    slow = compiled("^(a+)+$")
    assert slow is not None
    assert not slow.search("a" * 1000 + "!")
    long = compiled("(?=.*.*.*=)x")
    assert long is not None
    with pytest.raises(SchemaError, match="takes too long"):
        long.search("x" * 10_000)
