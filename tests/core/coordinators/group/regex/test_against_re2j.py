"""Thousands of patterns, whole and broken, on RE2/J as Apache Kafka uses it: the same refused, the same matched."""

from __future__ import annotations

import json
import random

import pytest

from moldau.core.coordinators.group.regex.matcher import InvalidPattern, matching_names
from tests.support import requirements
from tests.support.peer import run_source

pytestmark = pytest.mark.external

COUNT = 6000
TOPICS = [
    "a",
    "b",
    "aa",
    "ab",
    "abb",
    "a-b",
    "A.b",
    "a_b",
    "K",
    "s",
    "0",
    "10",
    "-",
    ".",
    "a.b.c",
    "foo",
    "FOO-1",
    "x" * 99,
    "a:b",
    "a b",
    "/",
    "@",
    "!~",
]
PIECES = [
    "a",
    "b",
    "A",
    "K",
    "s",
    "0",
    "-",
    "_",
    ".",
    "|",
    "(",
    ")",
    "[",
    "]",
    "^",
    "$",
    "*",
    "+",
    "?",
    "{",
    "}",
    ",",
    "\\",
    " ",
    r"\.",
    r"\d",
    r"\D",
    r"\w",
    r"\W",
    r"\s",
    r"\S",
    r"\b",
    r"\B",
    r"\A",
    r"\z",
    r"\Q",
    r"\E",
    r"\x61",
    r"\x{62}",
    r"\141",
    r"\p{L}",
    r"\PN",
    r"\p{Lu}",
    r"\p{^Ll}",
    r"\pZ",
    r"\-",
    r"\n",
    r"\1",
    r"\C",
    "é",
    "\N{KELVIN SIGN}",
    "(?i)",
    "(?i:",
    "(?-i)",
    "(?:",
    "(?P<n>",
    "(?<m>",
    "(?s)",
    "(?=",
    "{2}",
    "{1,2}",
    "{0}",
    "{2,}",
    "{,2}",
    "{02}",
    "{1001}",
    "[a-c]",
    "[^a]",
    "[a",
    "-z]",
    "[^",
    "[]",
    "[[:alpha:]]",
    "[[:^digit:]]",
    "[:",
    ":]",
    ".*",
    ".+",
    "(a|b)",
    "()",
    "foo",
]


def text(seed: random.Random, depth: int = 0) -> str:
    """Something like a pattern; about half of them are none."""
    parts = []
    for _ in range(seed.randint(1, 4)):
        if depth < 2 and seed.random() < 0.3:
            parts.append(
                seed.choice(["(%s)", "(%s)*", "(%s|a)", "(?i:%s)", "(%s){1,2}", "[%s]"]) % text(seed, depth + 1)
            )
        else:
            parts.append(seed.choice(PIECES))
    return "".join(parts)


def ours(pattern: str) -> list[str] | None:
    try:
        matched = matching_names(pattern, TOPICS)
    except InvalidPattern:
        return None
    return [topic for topic in TOPICS if topic in matched]


def test_the_same_patterns_match_the_same_topics() -> None:
    requirements.need_peer()
    requirements.need("javac")
    seed = random.Random(2)
    patterns = [text(seed) for _ in range(COUNT)]
    answers = json.loads(run_source("Matching.java", stdin=json.dumps({"patterns": patterns, "topics": TOPICS})))
    found = [ours(pattern) for pattern in patterns]
    assert sum(matched is None for matched in found) > COUNT / 5
    assert sum(bool(matched) for matched in found) > COUNT / 10
    different = [row for row in zip(patterns, found, answers, strict=True) if row[1] != row[2]]
    assert different == []
