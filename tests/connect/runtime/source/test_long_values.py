"""All transforms see a long line whole, and its pieces lose nothing of what they return."""

from __future__ import annotations

import base64
import json
from collections import Counter
from pathlib import Path
from typing import Any

import msgspec
import pytest

from moldau.connect.files.source import FileSource
from tests.connect.transforms.logs.test_split_lines import MOST, conversion_of, long_lines
from tests.support.apps.log_transforms import batches_of, settings_of

MINE = "python:tests.support.apps.transform_functions:"
WORDS = "word " * 5000
JSON = {"parser": "json"}
IN_PIECES = {"parser": "auto", "line.max.bytes": str(MOST), "record.max.bytes": "900000"}


def converted(folder: Path, text: str, settings: dict[str, str], steps: dict[str, str]) -> tuple[list[Any], int]:
    """The records, and the number of failures."""
    (folder / "a").write_text(text.rstrip("\n") + "\n")
    settings = {"file": str(folder / "a"), "topic": "t", "record.max.bytes": str(MOST), **settings}
    conversion = conversion_of({"connector.class": "FileStreamSource", **settings, **steps})
    source = FileSource("s", settings)
    source.converters = conversion.direct_converters
    results = [conversion.convert(batch) for batch in batches_of(source)]
    return [record for records, _ in results for record in records], sum(len(failed) for _, failed in results)


def sent(folder: Path, text: str, settings: dict[str, str], steps: dict[str, str]) -> list[tuple[str, Any]]:
    """The topic and the value of each record."""
    records, failures = converted(folder, text, settings, steps)
    assert not failures
    assert max(len(record.value) for record in records) <= int(settings.get("record.max.bytes", MOST))
    return [(record.topic, json.loads(record.value)) for record in records]


def values_of(folder: Path, text: str, settings: dict[str, str], steps: dict[str, str]) -> list[Any]:
    return [value for _, value in sent(folder, text, settings, steps)]


def with_functions(*names: str) -> dict[str, str]:
    return {"transforms": ",".join(names)} | {f"transforms.{name}.type": MINE + name for name in names}


def with_condition(kind: str, own: dict[str, str], condition: str) -> dict[str, str]:
    predicate = {"predicates": "p", "predicates.p.type": "Condition", "predicates.p.condition": condition}
    return settings_of(kind, own | {"predicate": "p"}) | predicate


def test_a_function_keeps_a_long_line_by_its_fields(tmp_path: Path) -> None:
    text = "\n".join(json.dumps({"msg": WORDS, "tenant": tenant}) for tenant in ("acme", "other"))
    values = values_of(tmp_path, text, JSON, settings_of(f"{MINE}only_acme", {}))
    assert "".join(value["message"] for value in values) == WORDS


@pytest.mark.parametrize("settings", [{"parser": "auto"}, IN_PIECES])
def test_a_router_with_a_predicate_routes_all_pieces(settings: dict[str, str], tmp_path: Path) -> None:
    steps = with_condition("RegexRouter", {"regex": ".*", "replacement": "slow"}, "matches(message, 'first')")
    records = sent(tmp_path, f"first {WORDS}last", settings, steps)
    assert {topic for topic, _ in records} == {"slow"}
    assert "".join(value["message"] for _, value in records) == f"first {WORDS}last"


def test_a_large_added_field_is_in_each_piece(tmp_path: Path) -> None:
    steps = settings_of("InsertField$Value", {"static.field": "notice", "static.value": "n" * 2000})
    values = values_of(tmp_path, line := json.dumps({"a": WORDS}), JSON, steps)
    assert {value["notice"] for value in values} == {"n" * 2000}
    assert "".join(value["message"] for value in values) == line


def test_an_added_field_that_fits_no_piece_is_kept_in_the_json(tmp_path: Path) -> None:
    values = values_of(tmp_path, WORDS, {"parser": "auto"}, settings_of(f"{MINE}with_doubled_message", {}))
    whole = json.loads("".join(value["message"] for value in values))
    assert (whole["message"], whole["doubled"]) == (WORDS, WORDS.upper() * 2)


def test_a_replaced_message_does_not_stand_for_the_line(tmp_path: Path) -> None:
    values = values_of(tmp_path, json.dumps({"a": WORDS}), JSON, settings_of("AddFields", {"fields.message": "m"}))
    assert json.loads("".join(value["message"] for value in values))["a"] == WORDS


def test_a_short_renamed_message_takes_the_pieces(tmp_path: Path) -> None:
    steps = settings_of("RenameFields", {"renames": "message:body"})
    values = values_of(tmp_path, json.dumps({"msg": "short", "a": WORDS}), JSON, steps)
    assert json.loads("".join(value["body"] for value in values))["a"] == WORDS


@pytest.mark.parametrize("settings", [{}, {"parser": "auto"}])
def test_each_piece_of_a_hoisted_line_is_hoisted(settings: dict[str, str], tmp_path: Path) -> None:
    values = values_of(tmp_path, WORDS, settings, settings_of("HoistField$Value", {"field": "line"}))
    assert "".join(value["line"]["message"] if settings else value["line"] for value in values) == WORDS


def test_a_line_that_a_function_makes_bytes_is_split(tmp_path: Path) -> None:
    values = values_of(tmp_path, WORDS, {}, settings_of(f"{MINE}as_bytes", {}))
    assert b"".join(map(base64.b64decode, values)) == WORDS.encode()


