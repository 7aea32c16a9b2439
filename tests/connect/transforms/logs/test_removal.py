"""What else a log record loses with a field, and what it keeps."""

from __future__ import annotations

import json
from typing import Any

import pytest

from moldau.connect.converters.inference import infer_schema
from moldau.connect.encoded_records import JsonValues
from moldau.connect.log_records import PARSED_HEADER
from moldau.connect.records import SameKeyRecords
from moldau.connect.transforms import Record
from moldau.connect.transforms.data import parsed
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.log_transforms import chain_of, chain_of_steps, one_by_one, settings_of

X = "[REDACTED]"
DROPS = [("DropFields", "fields"), ("ReplaceField$Value", "exclude")]
REMOVALS = [*DROPS, ("MaskField$Value", "fields")]


def log(message: str, **fields: Any) -> dict[str, Any]:
    return {"timestamp": 1, "severity": "info", "message": message, **fields}


def without(name: str, value: dict[str, Any], **own: str) -> Any:
    return one_by_one(chain_of("DropFields", {"fields": name, **own}), [value])[0]


def forget_tax_id(record: Record) -> Record:
    del record.value["tax_id"]
    record.value["name"] = record.value.pop("user")
    return record


@pytest.mark.parametrize(("kind", "setting"), DROPS)
def test_flattened_and_renamed_parts_go_with_their_field(kind: str, setting: str) -> None:
    parts = dict.fromkeys(("user.email", "user.address.zip", "user_", "user_3", "user.id_all", "user_.id"), "")
    value = log("", user="", username="a", user_id="b", **parts)
    schema = infer_schema(value)
    (record,) = chain_of(kind, {setting: "user"}).apply([Record("t", value, value_schema=schema)]).records
    assert record.value == log("", username="a", user_id="b")
    assert list(record.value_schema.fields) == list(record.value)


@pytest.mark.parametrize(("kind", "setting"), REMOVALS)
def test_a_line_s_own_field_is_no_part_of_its_namesake(kind: str, setting: str, caplog: Any) -> None:
    own = {"file_": "report.pdf", "message_": "disk is full", "stock_all": 5}
    value = log("", file="/a.log", stock=1, **own)
    for result in on_each_path([(kind, {setting: "file,message,stock"})], value):
        assert own.items() <= result.items()
    assert "file_ holds the file that was parsed from the line" in caplog.text


def test_a_numbered_column_stays_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    assert without("ssn", log("", ssn="a", ssn_3="b")) == log("", ssn_3="b")
    assert "ssn_3 may be a second column named ssn" in caplog.text


@pytest.mark.parametrize("name", ["upstream_status", "origin.ip"])
def test_the_list_of_a_repeated_field_goes_with_it(name: str) -> None:
    assert without(name, log("", **{name: "2", f"{name}_all": "1, 2"})) == log("")


@pytest.mark.parametrize(
    "steps",
    [
        [("ReplaceField$Value", {"include": "timestamp,severity,message"})],
        [("DropFields", {"fields": "*", "except": "timestamp,severity,message"})],
        [("AddFields", {"expressions.message": "msg"}), ("DropFields", {"fields": "msg,pin"})],
    ],
)
def test_a_message_that_the_user_asks_for_outlives_the_field_that_it_came_from(steps: Any) -> None:
    value = log("disk T-55501 is full", msg="disk T-55501 is full", pin="T-55501")
    assert on_each_path(steps, value) == [log(f"disk {X} is full")] * 3


def test_dropped_kubernetes_labels_leave_the_names_of_their_pod() -> None:
    kept = {"kubernetes.pod_name": "checkout-v2-7d9f", "file": "/pods/checkout-v2-7d9f.log"}
    value = log('{"kubernetes":{"labels":{"app":"checkout-v2"}}}', **kept, **{"kubernetes.labels.app": "checkout-v2"})
    assert without("kubernetes.labels", value) == log(f'{{"kubernetes":{{"labels":"{X}"}}}}', **kept)


