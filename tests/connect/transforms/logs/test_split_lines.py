"""A removed value is in no piece of a split line, whether a source's transforms remove it or a sink's."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest

from moldau.connect.files.source import FileSource
from moldau.connect.listeners.syslog import SyslogSource
from moldau.connect.records import Positions, SameKeyRecords
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.source_conversion import SourceConversion
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.transforms import Record
from moldau.core.base.backoff import Backoff
from tests.connect.matrices import prove_off_diagonal
from tests.support.apps.listener_rig import PATIENCE_S, connect
from tests.support.apps.log_transforms import batches_of, chain_of, one_by_one, settings_of
from tests.support.brokers.ports import free_port

MOST = 8192
STEPS = [
    ("DropFields", {"fields": "password"}),
    ("ReplaceField$Value", {"exclude": "password"}),
    ("MaskField$Value", {"fields": "password"}),
    ("Redact", {"patterns": "secret"}),
]


def line_of(parser: str, before: int, secret: int, after: int, random: Random) -> str:
    """The secret is words with ZZ, and each other word is `kept`."""
    head = "kept " * before
    tail = "kept " * after
    planted = "".join(f"ZZ{random.choice([' ', ',', '/', ' ] ', ' } '])}" for _ in range(secret))
    if parser == "csv":
        return f'{head},"{planted}",{tail}'
    if parser == "logfmt":
        return f'a="{head}" password="{planted}" b="{tail}"'
    return json.dumps({"a": head, "password": random.choice([planted, {"c": [planted, 'ZZ"']}]), "b": tail})


def conversion_of(settings: dict[str, str]) -> SourceConversion:
    config = validate_config({"name": "s", "topic": "t", **settings}, WorkerSettings({}))
    return SourceConversion(config, WorkerTask("s-0", print, Backoff(1, 1)))


def written(
    path: Path, settings: dict[str, str], transforms: dict[str, str], counts: Counter[str] | None = None
) -> list[bytes]:
    settings = {"file": str(path), "topic": "t", **settings}
    conversion = conversion_of({"connector.class": "FileStreamSource", **settings, **transforms})
    source = FileSource("s", settings)
    source.converters = conversion.direct_converters
    results = [conversion.convert(batch) for batch in batches_of(source)]
    assert not any(failed for _, failed in results)
    if counts is not None:
        counts.update(source.counts)
    return [record.value for records, _ in results for record in records]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "own", "parser"), prove_off_diagonal(STEPS, ["json", "logfmt", "csv"]))
def test_a_source_removes_a_value_before_it_splits(parser: str, kind: str, own: dict[str, str], tmp_path: Path) -> None:
    random = Random(parser)
    sizes = [(2, 4000, 2), (2000, 3, 2000), (1500, 3000, 0)]
    (tmp_path / "a").write_text("".join(line_of(parser, *size, random) + "\n" for size in sizes))
    settings = {"parser": parser, "record.max.bytes": str(MOST)}
    settings |= {"parser.csv.columns": "a,password,b"} if parser == "csv" else {}
    values = written(tmp_path / "a", settings, settings_of(kind, own))
    assert json.loads(values[0])["a"] == "kept kept "
    assert len(values) > len(sizes)
    assert max(map(len, values)) <= MOST
    assert b"ZZ" not in b"".join(values)
    assert b"".join(values).count(b"kept") >= 5504


def test_the_pieces_of_a_line_without_a_message_field_are_still_the_line(tmp_path: Path) -> None:
    fields = {"a": "kept " * 4000, "password": "ZZ"}
    (tmp_path / "a").write_text(json.dumps(fields) + "\n")
    values = written(tmp_path / "a", {"parser": "json", "record.max.bytes": str(MOST)}, settings_of(*STEPS[0]))
    assert json.loads("".join(json.loads(value)["message"] for value in values)) == fields | {"password": "[REDACTED]"}


def test_pieces_keep_their_route_and_added_fields(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("kept " * 4000 + "\n")
    steps = {"transforms": "t,h,add", "transforms.add.type": "AddFields", "transforms.add.fields.site": "shop"}
    steps |= {"transforms.h.type": "InsertHeader", "transforms.h.header": "h", "transforms.h.value.literal": "v"}
    settings = {"parser": "auto", "record.max.bytes": str(MOST)}
    values = list(map(json.loads, written(tmp_path / "a", settings, settings_of("Redact", {}) | steps)))
    assert {value["site"] for value in values} == {"shop"}
    assert "".join(value["message"] for value in values) == "kept " * 4000


@pytest.mark.parametrize("parser", [{"parser": "json"}, {}])
def test_only_the_first_piece_has_the_fields_of_the_line(parser: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "a").write_text(json.dumps({"level": "error", "msg": "kept " * 4000, "id": "e1", "amount": 5}) + "\n")
    steps = settings_of("Keep", {"condition": "severity >= 'error'"}) | {"transforms": "t,r" if parser else "p,t,r"}
    steps |= {"transforms.r.type": "ReplaceField$Value", "transforms.r.renames": "id:event"}
    steps |= {} if parser else {"transforms.p.type": "Parse", "transforms.p.parser": "json"}
    first, *others = map(json.loads, written(tmp_path / "a", parser | {"record.max.bytes": str(MOST)}, steps))
    assert (first["event"], first["amount"]) == ("e1", 5)
    assert {(value["severity"], "event" in value, "amount" in value) for value in others} == {("error", False, False)}
    assert "".join(value["message"] for value in (first, *others)) == "kept " * 4000


@pytest.mark.parametrize(("field", "keyed_pieces", "warnings"), [("id", 1, 0), ("severity", 4, 1)])
def test_only_the_first_piece_has_a_key_from_the_line(
    field: str, keyed_pieces: int, warnings: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a").write_text(json.dumps({"msg": "kept " * 4000, "id": "e1"}) + "\n")
    settings = {"file": str(tmp_path / "a"), "topic": "t", "parser": "json", "record.max.bytes": str(MOST)}
    steps = settings_of("Keep", {"condition": "exists(id)"}) | {"transforms": "t,k"}
    steps |= {"transforms.k.type": "ValueToKey", "transforms.k.fields": field}
    conversion = conversion_of({"connector.class": "FileStreamSource", **settings, **steps})
    records = [record for batch in batches_of(FileSource("s", settings)) for record in conversion.convert(batch)[0]]
    assert [record.key is not None for record in records] == [number < keyed_pieces for number in range(4)]
    assert caplog.text.count("may keep only the last piece") == warnings


def test_a_listener_removes_a_value_before_it_splits() -> None:
    settings = {"parser": "csv", "parser.csv.columns": "a,password,b", "record.max.bytes": str(MOST)}
    port = free_port()
    settings |= {"topic": "t", "listeners": f"tcp://127.0.0.1:{port}"}
    conversion = conversion_of({"connector.class": "SyslogSource", **settings, **settings_of(*STEPS[0])})
    source = SyslogSource("s", settings)
    source.start(Positions())
    try:
        line = line_of("csv", before=2000, secret=2000, after=0, random=Random(1))
        with connect(port) as connection:
            connection.sendall(f"<14>1 - web app - - - {line}\n".encode())
            batch = source.poll(PATIENCE_S)
    finally:
        source.stop()
    assert batch is not None
    values = [record.value for record in conversion.convert(batch.records)[0]]
    assert max(map(len, values)) <= MOST
    assert (b"ZZ" in b"".join(values), b"".join(values).count(b"kept") >= 2000) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "own", "parser"), prove_off_diagonal(STEPS, ["json", "logfmt"]))
def test_a_value_is_followed_through_the_pieces_of_a_topic(parser: str, kind: str, own: Any, tmp_path: Path) -> None:
    random = Random(parser)
    # The cut in the middle moves through the name, the sign and the value.
    sizes = [(1000, random.choice([1, 4, 9]), after) for after in range(985, 1015)] + [(9, 9000, 9), (1, 1, 1)]
    (tmp_path / "a").write_text("".join(line_of(parser, *size, random) + "\n" for size in sizes))
    pieces = list(map(json.loads, written(tmp_path / "a", {"parser": parser, "record.max.bytes": str(MOST)}, {})))
    results = one_by_one(chain_of(kind, own), pieces)
    assert "ZZ" not in str(results)
    assert str(results).count("kept") == str(pieces).count("kept")
    fast = chain_of(kind, own)
    batches = [
        fast.apply_same_key(SameKeyRecords("logs", None, pieces[at : at + 3])) for at in range(0, len(pieces), 3)
    ]
    assert [value for records, _ in batches for value in records.values] == results


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "own"), [STEPS[0], STEPS[3]])
def test_a_removed_value_is_in_no_piece_of_a_line_above_the_read_limit(
    kind: str, own: dict[str, str], tmp_path: Path
) -> None:
    words = 2**19 // 5 - 100
    (tmp_path / "a").write_text(line_of("json", words, 1000, 3, Random(1)) + "\n")
    values = written(tmp_path / "a", {"parser": "json", "line.max.bytes": str(2**19)}, settings_of(kind, own))
    assert (len(values), b"ZZ" in b"".join(values), b"".join(values).count(b"kept")) == (2, False, words + 3)


def test_a_piece_continues_only_the_line_of_its_own_key() -> None:
    records = [Record("t", "a " * 600 + 'token="b ', "one"), Record("t", 'c" d', "two"), Record("t", 'c" d', "one")]
    results = chain_of("Redact", {"patterns": "secret"}).apply(records).records
    assert [record.value for record in results[1:]] == ['c" d', '[REDACTED]" d']


def test_a_private_key_is_redacted_across_consecutive_lines() -> None:
    begin, end = (f"-----{word} RSA PRIVATE" + " KEY-----" for word in ("BEGIN", "END"))
    lines = [f"key {begin}", "MIIEow+/", "QUJD==", end, "QUJD", begin, "it was cut off", "QUJD"]
    results = one_by_one(chain_of("Redact", {"patterns": "secret"}), lines)
    assert results == ["key [REDACTED]", *["[REDACTED]"] * 3, "QUJD", "[REDACTED]", *lines[-2:]]


def long_lines(kind: str, words: int) -> str:
    """A long error, a long info line and a short error, as text or in a container runtime's parts."""
    lines = [f"2026-01-05 10:11:12 {level} {'x ' * words}END" for level in ("ERROR", "INFO")]
    lines.append("2026-01-05 10:11:12 ERROR short")
    if kind == "text":
        return "".join(f"{line}\n" for line in lines)
    parts = [(line[at : at + 4000], at + 4000 < len(line)) for line in lines for at in range(0, len(line), 4000)]
    return "".join(f"2026-01-05T10:11:12.1Z stdout {'P' if continues else 'F'} {text}\n" for text, continues in parts)


