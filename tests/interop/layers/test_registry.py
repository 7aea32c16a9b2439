"""The schema registry with Confluent's own, unmodified serializers of three languages, and when its leader is killed.

TEST_BROKER=apache-kafka runs all of it on the oracle.
"""

from __future__ import annotations

import json
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema as ConfluentSchema
from confluent_kafka.schema_registry import SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from moldau.core.base.errors import MoldauError
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schema_decoder import SchemaDecoder
from tests.interop.commands.test_cli import Shell
from tests.interop.conftest import NewTopic
from tests.support import foreign
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.libraries import Confluent
from tests.support.registry.registry_process import RegistryProcess
from tests.support.security.sasl_listener import sasl_of
from tests.support.waiting import wait_until

FORMATS = ("AVRO", "JSON", "PROTOBUF")
USER = {"id": 7, "name": "Ann"}
VALUES: dict[str, Any] = {"AVRO": USER, "JSON": USER, "PROTOBUF": "Ann"}
AVRO = '{"type":"record","name":"User","fields":[{"name":"id","type":"int"},{"name":"name","type":"string"}]}'


@pytest.fixture(scope="module")
def registry(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryProcess]:
    with RegistryProcess(tmp_path_factory.mktemp("registry"), broker.bootstrap) as running:
        yield running


@pytest.fixture
def client(registry: RegistryProcess) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": registry.url}) as found:
        yield found


@pytest.fixture
def topic() -> str:
    return f"topic-{uuid.uuid4().hex[:8]}"


def test_the_confluent_avro_serializer_works_with_the_registry(
    registry: RegistryProcess, client: SchemaRegistryClient, topic: str
) -> None:
    context = SerializationContext(topic, MessageField.VALUE)
    written = AvroSerializer(client, AVRO)(USER, context)
    assert written is not None
    assert AvroDeserializer(client)(written, context) == USER
    with RegistryClient(registry.url) as ours:
        shown = SchemaDecoder(ours).decode(written)
    assert shown is not None
    assert shown.value == USER
    with pytest.raises(SchemaRegistryError) as refused:
        AvroSerializer(client, '"int"')(1, context)
    assert (refused.value.http_status_code, refused.value.error_code) == (409, 40901)


def test_the_confluent_json_serializer_works_with_references(
    registry: RegistryProcess, client: SchemaRegistryClient, topic: str
) -> None:
    """Also with a schema that refers to another one."""
    name = '{"$id":"http://x/name.json","type":"string","minLength":1}'
    client.register_schema(f"{topic}-name", ConfluentSchema(name, "JSON"))
    fields = '{"id":{"type":"integer"},"name":{"$ref":"http://x/name.json"}}'
    used = [SchemaReference("http://x/name.json", f"{topic}-name", 1)]
    schema = ConfluentSchema(f'{{"type":"object","properties":{fields},"required":["id"]}}', "JSON", used)
    context = SerializationContext(topic, MessageField.VALUE)
    written = JSONSerializer(schema, client)(USER, context)
    assert written is not None
    assert JSONDeserializer(None, schema_registry_client=client)(written, context) == USER
    with RegistryClient(registry.url) as ours:
        shown = SchemaDecoder(ours).decode(written)
    assert shown is not None
    assert (shown.value, shown.problem) == (USER, "")


def test_the_confluent_protobuf_serializer_works_with_imports(
    registry: RegistryProcess, client: SchemaRegistryClient, topic: str
) -> None:
    """A nested message of a file that imports two others, one of them Google's."""
    message = message_of_two_files(topic.replace("-", "_"))
    context = SerializationContext(topic, MessageField.VALUE)
    value = message(id=7, name="Ann")
    value.at.seconds = 1
    value.place.city = "Rome"
    written = ProtobufSerializer(message, client, {"use.deprecated.format": False})(value, context)
    assert written is not None
    assert ProtobufDeserializer(message, {"use.deprecated.format": False}, client)(written, context) == value
    with RegistryClient(registry.url) as ours:
        shown = SchemaDecoder(ours).decode(written)
        assert ours.version(f"{topic}-value").references
    assert shown is not None
    assert shown.problem == ""
    (user,) = shown.value.values()  # below the name of its type, which is not the first of the file
    assert (user["name"], user["place"]) == ("Ann", {"city": "Rome"})