@pytest.mark.parametrize(("kind", "setting"), REMOVALS)
def test_a_warning_names_each_other_field_that_loses_a_copy(kind: str, setting: str, caplog: Any) -> None:
    results = one_by_one(chain_of(kind, {setting: "node"}), [log("a", node="web-01", url="http://web-01/a")] * 2)
    assert results[1]["url"] == f"http://{X}/a"
    assert caplog.text.count("masks their values in url too") == 1


@pytest.mark.parametrize(("number", "other"), [(110000, 110000), (780511201, 0)])
def test_a_mask_covers_an_equal_number_only_if_that_is_long(number: int, other: int, caplog: Any) -> None:
    assert one_by_one(chain_of("MaskField$Value", {"fields": "a"}), [log("", a=number, b=number)])[0]["b"] == other
    assert ("b has the same value" in caplog.text) is bool(other)


def test_the_parts_of_a_masked_field_keep_their_types() -> None:
    chain = chain_of("MaskField$Value", {"fields": "user", "replacement": "x"})
    assert one_by_one(chain, [log("", **{"user.name": "ann", "user.age": 41})]) == [
        log("", **{"user.name": "x", "user.age": 0, "user": None})
    ]


def test_an_exception_keeps_its_parts() -> None:
    value = log('{"k":{"pod":"p","labels":{"a":"1"}}}', **{"k.pod": "p", "k.labels.a": "1"})
    kept = log('{"k":{"pod":"[REDACTED]","labels":{"a":"1"}}}', **{"k.labels.a": "1"})
    assert without("k", value, **{"except": "k.labels"}) == kept


def test_a_renamed_field_that_a_later_step_uses_stays() -> None:
    chain = chain_of_steps(("DropFields", {"fields": "file"}), ("RenameFields", {"renames": "file_:file"}))
    assert one_by_one(chain, [log("", file="/a.log", file_="cart.py")]) == [log("", file="cart.py")]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (log('{"a": 7, "b": 7, "c": {"a": 7}}', a=7, b=7), f'{{"a": "{X}", "b": 7, "c": {{"a": 7}}}}'),
        (log('{"a":{"ann@example.com":1},"b":2}', **{"a.ann@example.com": 1}), f'{{"a":"{X}","b":2}}'),
        (log("a=7 b=7", a="7", b="7"), f"a={X} b=7"),
        (log("ann,7,177", user="ann", a="7", n="177"), f"ann,{X},177"),
        (log("ann,007", user="ann", a=7), f"ann,{X}"),
        (log("ann,1.50,1.55", user="ann", a=1.5), f"ann,{X},1.55"),
        (log("ann and hannah", a="ann"), f"{X} and hannah"),
        (log("GET /?to=ann%40example.com", a="ann@example.com"), f"GET /?to={X}"),
        (log("id \x1b[1mT-5\x1b[0m5501.", a="T-55501"), f"id \x1b[1m{X}."),
        (log("Started session 3", app="systemd", a=3), "Started session 3"),
        (log('{"a": "cut off'), f'{{"a": "{X}'),
        (log('INFO {"b": 1, "a": [1, "]"], "c": 2}'), f'INFO {{"b": 1, "a": {X}, "c": 2}}'),
    ],
)
def test_the_message_loses_the_value_and_nothing_else(value: dict[str, Any], message: str) -> None:
    assert without("a", value)["message"] == message


def test_names_and_headers_lose_the_value() -> None:
    value = log("", id="u-55501", **{"roles.u-55501": "admin"})
    chain = chain_of("DropFields", {"fields": "id"})
    (record,) = chain.apply([Record("t", value, None, None, [("h", b"for u-55501")], infer_schema(value))]).records
    assert (record.value, record.headers) == (log("", **{f"roles.{X}": "admin"}), [("h", f"for {X}".encode())])
    assert list(record.value_schema.fields) == list(record.value)
    assert chain.counts["transforms.t.copies_masked"] == 2


def test_removing_fields_keeps_others_with_equal_values() -> None:
    value = log("no info", sort="created_at", created_at=200, status=200, path="/item/200", level="info")
    assert without("sort,status,level,severity", value) == {
        name: value[name] for name in ("timestamp", "message", "created_at", "path")
    }