KINDS = {"text": {"parser": "auto"}, "cri": {"parser": "auto", "container.format": "cri"}}


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "words"), prove_off_diagonal(KINDS, [300_000, 600_000]))
@pytest.mark.parametrize("condition", ["severity >= 'error'", "matches(message, 'ERROR|short')"])
def test_a_filter_keeps_or_drops_a_long_line_whole(kind: str, words: int, condition: str, tmp_path: Path) -> None:
    (tmp_path / "a").write_text(long_lines(kind, words).replace("ERROR x", "ERROR ERROR x"))
    values = written(tmp_path / "a", KINDS[kind], settings_of("Keep", {"condition": condition}))
    text = "".join(json.loads(value)["message"] for value in values)
    assert (text.count("x "), text.count("END"), text.endswith("short")) == (words, 1, True)


JOINING = [{}, {"multiline.start": "^2026"}, {"multiline.rules": "java"}]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("joining", JOINING)
@pytest.mark.parametrize(("name", "condition"), [("Keep", "severity >= 'error'"), ("Drop", "severity == 'info'")])
def test_a_filter_decides_by_the_first_piece_of_a_line_above_the_limit(
    kind: str, joining: dict[str, str], name: str, condition: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a").write_text(long_lines(kind, 20_000))
    settings = KINDS[kind] | joining | {"line.max.bytes": str(MOST), "multiline.wait.ms": "0"}
    values = written(tmp_path / "a", settings, settings_of(name, {"condition": condition}), counts := Counter[str]())
    text = "".join(json.loads(value)["message"] for value in values)
    assert (text.count("x"), text.count("END"), text.endswith("short")) == (20_000, 1, True)
    assert (counts["long_lines"], caplog.text.count("Filters check only the first piece")) == (2, 1)


def test_all_pieces_of_a_line_above_the_limit_take_the_route_of_the_first(tmp_path: Path) -> None:
    (tmp_path / "a").write_text(long_lines("text", 20_000))
    settings = {"file": str(tmp_path / "a"), "topic": "t", "parser": "auto", "line.max.bytes": str(MOST)}
    route = settings_of("Route", {"topic": "{severity}", "copy": "true"})
    conversion = conversion_of({"connector.class": "FileStreamSource", **settings, **route})
    words = Counter[str]()
    for batch in batches_of(FileSource("s", settings)):
        for record in conversion.convert(batch)[0]:
            words[record.topic] += json.loads(record.value)["message"].count("x")
    assert words == {"t": 40_000, "error": 20_000, "info": 20_000}


def stack_trace(frames: int) -> str:
    head = "2026-01-05 10:11:12 ERROR failed\njava.lang.StackOverflowError\n"
    return head + "\tat com.shop.Tree.walk(Tree.java:12)\n" * frames + "Caused by: java.io.IOException: the root\n"


@pytest.mark.slow
@pytest.mark.parametrize("joining", JOINING[1:])
def test_a_filter_keeps_a_long_multiline_record_whole(joining: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "a").write_text(stack_trace(30_000) + "2026-01-05 10:11:13 INFO next\n")
    keep = settings_of("Keep", {"condition": "severity >= 'error'"})
    text = b"".join(written(tmp_path / "a", {"parser": "auto", **joining}, keep))
    assert (text.count(b"Tree.walk"), b"the root" in text, b"next" in text) == (30_000, True, False)


@pytest.mark.parametrize("joining", JOINING[1:])
def test_a_multiline_record_above_the_limit_is_warned_of(
    joining: dict[str, str], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a").write_text(stack_trace(500))
    values = written(tmp_path / "a", {"line.max.bytes": str(MOST), "record.max.bytes": str(MOST), **joining}, {})
    assert "".join(map(json.loads, values)).replace("\n", "") == stack_trace(500).replace("\n", "")
    assert caplog.text.count("a multiline record of") == 1


def test_a_line_above_the_limit_is_sent_in_pieces_without_a_filter(tmp_path: Path) -> None:
    (tmp_path / "a").write_text(text := long_lines("text", 20_000))
    counts = Counter[str]()
    values = written(tmp_path / "a", {"line.max.bytes": str(MOST)}, {}, counts)
    assert "".join(map(json.loads, values)) == text.replace("\n", "")
    assert counts == {"long_lines": 2}


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "is_whole"), [(2**22, True), (2**18, False)])
def test_a_long_quoted_cell_is_filtered_whole_or_warned_of(
    limit: int, is_whole: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a").write_text(f'id,level,trace\n1,error,"{stack_trace(20_000)}"\n2,info,next\n')
    keep = settings_of("Keep", {"condition": "id == 1"})
    text = b"".join(written(tmp_path / "a", {"parser": "csv", "line.max.bytes": str(limit)}, keep))
    assert (text.count(b"Tree.walk") >= 20_000, "a multiline record of" in caplog.text) == (is_whole, not is_whole)


@pytest.mark.parametrize("redacts", [False, True])
def test_the_pieces_of_a_filtered_line_keep_the_new_name_of_its_message(redacts: bool, tmp_path: Path) -> None:
    (tmp_path / "a").write_text(json.dumps({"level": "error", "msg": "ann@example.org " + "word " * 5000}) + "\n")
    transforms = {
        "transforms": "drop,redact,rename" if redacts else "drop,rename",
        "transforms.drop.type": "Drop",
        "transforms.drop.condition": "severity == 'debug'",
        "transforms.rename.type": "RenameFields",
        "transforms.rename.renames": "message:body",
    } | ({"transforms.redact.type": "Redact", "transforms.redact.patterns": "email"} if redacts else {})
    values = written(tmp_path / "a", {"parser": "json", "record.max.bytes": str(MOST)}, transforms)
    pieces = list(map(json.loads, values))
    assert len(pieces) > 1
    assert all(piece["severity"] == "error" and "message" not in piece for piece in pieces)
    assert "".join(piece["body"] for piece in pieces).count("word") == 5000