@pytest.mark.parametrize(
    ("functions", "decode"),
    [
        (["as_msgpack"], lambda value: msgspec.msgpack.decode(base64.b64decode(value))),
        (["as_json_text"], json.loads),
        (["only_acme", "as_json_text", "as_bytes"], lambda value: json.loads(base64.b64decode(value))),
    ],
)
def test_each_piece_that_a_function_has_serialized_decodes(functions: list[str], decode: Any, tmp_path: Path) -> None:
    values = values_of(tmp_path, json.dumps({"msg": WORDS, "tenant": "acme"}), JSON, with_functions(*functions))
    assert "".join(decode(value)["message"] for value in values) == WORDS


def test_the_pieces_of_a_list_are_lists_with_the_changes_of_later_steps(tmp_path: Path) -> None:
    values = values_of(tmp_path, WORDS, {}, with_functions("as_words", "with_upper_words"))
    assert [word for value in values for word in value] == WORDS.upper().split()


@pytest.mark.parametrize(("function", "field"), [("acme_as_json_text", "message"), ("body_as_json_text", "body")])
def test_a_serialized_value_stays_whole_if_its_pieces_would_lose_data(
    function: str, field: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    line = json.dumps({field: WORDS, "tenant": "acme"})
    [record], _ = converted(tmp_path, line, JSON, settings_of(MINE + function, {}))
    assert json.loads(json.loads(record.value))[field] == WORDS
    assert "The value is not split" in caplog.text


def test_plain_text_is_split_if_the_function_needs_the_whole_line(tmp_path: Path) -> None:
    line = json.dumps({"msg": WORDS, "tenant": "acme"})
    assert "".join(values_of(tmp_path, line, JSON, settings_of(f"{MINE}with_tenant_as_text", {}))) == f"acme: {WORDS}"


@pytest.mark.parametrize(
    ("function", "count"),
    [
        ("with_json_payload", 2),
        ("with_json_message", 2),
        ("with_tenant_as_text", 2),
        ("only_acme", 0),
        ("with_site", 0),
        ("as_json_text", 0),
    ],
)
def test_splitting_text_that_a_function_has_produced_is_warned_of_and_counted(
    function: str, count: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    lines = (json.dumps({"msg": text, "tenant": "acme"}) for text in (WORDS, "short", WORDS))
    (tmp_path / "a").write_text("\n".join(lines) + "\n")
    settings = {"file": str(tmp_path / "a"), "topic": "t", "record.max.bytes": str(MOST), **JSON}
    steps = settings_of(MINE + function, {"copies": "keep"})
    conversion = conversion_of({"connector.class": "FileStreamSource", **settings, **steps})
    assert sum(len(conversion.convert(batch)[0]) for batch in batches_of(FileSource("s", settings))) > 3
    assert conversion._counts["split_transform_results"] == count
    assert caplog.text.count("cannot be decoded separately: raise record.max.bytes") == min(count, 1)


def test_a_line_above_the_limit_is_skipped_whole_if_its_first_piece_is_rejected(tmp_path: Path) -> None:
    text = f"2026-01-05 10:11:12 ERROR {WORDS}\n2026-01-05 10:11:13 INFO next"
    records, failures = converted(tmp_path, text, IN_PIECES, settings_of(f"{MINE}rejecting_errors", {}))
    assert ([json.loads(record.value)["severity"] for record in records], failures) == (["info"], 1)


def test_only_the_first_piece_has_the_fields_that_a_function_has_parsed(tmp_path: Path) -> None:
    values = values_of(tmp_path, json.dumps({"id": 7, "body": WORDS}), {}, settings_of(f"{MINE}from_json", {}))
    assert [value.get("id") for value in values] == [7] + [None] * (len(values) - 1)
    assert ({value["site"] for value in values}, "".join(value["body"] for value in values)) == ({"shop"}, WORDS)


def test_the_pieces_of_a_line_that_a_step_parses_are_the_line_with_constant_fields(tmp_path: Path) -> None:
    steps = settings_of("AddFields", {"fields.site": "shop"}) | {"transforms": "p,t"}
    steps |= {"transforms.p.type": "Parse", "transforms.p.parser": "json"}
    values = values_of(tmp_path, line := json.dumps({"a": WORDS}), {}, steps)
    assert ({value["site"] for value in values}, "".join(value["message"] for value in values)) == ({"shop"}, line)


def test_a_function_changes_each_piece_of_a_line_above_the_limit_and_the_first_decides(tmp_path: Path) -> None:
    masks = Counter[str]()
    for topic, value in sent(
        tmp_path, long_lines("text", 20_000), IN_PIECES, settings_of(f"{MINE}masked_by_level", {})
    ):
        masks[topic] += value["message"].count("*")
    assert masks == {"error": 20_000}


def test_a_function_that_drops_a_later_piece_is_warned_of(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    sent(tmp_path, long_lines("text", 20_000), IN_PIECES, settings_of(f"{MINE}only_errors", {}))
    assert caplog.text.count("but dropped a later piece") == 1


def test_a_removal_with_a_predicate_reaches_the_later_pieces(tmp_path: Path) -> None:
    steps = with_condition("Redact", {}, "severity == 'error'")
    values = values_of(tmp_path, f"2026-01-05 10:11:12 ERROR {WORDS}ann@example.org", IN_PIECES, steps)
    assert values[-1]["message"].endswith("word [REDACTED]")