def test_a_duplicate_stays_after_a_drop_with_a_warning_but_not_after_a_mask(caplog: pytest.LogCaptureFixture) -> None:
    value = log("", host="web-01", node="web-01")
    assert without("host", value) == log("", node="web-01")
    assert "node has the same value" in caplog.text
    assert one_by_one(chain_of("MaskField$Value", {"fields": "host"}), [value]) == [log("", host="", node=X)]


@pytest.mark.parametrize(
    ("kind", "own", "key"),
    [
        ("MaskField$Value", {"fields": "sender", "replacement": "x"}, "x"),
        ("Redact", {"patterns": "ipv4"}, X),
        ("Redact", {"patterns": "ipv4", "keys": "false"}, "10.1.2.3"),
        ("DropFields", {"fields": "sender"}, "10.1.2.3"),
    ],
)
def test_a_log_source_s_key_is_masked_with_its_field(kind: str, own: dict[str, str], key: str, caplog: Any) -> None:
    values = [log("a", sender="10.1.2.3")] * 2
    fast = chain_of(kind, own)
    simple = chain_of(kind, own)
    assert fast.apply_same_key(SameKeyRecords("t", "10.1.2.3", values))[0].key == key
    assert [record.key for record in simple.apply([Record("t", v, "10.1.2.3") for v in values]).records] == [key] * 2
    assert fast.counts == simple.counts
    assert fast.masked_keys == {key} - {"10.1.2.3"}
    assert ("the key has the same value" in caplog.text) is (kind == "DropFields")


@pytest.mark.parametrize(("kind", "setting"), [*REMOVALS, ("Redact", "fields")])
def test_the_setting_copies_decides_for_other_records(kind: str, setting: str) -> None:
    own = {setting: "to"}
    row = {"message": "hi ann@example.com", "to": "ann@example.com"}
    line = log("hi ann@example.com", to="ann@example.com")
    assert one_by_one(chain_of(kind, own), [row])[0]["message"] == row["message"]
    assert one_by_one(chain_of(kind, own | {"copies": "mask"}), [row])[0]["message"] == f"hi {X}"
    assert one_by_one(chain_of(kind, own | {"copies": "keep"}), [line])[0]["message"] == line["message"]


def test_a_function_that_deletes_a_field_masks_its_copies_but_not_those_of_one_that_it_renames() -> None:
    fields = {"user": "ann", "tax_id": "T-55501"}
    (value,) = one_by_one(chain_of(f"python:{__name__}:forget_tax_id"), [log(json.dumps(fields), **fields)])
    assert value == log(json.dumps({"user": "ann", "tax_id": X}), name="ann")


def test_a_field_of_a_parsed_target_leaves_both_messages() -> None:
    chain = chain_of_steps(("Parse", {"parser": "json", "target.field": "p"}), ("DropFields", {"fields": "p.pin"}))
    (value,) = one_by_one(chain, [log('{"pin":42,"n":42}')])
    assert value["message"] == value["p"]["message"] == f'{{"pin":"{X}","n":42}}'


def test_a_secret_in_which_another_pattern_matches_leaves_the_line_whole() -> None:
    value = log("ann,my ann@example.com key", password="my ann@example.com key")
    assert one_by_one(chain_of("Redact", {"patterns": "secret,email"}), [value]) == [log(f"ann,{X}", password=X)]


@pytest.mark.parametrize("kind", [str, str.encode])
def test_copies_are_masked_in_a_log_record_that_arrives_as_text(kind: Any) -> None:
    given, clean = (kind(json.dumps(log(f"ann,{pin}", user="ann", password=pin))) for pin in ("42", X))
    assert one_by_one(chain_of("Redact", {"patterns": "secret"}), [given]) == [clean]


def test_only_the_longest_of_very_many_values_are_searched() -> None:
    chain = chain_of("DropFields", {"fields": "ids", "copies.max.values": "1"})
    assert one_by_one(chain, [log("abc T-55501", ids=["abc", "T-55501"])]) == [log(f"abc {X}")]
    assert chain.counts["transforms.t.values_not_searched"] == 1


RENAMES = ["RenameFields", "ReplaceField$Value"]


