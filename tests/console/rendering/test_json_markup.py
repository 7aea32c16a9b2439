"""Highlighted JSON keeps the text, and every value's path and literal make a filter that finds it."""

from __future__ import annotations

import json
from html.parser import HTMLParser
from random import Random
from typing import Any

import pytest

from moldau.console.records.field_paths import RecordPath, parse_path, with_condition
from moldau.console.records.filter_expressions import InvalidFilter, compile_expression
from moldau.console.rendering.json_markup import highlighted, tree
from moldau.serialization.schemas import exact_json

PIECES = (
    '"',
    "'",
    "\\",
    "\n",
    "\0",
    "\x7f",
    "<b>",
    "&amp;",
    "a.b",
    "]",
    "#",
    " or ",
    "é",
    "\u202e",
    "\U000e0001",
    "😀",
    "/",
)


class Reading(HTMLParser):
    """The text of markup without the summaries of folded parts, and the (path, literal) of each value."""

    def __init__(self, markup: str | None) -> None:
        super().__init__()
        self.text = ""
        self.values: list[tuple[str, str]] = []
        self._open: list[dict[str, Any]] = []
        assert markup is not None
        self.feed(str(markup))
        self.close()
        assert self._open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        assert tag in ("details", "summary", "div", "span")
        self._open.append(dict(attrs))
        if "data-literal" in self._open[-1]:
            path = "".join(each.get("data-step", "") for each in self._open)
            self.values.append((f"value{path}", self._open[-1]["data-literal"]))

    def handle_endtag(self, tag: str) -> None:
        self._open.pop()

    def handle_data(self, data: str) -> None:
        if not any(each.get("class") == "json-folded" for each in self._open):
            self.text += data


def random_value(random: Random, depth: int = 0) -> Any:
    def text() -> str:
        return "".join(random.choices(PIECES, k=random.randrange(4)))

    match random.randrange(2 if depth == 0 else 5) if depth < 3 else 4:
        case 0:
            return {text(): random_value(random, depth + 1) for _ in range(random.randrange(4))}
        case 1:
            return [random_value(random, depth + 1) for _ in range(random.randrange(4))]
    return random.choice((text(), text(), None, True, False, -(2**70), 0, -1.5e-9))


@pytest.mark.slow
def test_every_value_is_found_by_its_filter() -> None:
    clicked = 0
    for random in map(Random, range(200)):
        text = json.dumps(random_value(random), ensure_ascii=random.random() < 0.5, indent=random.choice((None, 1)))
        names = {"value": exact_json.loads(text)}
        for path, literal in Reading(tree(text)).values:
            assert (path + literal).isprintable()
            assert parse_path(path).expression == path
            assert compile_expression(f"{path} == {literal}")(names), text
            assert not compile_expression(f"{path} != {literal}")(names), text
            clicked += 1
    assert clicked > 200


def test_digits_escapes_order_and_repeated_keys_stay() -> None:
    text = '{"b": 1.50,"2": [1E400,0.10000000000000000001,{}],"1": "  <i> \\u00e9\\n","b": 123456789012345678901234}'
    assert Reading(tree(text)).text == text
    for length in range(len(text)):
        assert Reading(highlighted(text[:length])).text == text[:length]
    assert '<span class="json-name">"b":</span> <span class="json-number">1.50</span>' in highlighted(text)


def test_long_trees_start_folded_and_huge_ones_are_left_to_plain_text() -> None:
    assert str(tree(json.dumps([{"a": 1}] * 300))).count(" open>") == 1
    assert tree(json.dumps([1] * 30_000)) is None
    assert tree("[" * 100 + "]" * 100) is None


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "key == 1"),
        ("offset > 1 and partition == 0", "offset > 1 and partition == 0 and key == 1"),
        ("offset > 1 or partition == 0", "(offset > 1 or partition == 0) and key == 1"),
        ("offset > 1  # why", "offset > 1 and key == 1"),
        ("key == 1 and offset > 1", "key == 1 and offset > 1"),
    ],
)
def test_a_condition_narrows_the_whole_filter(before: str, after: str) -> None:
    assert with_condition(before, "key == 1") == after


def test_paths_have_a_short_form() -> None:
    assert parse_path("lines[1].price") == RecordPath("value", ("lines", 1, "price"))
    titles = [parse_path(each).title for each in ('value["a"][0]', 'value["a.b"]', 'value["key"]', "key.id")]
    assert titles == ["a[0]", 'value["a.b"]', "value.key", "key.id"]
    for text in ("len(value)", "a[", "a[b]", "1"):
        with pytest.raises(InvalidFilter, match="is not a field"):
            parse_path(text)


def test_a_short_path_keeps_characters_that_python_normalizes() -> None:
    name = "\N{MICRO SIGN}s"
    assert parse_path(f" {name}.{name}") == RecordPath("value", (name, name))
