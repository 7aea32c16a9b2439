"""The filter language: what passes, what is refused, and that nothing of it can run away."""

from __future__ import annotations

import pytest

from moldau.console.records.filter_expressions import InvalidFilter, compile_expression
from moldau.serialization.schemas import exact_json

NAMES = {
    "key": "k1",
    "value": {"status": "failed", "total": 12, "user": {"id": None}, "tags": ["a", "b"], "name": "Ann"},
    "headers": {"region": "eu-west"},
    "partition": 3,
    "offset": 10,
    "timestamp": 1000,
}


@pytest.mark.parametrize(
    "text",
    [
        'value["status"] == "failed" and "eu" in headers["region"]',
        'value["total"] > 10 and value["total"] <= 12 and not partition != 3',
        'value["user"]["id"] is None and value["no"]["such"]["field"] is None',
        '"a" in value["tags"] and value["tags"][1] == "b" and "status" in value',
        'key in ["k1", "k2"] and key not in ("k3",)',
        'lower(value["name"]) == "ann" and len(value["tags"]) == 2 and int("7") == 7',
        'value["total"] * 2 - 4 == 20 and -offset < 0 and offset % 3 == 1 and 1 < partition < 4',
        'not value["status"] > 5',
        'value.status == "failed" and value.user.id is null and value.tags[0] == "a" and "eu" in headers.region',
        'value.name.lower() == "ann" and (offset if value.total else 0) == 10 and key.__class__ is None',
        'value.total != "12" and "false" and (key or 5) == True and key in {"k1"} and value.tags[partition - 2] == "b"',
        "(0 <= " * 40 + "1" + " <= 1)" * 40,
        'offset / 0 is None and value["status"] * 3 is None',
    ],
)
def test_true_filter_expressions_match_the_record(text: str) -> None:
    assert compile_expression(text)(NAMES) is True


@pytest.mark.parametrize(
    "text",
    [
        "",
        "value[",
        "value.",
        "open('/etc/passwd')",
        "__import__('os')",
        "[x for x in key]",
        "lambda: 1",
        "status == 'failed'",
        "value['a':'b']",
        "2 ** 9",
        "key @ key",
        "~offset",
        "b'x' == key",
        "f'{key}'",
        "(key := 1)",
        "len(key, key)",
        "a" * 3000,
        "+".join("1" for _ in range(900)),
        "(" * 500 + "1" + ")" * 500,
        "key == 'a\0'",
    ],
)
def test_invalid_filter_expressions_are_rejected(text: str) -> None:
    with pytest.raises(InvalidFilter):
        compile_expression(text)


def test_operators_cannot_build_huge_strings() -> None:
    assert not compile_expression("key * 1000000000")(NAMES)
    assert not compile_expression("'%999999999d' % 1")(NAMES)
    assert not compile_expression("not " * 150 + "key")({**NAMES, "key": ""})


@pytest.mark.parametrize(
    "text",
    [
        "value[0] == 0.10000000000000000001 and value[0] != 0.1 and value[0] > 0.1",
        "value[0] not in [0.1, 0.10000000000000000002] and 0.10000000000000000001 in value",
        "value[1] != 12345678901234567890.13 and value[1] > 12345678901234567890",
        "-value[1] == -12345678901234567890.12 and value[1] + 0.01 == 12345678901234567890.13",
        "int(value[1]) == 12345678901234567890 and float('12345678901234567890.12') == value[1]",
        "value[2] == 1e999 and value[2] < 2e999 and int(value[2]) is None",
        "value[3] == 0.5 and value[3] * 2 == 1 and value[1] / 0 is None and not value[3] < float('nan')",
    ],
)
def test_numbers_compare_with_all_their_digits(text: str) -> None:
    value = exact_json.loads("[0.10000000000000000001, 12345678901234567890.12, 1e999, 0.50]")
    assert compile_expression(text)({"value": value})


@pytest.mark.parametrize(
    "text",
    [
        "value.user.id == 2 and value.k8s.pod.name == 'web' and value['k8s'].pod.name == 'web'",
        "value.user['id'] == 2 and value.user.name is None and value.use is None and value['user']['id'] is None",
        "value.\N{MICRO SIGN}s == 5",
    ],
)
def test_dotted_names_find_fields_as_they_are_written(text: str) -> None:
    assert compile_expression(text)({"value": {"user.id": 2, "k8s": {"pod.name": "web"}, "\N{MICRO SIGN}s": 5}})