def on_each_path(steps: list[tuple[str, dict[str, str]]], value: dict[str, Any]) -> list[Any]:
    """The results for a single record, a batch of dicts and a batch of JSON. A batch's first record is special."""
    results = one_by_one(chain_of_steps(*steps), [value])
    for values in ([value] * 2, JsonValues([json.dumps(value).encode()] * 2)):
        records, rest = chain_of_steps(*steps).apply_same_key(SameKeyRecords("t", None, values))
        results.append(parsed(records.values[1] if rest is None else rest.records[1].value))
    return results


@pytest.mark.parametrize("rename", RENAMES)
@pytest.mark.parametrize(("kind", "setting"), REMOVALS)
@pytest.mark.parametrize(
    "value",
    [log('{"pin":"42","n":42}', pin="42", n=42), log("not parsed: pin=42 n=42")],
    ids=["parsed", "unparsed"],
)
def test_a_renamed_field_is_masked_under_its_former_name(
    rename: str, kind: str, setting: str, value: dict[str, Any]
) -> None:
    steps = [(rename, {"renames": "pin:code"}), (rename, {"renames": "code:secret"}), (kind, {setting: "secret"})]
    assert {result["message"] for result in on_each_path(steps, value)} == {value["message"].replace("42", X, 1)}


@pytest.mark.parametrize(("kind", "setting"), REMOVALS)
@pytest.mark.parametrize(("name", "copy"), [("Ann Miller", "Ann+Miller"), ("+420 601 123", "%2B420+601+123")])
def test_a_copy_with_a_plus_for_a_space_is_masked(kind: str, setting: str, name: str, copy: str) -> None:
    value = log(f"GET /s?q={copy} 1+1", who=name, url=f"/s?q={copy}")
    results = on_each_path([(kind, {setting: "who"})], value)
    assert {(result["message"], result["url"]) for result in results} == {(f"GET /s?q={X} 1+1", f"/s?q={X}")}


@pytest.mark.parametrize(
    "removal", [*((kind, {setting: "v"}) for kind, setting in REMOVALS), ("ReplaceField$Value", {"include": "message"})]
)
@pytest.mark.parametrize(
    ("cell", "change"),
    [
        ("1985-03-01", ("TimestampConverter$Value", {"field": "born", "target.type": "unix", "format": "yyyy-MM-dd"})),
        ("Ann@Example.com", ("AddFields", {"expressions.born": "lower(born)"})),
        ("123.45", ("Cast$Value", {"spec": "born:float32"})),
    ],
)
def test_the_value_that_a_field_had_before_an_earlier_step_is_masked(
    removal: tuple[str, dict[str, str]], cell: str, change: tuple[str, dict[str, str]]
) -> None:
    steps = [change, ("RenameFields", {"renames": "born:v"}), removal]
    assert {result["message"] for result in on_each_path(steps, log(f"1,{cell}", born=cell))} == {f"1,{X}"}


def test_a_word_is_masked_in_the_field_that_it_was_parsed_from() -> None:
    parse = ("Parse", {"field": "log", "parser": "grok", "parser.grok": "of %{WORD:surname} failed"})
    results = on_each_path([parse, ("DropFields", {"fields": "surname"})], log("a", log="login of Miller failed"))
    assert {result["log"] for result in results} == {f"login of {X} failed"}


def test_a_field_that_is_built_from_dropped_fields_stays_but_not_a_copy_of_the_line() -> None:
    add = ("AddFields", {"expressions.source": "space + '/' + pod", "expressions.raw": "pod + ' ' + message"})
    value = log("web-7d9f is up", space="shop-prod", pod="web-7d9f")
    results = on_each_path([add, ("DropFields", {"fields": "space,pod"})], value)
    assert {(result["source"], result["raw"]) for result in results} == {("shop-prod/web-7d9f", f"{X} {X} is up")}
    masked = on_each_path([add, ("MaskField$Value", {"fields": "space,pod"})], value)
    assert {result["source"] for result in masked} == {f"{X}/{X}"}


def test_dropping_the_message_keeps_the_fields_that_contain_it() -> None:
    value = log("connection refused", error="dial tcp: connection refused")
    assert {result["error"] for result in on_each_path([("DropFields", {"fields": "message"})], value)} == {
        value["error"]
    }


