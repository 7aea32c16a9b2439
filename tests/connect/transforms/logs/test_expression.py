"""The expression language, and the transforms that select and route by it."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from typing import Any

import msgspec
import pytest

from moldau.connect import BadSettings
from moldau.connect.parsing.severity import severity_of_level
from moldau.connect.transforms import Record
from moldau.connect.transforms.base import NamedField
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.logs.expression import compile_expression
from moldau.connect.transforms.logs.paths import readable
from moldau.connect.transforms.registry import build_steps
from tests.support.apps.log_transforms import any_value, as_batch, chain_of, one_by_one, settings_of

VALUE = {
    "status": 503,
    "code": "404",
    "severity": "warning",
    "level": "ERROR",
    "cached": True,
    "none": None,
    "http.method": "GET",
    "k8s": {"labels": {"app.io/name": "shop"}},
    "user-agent": "curl/8",
    "tags": ["a", 2],
    "price": Decimal("0.10"),
    "at": datetime(2024, 1, 2, tzinfo=UTC),
    "raw": msgspec.Raw(b'{"n":1}'),
    "key": 1,
}
TRUE = r"""
status >= 500 and not status > 503 and 500 <= status < 600
code == 404 and code > 99 and status == '503' and code in (403, 404) and code != '404.0'
http.method == 'GET' and k8s.labels['app.io/name'] == 'shop' and raw.n == 1
value['user-agent'].startswith(('wget', 'curl')) and 'url' in value['user-agent']
severity >= 'warn' and severity < 'error' and level > 'warning' and severity in ['WARN'] and severity == 'WARN'
cached == true and cached == 'true' and cached != 1 and cached is True and matches(cached, '^true$')
missing is None and missing != 1 and missing not in [1] and not missing < 1 and not missing >= 1
exists(none) and not exists(missing) and not exists(status.more) and exists(k8s.labels)
tags[0] == 'a' and tags[-1] == 2 and tags[5] == null and len(tags) == 2 and '2' in tags
topic == 'logs' and key.id == 7 and value.key == 1 and headers['x-id'] == 'é' and 'x-id' in headers
price == 0.1 and at > '2024-01-01T00:00:00Z' and at == 1704153600000
status // 100 == 5 and status / 0 is None and (missing or 'x') + str(status) == 'x503' and 'a' * 9 is None
matches(http.method.lower(), r'\bg\w+') and not missing.matches('') and (1 if missing else int(code)) == 404
""".strip().splitlines()


@pytest.mark.parametrize("source", TRUE)
def test_true_expressions_evaluate_to_true(source: str) -> None:
    record = Record("logs", VALUE, {"id": 7}, headers=[("x-id", "é".encode())])
    assert compile_expression("e", source, 1000)(VALUE, record) is True


@pytest.mark.parametrize(
    ("source", "why"),
    [
        ("status = 500", "at column 1: invalid syntax"),
        ("a and\n  b && c", "at line 2, column 6"),
        ("'é' == a and open('x')", "at column 14: there is no function open"),
        ("user-agent == 'x'", "value['user-agent']"),
        ("severity > 'errro'", "at column 12: the severities are"),
        ("matches(a, '(')", "at column 12: invalid regular expression"),
        ("matches(a, b)", "must be a text in quotes"),
        (r"matches(a, '\bx')", "backspace"),
        ("[x for x in a]", "not supported"),
        ("9 ** 9 ** 9", "not supported"),
        ("a[b]", "expected a field"),
        ("len(a, b)", "takes one argument"),
        ("not " * 200 + "a", "nested"),
        ("-" * 200 + "a", "nested"),
        ("a" + "+a" * 20_000, "nested"),
        (" ", "must not be empty"),
    ],
    ids=lambda text: text[:20],
)
def test_a_mistake_is_found_at_validation(source: str, why: str) -> None:
    with pytest.raises(BadSettings) as raised:
        chain_of("Keep", {"condition": source})
    assert why in raised.value.problems["transforms.t.condition"]


@pytest.mark.parametrize("condition", ["ok", "ok or missing", "n and ok", "not not ok", "1 if ok else 0", "value.ok"])
def test_the_text_false_is_false_as_a_condition(condition: str) -> None:
    values = [{"ok": ok, "n": 1} for ok in ("false", "False", "true", "other")]
    assert as_batch(chain_of("Drop", {"condition": condition}), values) == values[:2]
    assert one_by_one(chain_of("Keep", {"condition": condition}), values)[-2:] == values[2:]


@pytest.mark.parametrize("source", ["ok", "ok or 'unknown'", "ok and 'true'"])
def test_the_text_false_stays_as_a_value(source: str) -> None:
    assert compile_expression("e", source, 1000)({"ok": "false"}, Record("t", {})) == "false"


def test_the_middle_of_a_chained_comparison_is_compiled_once() -> None:
    named_fields: list[NamedField] = []
    expression = compile_expression("e", "(0 < " * 8 + "a" + " < 2 and 1)" * 8, 1000, named_fields)
    assert (expression({"a": 1}, Record("t", {})), len(named_fields)) == (1, 1)


def test_timestamp_and_offset_are_fields_of_the_value() -> None:
    value = {"timestamp": 5, "offset": 6}
    assert compile_expression("e", "[timestamp, offset]", 1000)(value, Record("t", value)) == [5, 6]


def test_attributes_are_only_fields() -> None:
    assert compile_expression("e", "topic.__class__ or ''.__class__ or __builtins__", 1)({}, Record("t", {})) is None


def test_any_text_is_rejected_or_works_for_any_value() -> None:
    random = Random(2)
    compiled = 0
    operands = [
        "a",
        "b",
        "a.b",
        "a[0]",
        "value",
        "-b",
        "'5'",
        "0.5",
        "len(a)",
        "int(b)",
        "str(a)",
        "severity",
        "(",
        ")",
    ]
    signs = ["==", "<", ">=", "in", "not in", "and", "or", "+", "*", "/", "%", ",", "\0", ""]
    values = [readable(any_value(random)) for _ in range(40)]
    for _ in range(300):
        source = " ".join(random.choice(signs if index % 2 else operands) for index in range(random.choice([3, 5])))
        with suppress(BadSettings):
            expression = compile_expression("e", source, 1000)
            compiled += 1
            for value in values:
                expression(value, Record("t", value))
    assert compiled > 100


@pytest.mark.parametrize("run", [one_by_one, as_batch])
def test_keep_and_drop_read_fields_text_and_json(run: Any) -> None:
    values = [{"severity": "error"}, "ERROR: disk", msgspec.Raw(b'{"severity":"fatal"}'), "hello", {}, None]
    keep, drop = (chain_of(kind, {"condition": "severity >= 'error'"}) for kind in ("Keep", "Drop"))
    assert (run(keep, values), run(drop, values)) == (values[:3], values[3:])
    assert keep.counts["transforms.t.dropped"] == keep.counts["transform_records_dropped"] == 3


@pytest.mark.parametrize("condition", ["level == 'debug'", "'DEBUG' == level", "level in ('debug', 'x')"])
def test_level_is_found_however_the_parser_stored_it(condition: str) -> None:
    debug = [{"severity": "debug"}, {"level": "Debug"}, {"level": "20", "severity": "debug"}, "DEBUG: disk"]
    others = [{"severity": "info"}, {"severity": "plain"}, {"level": "trace", "severity": "debug"}, {"level": "gold"}]
    assert one_by_one(chain_of("Drop", {"condition": condition}), debug + others) == others


def test_a_condition_is_a_predicate_of_any_transform() -> None:
    predicate = {"predicates": "p", "predicates.p.type": "Condition", "predicates.p.condition": "n > 1"}
    chain = Chain(build_steps(settings_of("MaskField$Value", {"fields": "n", "predicate": "p"}) | predicate))
    assert one_by_one(chain, [{"n": 1}, {"n": 2}]) == [{"n": 1}, {"n": 0}]


def test_route_leaves_a_record_for_which_it_has_no_good_topic() -> None:
    chain = chain_of("Route", {"topic": "{app}", "condition": "app != 'skip'", "max.topics": "2"})
    apps = ["a", None, "a b", "__consumer_offsets", "skip", 7, "third", "a"]
    topics = [each.topic for each in chain.apply([Record("t", {"app": app}) for app in apps]).records]
    assert topics == ["a", "t", "t", "t", "t", "7", "t", "a"]
    assert (chain.counts["transforms.t.routed"], chain.counts["transforms.t.unrouted"]) == (3, 4)


def test_route_with_copy_keeps_the_original_record() -> None:
    chain = chain_of("Route", {"topic": "${topic}-{status // 100}xx", "copy": "true"})
    assert [each.topic for each in chain.apply([Record("t", {"status": 503})]).records] == ["t", "t-5xx"]


@pytest.mark.parametrize(
    ("name", "matching", "others"),
    [
        ("trace", [{"lvl": "TRACE"}, {"level": "trc"}], [{"lvl": "debug"}, {"level": "20"}, {}]),
        ("warning", [{"lvl": "WARN"}, {"level": "WARN"}, {}], [{"level": "error"}]),
    ],
)
def test_a_level_equals_its_other_spellings_but_no_other_grade(
    name: str, matching: list[Any], others: list[Any]
) -> None:
    values = [{"severity": severity_of_level(name), **fields} for fields in (*matching, *others)]
    assert one_by_one(chain_of("Keep", {"condition": f"level == '{name}'"}), values) == values[: len(matching)]


@pytest.mark.parametrize("condition", ["exists(user)", "user is not None", "'email' in user"])
def test_a_flattened_object_is_a_field(condition: str) -> None:
    values = [{"user.email": "ann@example.com"}, {"username": "bob"}]
    assert one_by_one(chain_of("Keep", {"condition": condition}), values) == values[:1]


@pytest.mark.parametrize("start", ["2026-01-01", "2026-01-01T00:00:00Z", "2026-01-01 01:00:00+01:00"])
def test_a_time_in_milliseconds_is_compared_with_one_in_text(start: str) -> None:
    before = {"timestamp": 1_767_225_599_999}
    after = {"timestamp": 1_767_225_600_000}
    assert as_batch(chain_of("Keep", {"condition": f"timestamp >= '{start}'"}), [before, after]) == [after]


@pytest.mark.parametrize("stored", ["\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"])
@pytest.mark.parametrize("source", ["NAME == 7", "'é' and\n(a) . NAME == 7", "key.NAME == 7", "exists(a.NAME)"])
def test_a_name_that_python_normalizes_finds_its_field(source: str, stored: str) -> None:
    value = {stored: 7, "a": {stored: 7}}
    test = compile_expression("e", source.replace("NAME", "\N{MICRO SIGN}s"), 1000)
    assert test(value, Record("logs", value, value)) is True
