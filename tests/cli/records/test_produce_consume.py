"""`moldau produce` and `moldau consume` as commands: arguments in, bytes out."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.records.record_reader import CliConsumer
from moldau.client import config
from tests.support.cli.fake_client import FakeConnection, FakeTopic, fake_connection


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> FakeConnection:
    """A broker with topic `topic`: two partitions, three records."""
    topic = FakeTopic()
    topic.add(0, b"a", headers=[("h", b"1")])
    topic.add(0, b"b")
    topic.add(1, b"\xff")
    connection = fake_connection(topic)
    monkeypatch.setattr(config.Connection, "build", lambda *_args, **_kwargs: connection)
    return connection


@pytest.fixture
def type_in(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[bytes], None]]:
    """Makes standard input a pipe with some content in it."""
    reader, writer = os.pipe()

    def give(content: bytes) -> None:
        os.write(writer, content)
        os.close(writer)

    with os.fdopen(reader) as standard_input:
        monkeypatch.setattr(sys, "stdin", standard_input)
        yield give


def test_produce_sends_each_line_with_the_key_headers_and_partition(
    held: FakeConnection, type_in: Callable[[bytes], None], capsys: pytest.CaptureFixture[str]
) -> None:
    type_in(b"one\ntwo\n\nlast")
    assert run(["produce", "topic", "-k", "key", "-H", "a=b", "-p", "1"]) == Exit.OK
    assert held.producers[0].produced == [
        ("topic", b"key", line, 1, [("a", "b")]) for line in (b"one", b"two", b"", b"last")
    ]
    shown = capsys.readouterr()
    assert (shown.out, shown.err) == ("", "4 records to topic\n")


@pytest.mark.parametrize(
    "content", [b"k1:v1\r\nk2:\r\n", b"\xef\xbb\xbfk1:v1\nk2:", "\ufeffk1:v1\r\nk2:\r\n".encode("utf-16-le")]
)
def test_produce_takes_lines_as_editors_save_them(
    content: bytes, held: FakeConnection, type_in: Callable[[bytes], None]
) -> None:
    type_in(content)
    assert run(["produce", "topic", "-K", ":", "-Z"]) == Exit.OK
    assert [(key, value) for _, key, value, _, _ in held.producers[0].produced] == [(b"k1", b"v1"), (b"k2", None)]


@pytest.mark.slow
def test_produce_looks_through_a_file_before_it_writes(
    held: FakeConnection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "records.ndjson"
    file.write_bytes(b'{"value": "v"}\n' * 200_000 + b"no record\n")
    with file.open() as standard_input:
        monkeypatch.setattr(sys, "stdin", standard_input)
        assert run(["produce", "topic", "-i", "ndjson"]) == Exit.USAGE
    assert "line 200001 is not a record" in capsys.readouterr().err
    assert held.producers == []


def test_produce_prints_its_summary_as_json(
    held: FakeConnection, type_in: Callable[[bytes], None], capsys: pytest.CaptureFixture[str]
) -> None:
    type_in(b"one\n")
    assert run(["produce", "topic", "--output", "ndjson"]) == Exit.OK
    assert capsys.readouterr().out == '{"topic": "topic", "records": 1, "bytes": 3}\n'


def test_consume_prints_values(held: FakeConnection, capsysbinary: pytest.CaptureFixture[bytes]) -> None:
    assert run(["consume", "topic", "--exit"]) == Exit.OK
    assert capsysbinary.readouterr().out == b"a\nb\n\xff\n"


def test_consume_prints_records_in_the_given_format(
    held: FakeConnection, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    assert run(["consume", "topic", "-o", "start", "--exit", "-f", r"%p-%o %h %v\n", "-p", "0"]) == Exit.OK
    assert capsysbinary.readouterr().out == b"0-0 h=1 a\n0-1  b\n"


def test_consume_ends_when_nobody_reads_it_any_more(held: FakeConnection, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in `consume events | head`, where nothing comes after what `head` has taken."""
    reader, writer = os.pipe()
    readers = [reader]

    def close_once() -> None:
        if held.consumers[0].drained and readers:
            os.close(readers.pop())

    object.__setattr__(held, "grow", close_once)
    with os.fdopen(writer, "w") as output:
        monkeypatch.setattr(sys, "stdout", output)
        with pytest.raises(SystemExit):
            run(["consume", "topic"])
    assert held.consumers[0].closed


@pytest.mark.parametrize("output", ["json", "ndjson"])
def test_consume_prints_values_and_headers_as_json(
    output: str, held: FakeConnection, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["consume", "topic", "-n", "1", "--output", output]) == Exit.OK
    assert '"value":"a","headers":[{"key":"h","value":"1"}]' in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["produce", "topic", "-k", "a", "-K", ":"], "--key or --key-separator"),
        (["consume", "topic", "-f", "%q"], "%q is not a valid field in a format"),
        (["consume", "topic", "-f", "%v", "--output", "json"], "--format or --output"),
        (["consume", "topic", "--output", "name"], "does not support --output name"),
        (["consume", "topic", "-o", "x"], "'x' is not start"),
        (["consume", "topic", "-n", "0"], "-n"),
        (["consume"], "TOPIC"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], problem: str, held: FakeConnection, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(arguments) == Exit.USAGE
    assert problem in capsys.readouterr().err


def test_json_is_whole_after_ctrl_c(
    held: FakeConnection, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    batches = CliConsumer.batches

    def interrupted(reader: CliConsumer, between: Callable[[], None]) -> Iterator[Any]:
        yield next(batches(reader, between))
        raise KeyboardInterrupt

    monkeypatch.setattr(CliConsumer, "batches", interrupted)
    assert run(["consume", "topic", "--output", "json"]) == Exit.INTERRUPTED
    assert json.loads(capsys.readouterr().out)


def test_a_missing_topic_is_not_found(held: FakeConnection, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["consume", "nope", "--exit"]) == Exit.NOT_FOUND
    assert "topic nope does not exist" in capsys.readouterr().err