def test_a_field_that_a_function_renamed_is_masked_in_the_line() -> None:
    chain = chain_of_steps((f"python:{__name__}:forget_tax_id", {}), ("DropFields", {"fields": "name"}))
    (value,) = one_by_one(chain, [log('{"user":"ann-1984"}', user="ann-1984", tax_id=None)])
    assert value == log(f'{{"user":"{X}"}}')


@pytest.mark.parametrize("rename", RENAMES)
@pytest.mark.parametrize("step", [("DropFields", {"fields": "user"}), ("Redact", {"regex.u": "ann", "fields": "user"})])
def test_copies_are_masked_after_the_common_fields_were_renamed(rename: str, step: tuple[str, dict[str, str]]) -> None:
    steps = [(rename, {"renames": "timestamp:at,severity:level,message:body"}), step]
    assert {result["body"] for result in on_each_path(steps, log("ann left", user="ann"))} == {f"{X} left"}


def test_a_header_marks_a_log_record_among_rows() -> None:
    value = {"body": "ann-1984 left", "user": "ann-1984"}
    records = [Record("t", value), Record("t", value, headers=[PARSED_HEADER]), Record("t", 7), Record("t", value)]
    result = chain_of("ReplaceField$Value", {"exclude": "user"}).apply(records)
    assert [record.value["body"] for record in result.records] == ["ann-1984 left", f"{X} left", "ann-1984 left"]
    assert (list(result.origins), list(result.rejected)) == ([0, 1, 3], [2])


@pytest.mark.parametrize(("kind", "setting"), REMOVALS)
@pytest.mark.parametrize("note", ["private note", "no"])
def test_removing_the_field_that_became_the_message_masks_the_message(kind: str, setting: str, note: str) -> None:
    chain = chain_of_steps(("Parse", {"parser": "json"}), (kind, {setting: "text"}))
    assert one_by_one(chain, [json.dumps({"text": note})])[0]["message"] == X


@pytest.mark.slow
def test_a_source_keeps_the_message_field_for_the_step_that_removes_it(rig: ConnectRig) -> None:
    rig.input.write_text('{"text": "private note"}\n{"msg": "started"}\n')
    source = {"connector.class": "FileStreamSource", "parser": "json"}
    rig.once(rig.source() | source | settings_of("DropFields", {"fields": "text"}))
    assert [json.loads(value or "")["message"] for value in rig.values()] == [X, "started"]


@pytest.mark.parametrize(("copies", "warnings"), [("auto", 1), ("mask", 0), ("keep", 0)])
def test_a_drop_that_changes_the_message_names_the_setting_against_it(
    copies: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    one_by_one(chain_of("DropFields", {"fields": "path", "copies": copies}), [log("GET /cart", path="/cart")] * 2)
    assert caplog.text.count("copies=keep") == warnings


def test_a_hoisted_log_record_loses_its_copies() -> None:
    chain = chain_of_steps(("HoistField$Value", {"field": "event"}), ("DropFields", {"fields": "event.pin"}))
    assert one_by_one(chain, [log('{"pin":"42"}', pin="42")]) == [{"event": log(f'{{"pin":"{X}"}}')}]


def test_an_unparsed_line_that_may_keep_a_removed_value_causes_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    parse = {"parser": "csv", "parser.csv.columns": "pin,note"}
    chain = chain_of_steps(("Parse", parse), ("DropFields", {"fields": "pin"}))
    for line, warnings in (("42,a", 0), ("42,a,b", 1), ("43,a,b", 1)):
        one_by_one(chain, [line])
        assert caplog.text.count("may still have the values of pin") == warnings


@pytest.mark.parametrize("step", [("DropFields", {"fields": "*"}), ("Redact", {"patterns": "card"})])
def test_an_exception_covers_the_flattened_parts_of_its_object(step: tuple[str, dict[str, str]]) -> None:
    value = log("paid", **{"order.id": 4111111111111111})
    assert on_each_path([(step[0], step[1] | {"except": "timestamp,severity,message,order"})], value) == [value] * 3


def test_a_flattened_part_that_is_named_goes_despite_an_exception_for_its_object() -> None:
    assert without("order.card", log("", **{"order.card": 1}), **{"except": "order"}) == log("")
