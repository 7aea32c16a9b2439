"""The formats of `produce` and `consume`, with a registry that is in memory."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.main import run
from moldau.cli.records.formatters import as_json
from moldau.cli.records.key_value_formats import OutputDecoder
from moldau.client import config
from moldau.serialization.registry_client import RegistryClient
from tests.support.cli.fake_client import FakeConnection, FakeMessage, FakeTopic, fake_connection
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api

ORDER = '{"type":"record","name":"Order","fields":[{"name":"id","type":"int"}]}'
Produce = Callable[..., tuple[int, list[tuple[bytes | None, bytes | None]]]]


@pytest.fixture
def registry(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Api]:
    api = Api(MemoryTopic())
    monkeypatch.setenv("MOLDAU_REGISTRY", f"http://{api.listener.address}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    yield api
    api.close()


@pytest.fixture
def client(registry: Api) -> Iterator[RegistryClient]:
    with RegistryClient(f"http://{registry.listener.address}") as found:
        yield found


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> FakeConnection:
    """A broker with one record of schema 1, and one without."""
    topic = FakeTopic()
    topic.add(0, b"\0\0\0\0\1\x0e", key=b"k")
    topic.add(0, b"plain", key=b"k")
    connection = fake_connection(topic)
    monkeypatch.setattr(config.Connection, "build", lambda *_args, **_kwargs: connection)
    return connection


def test_records_with_a_schema_are_decoded_and_others_left_unchanged(
    client: RegistryClient, capsys: pytest.CaptureFixture[str]
) -> None:
    client.register("orders-value", ORDER)
    client.register("orders-key", '"string"')
    decode = OutputDecoder(None, None, lambda: client, detect=True)
    record = FakeMessage(b"\0\0\0\0\1\x0e", b"\0\0\0\0\2\x02a")
    decode(record)
    assert json.loads(msgspec.json.encode(as_json(record)))["value"] == {"id": 7}
    assert record.key() == b'"a"'
    for value in (b"\0\0\0\0\1", b"\0\0\0\0\1", b"plain", None):
        record = FakeMessage(value, None)
        decode(record)
        assert record.value() == value
    assert capsys.readouterr().err.count("not decoded") == 1


def test_lines_are_produced_with_a_schema_and_decoded_by_consume(
    registry: Api,
    held: FakeConnection,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture,
) -> None:
    (tmp_path / "order.avsc").write_text(ORDER)
    (tmp_path / "lines").write_text('{"id": 7}\n\n{"id": 8}\n')
    (tmp_path / "wrong").write_text('{"id": 7}\n{"id": "x"}\n')

    def produce_file(file: str, which: str) -> int:
        with (tmp_path / file).open() as lines:
            monkeypatch.setattr("sys.stdin", lines)
            return run(["produce", "topic", "-k", "k", "--schema", which])

    assert produce_file("lines", "order.avsc") == Exit.OK
    assert registry.get("/subjects") == ["topic-value"]
    assert [value for _, _, value, *_ in held.producers[0].produced] == [b"\0\0\0\0\1\x0e", b"\0\0\0\0\1\x10"]
    assert produce_file("wrong", "latest") == Exit.USAGE
    assert b"line 2 does not match the schema" in capfdbinary.readouterr().err
    assert produce_file("lines", "9") == Exit.NOT_FOUND
    assert produce_file("lines", "nothing") == Exit.USAGE
    assert run(["consume", "topic", "--exit", "--decode"]) == Exit.OK
    assert capfdbinary.readouterr().out.startswith(b'{"id":7}\nplain\n')


@pytest.fixture
def run_produce(held: FakeConnection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Produce:
    """Runs `produce`, and returns the exit code and the keys and values that it sent."""

    def run_with(text: str, *options: str) -> tuple[int, list[tuple[bytes | None, bytes | None]]]:
        held.producers.clear()
        (tmp_path / "input").write_text(text)
        with (tmp_path / "input").open() as lines:
            monkeypatch.setattr("sys.stdin", lines)
            code = run(["produce", "topic", *options])
        return code, [(key, value) for each in held.producers for _, key, value, *_ in each.produced]

    return run_with


def test_keys_and_values_have_formats_of_their_own(run_produce: Produce, capfd: pytest.CaptureFixture[str]) -> None:
    options = ("-K", ":", "-Z", "--key-format", "short", "--value-format", "msgpack")
    assert run_produce('7:{"a":1}\n\n-1:\n', *options) == (Exit.OK, [(b"\0\7", b"\x81\xa1a\1"), (b"\xff\xff", None)])
    assert run_produce("7:1\n70000:1\n", *options) == (Exit.USAGE, [])
    assert "line 2 has a key that is not valid as short: 70000 does not fit 16 bits" in capfd.readouterr().err
    assert run_produce("\n", "-k", "1", "-Z", "--key-format", "short") == (Exit.OK, [(b"\0\1", None)])
    assert run_produce("1\n", "--value-format", "long", "--schema", "1") == (Exit.USAGE, [])


def test_a_schema_format_uses_the_latest_version(
    registry: Api, run_produce: Produce, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run_produce("a\n", "--value-format", "avro") == (Exit.NOT_FOUND, [])
    (tmp_path / "schema.txt").write_text('"string"')
    written = (Exit.OK, [(None, b"\0\0\0\0\1\2a"), (None, b"\0\0\0\0\1\2a"), (None, b"\0\0\0\0\1\0027")])
    assert run_produce('a\n"a"\n7\n', "--value-format", "avro", "--schema", "schema.txt") == written
    assert run_produce('a\n"a"\n7\n', "--value-format", "avro") == written
    assert run_produce("a\n", "--value-format", "protobuf") == (Exit.USAGE, [])
    (tmp_path / "order.avsc").write_text(ORDER)
    assert run_produce("a\n", "--schema", "order.avsc") == (Exit.CHECK_FAILED, [])
    assert "changed from string to Order" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("name", "data", "shown"),
    [
        ("long", b"\xff" * 8, '"value":-1'),
        ("long", b"12", '"value_base64":"MTI="'),
        ("double", b"\x7f\xf0" + bytes(6), '"value":"Infinity"'),
        ("hex", b"\x12\x34", '"value":"1234"'),
        ("string", b"12", '"value":"12"'),
        ("bytes", b"12", '"value_base64":"MTI="'),
        ("msgpack", b"\xa212", '"value":"12"'),
        ("json", b"[0.12345678901234567890123]", '"value":[0.12345678901234567890123]'),
        ("avro", b"\0\0\0\0\1\x0e", '"value":{"id":7}'),
    ],
)
def test_ndjson_copies_a_record_exactly(
    client: RegistryClient, run_produce: Produce, name: str, data: bytes, shown: str
) -> None:
    client.register("topic-value", ORDER)
    record = FakeMessage(data, None)
    OutputDecoder(None, name, lambda: client)(record)
    line = msgspec.json.encode(as_json(record)).decode()
    assert shown in line
    assert run_produce(line, "-i", "ndjson", "--value-format", name) == (Exit.OK, [(None, data)])


def test_a_schema_format_prints_nothing_undecoded_during_an_outage(
    registry: Api, held: FakeConnection, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    registry.register("topic-value", ORDER)
    consume = ["consume", "topic", "--exit", "--value-format", "avro", "--key-format", "hex", "-f", r"%k %v\n"]
    assert run(consume) == Exit.OK
    out, err = capfdbinary.readouterr()
    assert out.startswith(b'6b {"id":7}\n6b plain\n')
    assert b"not decoded: the value at topic-0@1: not valid as avro: it has no schema id" in err

    record = FakeMessage(b"\0\0\0\0\1\x0e", None)
    with (
        OutputDecoder(None, "avro", lambda: RegistryClient(f"{registry.listener.address}/elsewhere")) as decode,
        pytest.raises(CliError) as raised,
    ):
        decode(record)
    assert raised.value.code == Exit.TIMEOUT


@pytest.mark.essential
@pytest.mark.parametrize(
    ("schema_type", "data", "read_as", "written_as", "copy", "keeps_id"),
    [
        ("AVRO", b"\x0e", "avro", "avro", b"\0\0\0\0\1\x0e", False),
        ("AVRO", b"\x0e", "avro", "json", b'{"id":7}', False),
        ("AVRO", b"\x0e", "hex", "hex", b"\x0e", True),
        ("JSON", b'{"id":7}', "json-schema", "json-schema", b'\0\0\0\0\1{"id": 7}', False),
        ("JSON", b'{"id":7}', "json-schema", "msgpack", b"\x81\xa2id\7", False),
        ("JSON", b'{"id":7}', "json-schema", "json", b'{"id":7}', True),
    ],
)
@pytest.mark.parametrize("part", ["key", "value"])
def test_a_copy_has_a_schema_id_header_only_with_the_bytes_that_it_describes(
    client: RegistryClient,
    held: FakeConnection,
    run_produce: Produce,
    part: str,
    schema_type: str,
    data: bytes,
    read_as: str,
    written_as: str,
    copy: bytes,
    keeps_id: bool,
) -> None:
    client.register(f"topic-{part}", ORDER if schema_type == "AVRO" else '{"type":"object"}', schema_type)
    headers = [("trace", b"1"), (f"__{part}_schema_id", b"\0\0\0\0\1")]
    is_key = part == "key"
    record = FakeMessage(None if is_key else data, data if is_key else None, headers=headers)
    OutputDecoder(read_as if is_key else None, None if is_key else read_as, lambda: client)(record)
    line = msgspec.json.encode(as_json(record)).decode()
    sent = (copy, None) if is_key else (None, copy)
    assert run_produce(line, "-i", "ndjson", f"--{part}-format", written_as) == (Exit.OK, [sent])
    assert held.producers[0].produced[0][-1] == (headers if keeps_id else headers[:1])