def message_of_two_files(package: str) -> Any:
    """Made without a compiler: message Outer.User of main.proto."""
    pool = descriptor_pool.Default()
    place = FileDescriptorProto(name=f"{package}/place.proto", package=package, syntax="proto3")
    place.message_type.add(name="Place").field.add(name="city", number=1, type=9, label=1)
    main = FileDescriptorProto(name=f"{package}/main.proto", package=package, syntax="proto3")
    main.dependency.extend([place.name, "google/protobuf/timestamp.proto"])
    main.message_type.add(name="First")
    user = main.message_type.add(name="Outer").nested_type.add(name="User")
    user.field.add(name="id", number=1, type=5, label=1)
    user.field.add(name="name", number=2, type=9, label=1)
    user.field.add(name="place", number=3, type=11, label=1, type_name=f".{package}.Place")
    user.field.add(name="at", number=4, type=11, label=1, type_name=".google.protobuf.Timestamp")
    assert timestamp_pb2.DESCRIPTOR.name in main.dependency
    for each in (place, main):
        pool.AddSerializedFile(each.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.Outer.User"))


def test_the_command_line_speaks_with_serializers(
    broker: BrokerProcess, registry: RegistryProcess, client: SchemaRegistryClient, new_topic: NewTopic, tmp_path: Path
) -> None:
    """`produce --schema` writes for Confluent's deserializer, and `consume --decode` shows its serializer's records."""
    topic = new_topic(1)
    (tmp_path / "user.avsc").write_text(AVRO)
    context = SerializationContext(topic, MessageField.VALUE)
    peer = Confluent(broker.bootstrap)

    def moldau(*arguments: str, lines: str = "") -> str:
        return Shell(broker.bootstrap)(*arguments, "--registry", registry.url, stdin=lines.encode()).decode()

    moldau("produce", topic, "--schema", str(tmp_path / "user.avsc"), lines=json.dumps(USER))
    (written,) = peer.consume(topic, 1)
    assert AvroDeserializer(client)(written, context) == USER
    written = AvroSerializer(client, AVRO, conf={"auto.register.schemas": False})({**USER, "id": 8}, context)
    assert written is not None
    peer.produce(topic, [written], "none")
    shown = moldau("consume", topic, "-o", "start", "--exit", "--decode")
    assert [json.loads(line) for line in shown.splitlines()] == [USER, {**USER, "id": 8}]


def test_the_confluent_registry_client_can_use_every_supported_call(client: SchemaRegistryClient, topic: str) -> None:
    """Everything it can ask for that we serve."""
    inner = f"{topic}-inner"
    outer = f"{topic}-outer"
    schema = ConfluentSchema('{"type":"record","name":"Inner","fields":[]}', "AVRO")
    first = client.register_schema(inner, schema)
    used = [SchemaReference("Inner", inner, 1)]
    text = '{"type":"record","name":"Outer","fields":[{"name":"i","type":"Inner"}]}'
    second = client.register_schema(outer, ConfluentSchema(text, "AVRO", used))
    assert client.get_schema(second).references == used
    assert client.get_referenced_by(inner, 1) == [second]
    assert client.get_latest_version(outer).schema_id == second
    assert client.lookup_schema(inner, schema).schema_id == first
    assert {inner, outer} <= set(client.get_subjects())
    assert client.get_subjects_by_schema_id(second) == [outer]
    assert [each.version for each in client.get_schema_versions(second)] == [1]
    assert client.test_compatibility(inner, ConfluentSchema('"int"', "AVRO")) is False
    assert client.set_compatibility(inner, "NONE") == {"compatibility": "NONE"}
    assert client.get_compatibility(inner) == "NONE"
    assert client.update_mode(inner, "READONLY") == "READONLY"
    assert client.get_mode(inner) == "READONLY"
    assert client.delete_mode(inner) == "READONLY"
    assert client.delete_config(inner).compatibility_level is not None
    assert client.get_contexts() == ["."]
    with pytest.raises(SchemaRegistryError) as refused:
        client.delete_subject(inner)
    assert refused.value.error_code == 42206
    assert client.delete_version(outer, 1) == 1
    assert client.delete_subject(outer, permanent=True) == [1]
    assert client.delete_subject(inner) == [1]


@pytest.mark.external
@pytest.mark.parametrize(("writer", "reader"), [("schema-go", "schema-node"), ("schema-node", "schema-go")])
def test_serializers_of_other_languages_read_each_other(
    writer: str, reader: str, registry: RegistryProcess, topic: str
) -> None:
    records = foreign.run(writer, registry.url, "write", topic, ",".join(FORMATS))
    expected = {each: VALUES[each] for each in FORMATS}
    assert json.loads(foreign.run(reader, registry.url, "read", topic, records)) == expected
    with RegistryClient(registry.url) as ours:
        decoder = SchemaDecoder(ours)
        shown = {name: decoder.decode(bytes.fromhex(record)) for name, record in json.loads(records).items()}
    assert {name: each and (each.value, each.problem) for name, each in shown.items()} == {
        name: ({"google.protobuf.StringValue": {"value": "Ann"}} if name == "PROTOBUF" else USER, "")
        for name in FORMATS
    }


@pytest.mark.essential
def test_the_registry_checks_logins_against_the_broker(broker: BrokerProcess, tmp_path: Path) -> None:
    listener = sasl_of(broker)
    options = [part for key, value in listener.librdkafka().items() for part in ("-X", f"{key}={value}")]
    with RegistryProcess(tmp_path, listener.bootstrap, "--topic", "guarded", "--group", "guarded", *options) as guarded:
        with SchemaRegistryClient({"url": guarded.url, "basic.auth.user.info": "bob:b"}) as bob:
            assert bob.register_schema("s-value", ConfluentSchema('"int"', "AVRO")) == 1
        with (
            SchemaRegistryClient({"url": guarded.url, "basic.auth.user.info": "bob:wrong"}) as wrong,
            pytest.raises(SchemaRegistryError) as refused,
        ):
            wrong.get_subjects()
        assert refused.value.http_status_code == 401
        assert guarded.stop() == 0


def test_nothing_acknowledged_is_lost_with_the_leader(broker: BrokerProcess, tmp_path: Path) -> None:
    """Two registries take writes while the one that leads is killed, and comes back."""
    place = ("--topic", f"schemas-{uuid.uuid4().hex[:8]}", "--group", f"group-{uuid.uuid4().hex[:8]}")
    acknowledged: dict[str, int] = {}
    stops = threading.Event()

    def write(registry: RegistryProcess, name: str) -> None:
        number = 0
        with RegistryClient(registry.url, timeout_s=30.0) as client:
            while not stops.is_set():
                number += 1
                text = f'{{"type":"record","name":"R{name}{number}","fields":[]}}'
                try:
                    acknowledged[f"{name}-{number}"] = client.register(f"{name}-{number}", text)
                except MoldauError:
                    stops.wait(0.05)  # nobody was told that it is stored
                stops.wait(0.02)

    with (
        RegistryProcess(tmp_path / "one", broker.bootstrap, *place) as one,
        RegistryProcess(tmp_path / "two", broker.bootstrap, *place) as two,
        RegistryClient(one.url, timeout_s=30.0) as first,
        RegistryClient(two.url, timeout_s=30.0) as second,
    ):
        second.register("first", '"int"')
        leader, survivor = (one, second) if first.request("GET", "/health")["leads"] else (two, first)
        writers = [threading.Thread(target=write, args=each) for each in ((one, "a"), (two, "b"))]
        for each in writers:
            each.start()
        grows(acknowledged, 10)
        leader.kill()
        grows(acknowledged, 10)
        leader.start()
        grows(acknowledged, 10)
        stops.set()
        for each in writers:
            each.join()
        ids = {each["subject"]: each["id"] for each in survivor.request("GET", "/schemas")}
    assert acknowledged.items() <= ids.items()
    assert len(set(ids.values())) == len(ids), "no id was given to two schemas"


def grows(acknowledged: dict[str, int], more: int) -> None:
    """Wait for that many further writes."""
    wanted = len(acknowledged) + more
    wait_until(lambda: len(acknowledged) >= wanted, f"{more} more writes")
