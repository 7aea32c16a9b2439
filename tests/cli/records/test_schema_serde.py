"""Keys and values by the schemas of a registry that is in memory."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.records.formatters import as_json
from moldau.cli.records.schema_serde import SchemaDeserializer, SchemaSerializer
from moldau.client import config
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schemas.errors import SchemaError
from tests.support.cli.fake_client import FakeConnection, FakeMessage, FakeTopic, fake_connection
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api

ORDER = '{"type":"record","name":"Order","fields":[{"name":"id","type":"int"}]}'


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


def test_what_fits_is_json_and_the_rest_stays(client: RegistryClient, capsys: pytest.CaptureFixture[str]) -> None:
    client.register("orders-value", ORDER)
    client.register("orders-key", '"string"')
    decode = SchemaDeserializer(client)
    record = FakeMessage(b"\0\0\0\0\1\x0e", b"\0\0\0\0\2\x02a")
    decode(record)
    assert json.loads(msgspec.json.encode(as_json(record)))["value"] == {"id": 7}
    assert record.key() == b'"a"'
    for value in (b"\0\0\0\0\1", b"\0\0\0\0\1", b"plain", None):
        record = FakeMessage(value, None)
        decode(record)
        assert record.value() == value
    assert capsys.readouterr().err.count("not decoded") == 1


def test_json_becomes_what_serializers_write(client: RegistryClient) -> None:
    client.register("orders-value", ORDER)
    client.register("orders-key", '"string"')
    assert SchemaSerializer(client.schema(1), client)(b'{"id": 7}') == b"\0\0\0\0\1\x0e"
    for text in (b"a", b'"a"'):
        assert SchemaSerializer(client.schema(2), client)(text) == b"\0\0\0\0\2\x02a"
    assert SchemaSerializer(client.schema(2), client)(b"7") == b"\0\0\0\0\2\x027"
    with pytest.raises(SchemaError, match="id"):
        SchemaSerializer(client.schema(1), client)(b"{}")


def test_produce_and_consume(
    registry: Api,
    held: FakeConnection,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture,
) -> None:
    (tmp_path / "order.avsc").write_text(ORDER)
    (tmp_path / "lines").write_text('{"id": 7}\n\n{"id": 8}\n')
    (tmp_path / "wrong").write_text('{"id": 7}\n{"id": "x"}\n')

    def produce(file: str, which: str) -> int:
        with (tmp_path / file).open() as lines:
            monkeypatch.setattr("sys.stdin", lines)
            return run(["produce", "topic", "-k", "k", "--schema", which])

    assert produce("lines", "order.avsc") == Exit.OK
    assert registry.get("/subjects") == ["topic-value"]
    assert [value for _, _, value, *_ in held.producers[0].produced] == [b"\0\0\0\0\1\x0e", b"\0\0\0\0\1\x10"]
    assert produce("wrong", "latest") == Exit.USAGE
    assert b"line 2 does not match the schema" in capfdbinary.readouterr().err
    assert produce("lines", "9") == Exit.NOT_FOUND
    assert produce("lines", "nothing") == Exit.USAGE
    assert run(["consume", "topic", "--exit", "--decode"]) == Exit.OK
    assert capfdbinary.readouterr().out.startswith(b'{"id":7}\nplain\n')
