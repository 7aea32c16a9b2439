"""Users' regular expressions: their syntax, their time limit, and the estimate that lets `re` run them."""

from __future__ import annotations

import re
import sys
import threading
from random import Random

import pytest

from moldau.connect import BadSettings, patterns
from moldau.connect.pattern_cost import safe_length
from moldau.connect.patterns import Pattern, PatternTimeout
from moldau.connect.transforms import Record
from tests.support.apps.log_transforms import chain_of

SLOW = r"(a|aa)+$"
SLOW_TEXT = "a" * 80 + "!"


def test_named_groups_work_in_java_and_python_syntax() -> None:
    found = Pattern("p", r"(?<a>\w)(?P<b>[(?<x>])(?<!z)\k<a>").match("q?q")
    assert found is not None
    assert found.groupdict() == {"a": "q", "b": "?"}
    with pytest.raises(BadSettings, match="p: invalid regular expression: missing"):
        Pattern("p", "(a")


@pytest.mark.parametrize(
    ("source", "text", "matched"),
    [
        ("(?:ab?c)*+", "aca", "ac"),
        (r"([)]\(b?c)?+", ")(", ""),
        ("((?:ab?c){1,}+a)++", "acaa", "aca"),
        ("(a)*+a", "aa", None),
    ],
)
def test_a_possessive_group_keeps_only_its_complete_repeats(source: str, text: str, matched: str | None) -> None:
    match = Pattern("p", source).match(text)
    assert (match and match[0]) == matched


@pytest.mark.parametrize("source", [SLOW, r"(a+)+b", r"(\w+\s?)*$", r"(a*)*b", r"(?i)(a|A.?)*b", r"(.*a){12}b"])
def test_a_pattern_that_can_explode_is_not_left_to_re(source: str) -> None:
    assert safe_length(re.compile(source), 10**7, searching=False) < 24


def test_a_harmless_pattern_is_left_to_re(monkeypatch: pytest.MonkeyPatch) -> None:
    pattern = Pattern("p", r'(\S+) \[([^\]]+)\] "([^"]*)" (\d+|-) (.*)')
    monkeypatch.setattr(pattern, "_limited", lambda method, _text: f"limited {method}")
    assert (pattern.match("x" * 10_000), pattern.search("x" * 10_000)) == (None, "limited search")


def test_both_engines_find_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "_SAFE_STEPS", -1)
    monkeypatch.setattr(patterns, "_compiled", patterns._compiled.__wrapped__)
    random = Random(1)
    parts = ["a", "b*", "(a|b)", "[[:a]", "a{e}", "a{1,2}", r"\w+?", "$", "(?=b)", r"\{", "[^]a]", "."]
    for _ in range(60):
        source = "".join(random.choices(parts, k=3))
        limited = Pattern("p", source, flags=re.IGNORECASE)
        for text in ("".join(random.choices(["a", "B", "{e}", ":", "["], k=5)) for _ in range(5)):
            assert limited.sub("<\\g<0>>", text) == limited._plain.sub("<\\g<0>>", text), source


def test_timeouts_shorten_the_limit_until_they_stop() -> None:
    now = [100.0]
    pattern = Pattern("p", SLOW, 24, clock=lambda: now[0])
    limits = []
    for pause in (0, 0, 0, 11):
        now[0] += pause
        with pytest.raises(PatternTimeout) as raised:
            pattern.search(SLOW_TEXT)
        limits += re.findall(r"(\d+) ms", str(raised.value))
    assert limits == ["24", "12", "10", "24"]
    assert pattern.match("a" * 80)


@pytest.mark.slow
def test_other_threads_run_during_a_slow_match() -> None:
    pattern = Pattern("p", SLOW, 200)
    ended = threading.Event()
    pattern.match("a" * 80)

    def match() -> None:
        with pytest.raises(PatternTimeout):
            pattern.match(SLOW_TEXT)
        ended.set()

    interval = sys.getswitchinterval()
    thread = threading.Thread(target=match)
    sys.setswitchinterval(1000)  # now this thread continues only if the other one releases the GIL
    try:
        thread.start()
        assert not ended.is_set()
    finally:
        sys.setswitchinterval(interval)
        thread.join()
    assert ended.is_set()


def test_without_the_regex_package_re_matches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "regex", None)
    monkeypatch.setattr(patterns, "_regex_package", patterns._regex_package.__wrapped__)
    assert Pattern("p", SLOW).sub("b", "a" * 80) == "b"


@pytest.mark.parametrize(
    ("kind", "own"),
    [
        ("RegexRouter", {"regex": SLOW, "replacement": "x"}),
        ("Keep", {"condition": f"not matches(message, '{SLOW}')"}),
        ("Redact", {"regex.slow": SLOW}),
    ],
)
def test_a_timeout_rejects_and_counts_only_its_record(kind: str, own: dict[str, str]) -> None:
    chain = chain_of(kind, own | {"regex.timeout.ms": "5"})
    result = chain.apply([Record(SLOW_TEXT, SLOW_TEXT), Record("b", "b")])
    assert [each.value for each in result.records] == ["b"]
    assert "took more than 5 ms" in result.rejected[0].why
    assert chain.counts["transforms.t.regex_timeouts"] == 1
