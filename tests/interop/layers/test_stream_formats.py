"""Stream programs between Confluent's own Python serializers, across schema changes and a registry outage."""

from __future__ import annotations

import json
import os
import signal
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import message_factory

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.serialization.errors import SchemaRejected
from moldau.serialization.registry_client import RegistryClient
from moldau.serialization.schemas.protobuf import ProtobufSchema
from moldau.streams import App
from moldau.streams.errors import RegistryTimeout
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.interop.conftest import NewTopic
from tests.support.brokers.ports import refusing_port
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.producing import produce
from tests.support.registry.registry_process import RegistryProcess
from tests.support.waiting import wait_until

FORMATS = ("avro", "protobuf", "json-schema")
AT = datetime(2026, 1, 2, 3, 4, 5, 678_000, UTC)
AT_MS = 1_767_323_045_678
ID = uuid.UUID(int=7)
PRICE = Decimal("12.50")
DAY = date(2020, 2, 29)


class Order(msgspec.Struct):
    id: uuid.UUID
    at: datetime
    price: Decimal
    day: date
    count: int


class Purchase(msgspec.Struct, kw_only=True):
    """The next version of Order."""

    note: str = "none"
    count: int
    price: Decimal
    at: datetime
    id: uuid.UUID


@pytest.fixture(scope="module")
def registry(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryProcess]:
    with RegistryProcess(tmp_path_factory.mktemp("registry"), broker.bootstrap) as running:
        yield running


@pytest.fixture
def client(registry: RegistryProcess) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": registry.url}) as found:
        yield found


def context(topic: str) -> SerializationContext:
    return SerializationContext(topic, MessageField.VALUE)


def message_class(text: str) -> Any:
    linked = ProtobufSchema(text).linked
    return message_factory.GetMessageClass(linked.descriptor.message_types_by_name["Order"])


def written_by_confluent(client: SchemaRegistryClient, form: str, topic: str, *, new: bool) -> bytes | None:
    """An order. The new version has a note, and in Avro also another unit of time and a wider count."""
    if form == "avro":
        types = {
            "at": {"type": "long", "logicalType": "timestamp-micros" if new else "timestamp-millis"},
            "count": "long" if new else "int",
            "id": {"type": "string", "logicalType": "uuid"},
            "price": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2},
            "day": {"type": "int", "logicalType": "date"},
        }
        fields = [{"name": "note", "type": "string", "default": ""}] * new
        fields += [{"name": name, "type": kind} for name, kind in types.items()]  # type: ignore[dict-item]
        schema = json.dumps({"type": "record", "name": "shop.Order", "fields": fields})
        order = {"at": AT, "count": 0, "id": ID, "price": PRICE, "day": DAY, "note": "new"}
        return AvroSerializer(client, schema)(order, context(topic))
    if form == "protobuf":
        kind = message_class(f"""syntax = "proto3"; import "google/protobuf/timestamp.proto";
            import "google/type/date.proto"; import "confluent/type/decimal.proto";
            message Order {{ google.protobuf.Timestamp at = 1; int32 count = 2; string id = 3;
            confluent.type.Decimal price = 4; google.type.Date day = 5; {"string note = 6;" * new} }}""")
        price = {"value": (1250).to_bytes(2), "scale": 2}
        day = {"year": 2020, "month": 2, "day": 29}
        message = kind(id=str(ID), price=price, day=day, **({"note": "new"} if new else {}))
        message.at.FromDatetime(AT)
        return ProtobufSerializer(kind, client)(message, context(topic))
    order = {"at": AT.isoformat(), "count": 0, "id": str(ID), "price": 12.5, "day": "2020-02-29"}
    order |= {"note": "new"} if new else {}
    closed = {
        "title": "Order",
        "type": "object",
        "properties": dict.fromkeys(order, True),
        "additionalProperties": False,
    }
    return JSONSerializer(json.dumps(closed), client)(order, context(topic))


def read_by_confluent(client: SchemaRegistryClient, url: str, form: str, topic: str, data: bytes) -> tuple[Any, ...]:
    """Id, time, price and count, as a consumer that knows only the first version reads them."""
    if form == "protobuf":
        with RegistryClient(url) as ours:  # Confluent's client would cache the text in place of the descriptor
            first = ours.version(f"{topic}-value", 1).text
        message = ProtobufDeserializer(message_class(first), {}, client)(data, context(topic))
        price = Decimal(int.from_bytes(message.price.value)).scaleb(-message.price.scale)
        return uuid.UUID(message.id), message.at.ToDatetime(UTC), price, message.count
    found: Any
    if form == "avro":
        found = AvroDeserializer(client)(data, context(topic))
        return found["id"], found["at"], found["price"], found["count"]
    found = JSONDeserializer(None, schema_registry_client=client)(data, context(topic))
    return uuid.UUID(found["id"]), datetime.fromisoformat(found["at"]), Decimal(found["price"]), found["count"]


def read(broker: BrokerProcess, topic: str, count: int) -> list[Any]:
    records: list[Any] = []
    with BulkReader(Connection.build(broker.bootstrap, "")) as reader:
        reader.seek({(topic, 0): 0})

        def has_all() -> bool:
            records.extend(record for part in reader.read(0.1) for record in part.records())
            return len(records) >= count

        wait_until(has_all, f"{count} records in {topic}")
    return records


def worker_of(
    app: App, broker: BrokerProcess, url: str, *, once: bool = False, **more: str
) -> tuple[StreamWorker, ShutdownFlag]:
    settings = {"schema.registry.url": url, "retries.max.wait.ms": "100", **more}
    stopping = ShutdownFlag()
    return StreamWorker(app.plan(), Connection.build(broker.bootstrap, "", "", settings), stopping, once=once), stopping


@contextmanager
def running(app: App, broker: BrokerProcess, url: str, **more: str) -> Iterator[StreamWorker]:
    worker, stopping = worker_of(app, broker, url, **more)
    failures: list[BaseException] = []

    def run() -> None:
        try:
            worker.run()
        except BaseException as error:
            failures.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield worker
    finally:
        stopping.request()
        thread.join(60)
        assert (failures, thread.is_alive()) == ([], False)


def test_programs_read_and_write_each_format_across_schema_changes(
    broker: BrokerProcess, registry: RegistryProcess, client: SchemaRegistryClient, new_topic: NewTopic
) -> None:
    topics = {form: (new_topic(), new_topic()) for form in FORMATS}

    def program(kind: Any) -> App:
        app = App(f"{topics['avro'][0]}-app")
        for form, (source, target) in topics.items():
            app.stream(source, value=kind, format=form, timestamp="at").to(target, format=form)
        return app

    for number, kind in enumerate((Order, Purchase), 1):
        for form, (source, _) in topics.items():
            produce(
                broker.bootstrap, source, [written_by_confluent(client, form, source, new=new) for new in (False, True)]
            )
        with running(program(kind), broker, registry.url):
            outputs = {form: read(broker, target, 2 * number) for form, (_, target) in topics.items()}

    for form, (_, target) in topics.items():
        assert client.get_versions(f"{target}-value") == [1, 2]
        assert [each.timestamp for each in outputs[form]] == [AT_MS] * 4
        assert [read_by_confluent(client, registry.url, form, target, each.value) for each in outputs[form]] == [
            (ID, AT, PRICE, 0)
        ] * 4
        assert [(b"none" in each.value, b"new" in each.value) for each in outputs[form][2:]] == [
            (True, False),
            (False, True),
        ]

    incompatible = App("incompatible")
    incompatible.stream(topics["avro"][0], value=str).to(topics["avro"][1], format="avro")
    with pytest.raises(SchemaRejected, match="incompatible with subject"):
        worker_of(incompatible, broker, registry.url)[0].run()


def test_an_outage_delays_records_and_breaks_none(
    broker: BrokerProcess,
    registry: RegistryProcess,
    client: SchemaRegistryClient,
    new_topic: NewTopic,
    caplog: pytest.LogCaptureFixture,
) -> None:
    source, target = new_topic(), new_topic()
    old, new = (written_by_confluent(client, "avro", source, new=new) for new in (False, True))
    app = App(f"{source}-app")
    orders = app.stream(source, value=Purchase, format="avro", errors="skip")
    orders.map(lambda order: order.note, value=str).to(target)
    with running(app, broker, registry.url, **{"http.read.timeout.ms": "200"}) as worker:
        produce(broker.bootstrap, source, [old])
        read(broker, target, 1)
        member = worker.member
        os.kill(registry.pid, signal.SIGSTOP)
        try:
            produce(broker.bootstrap, source, [old, new, old])
            wait_until(lambda: "retrying" in caplog.text, "a failed request")
            wait_until(lambda: "waits for the schema registry" in str(worker.problem), "the status")
        finally:
            os.kill(registry.pid, signal.SIGCONT)
        assert [each.value for each in read(broker, target, 4)] == [b"none", b"none", b"new", b"none"]
        assert worker.engine is not None
        assert (worker.member, +worker.engine.dropped, worker.problem) == (member, {}, None)

    # A program that waits stops when it is asked to, and one that runs once gives up. Neither commits the record.
    produce(broker.bootstrap, source, [new])
    with refusing_port() as port:
        caplog.clear()
        with running(app, broker, f"http://127.0.0.1:{port}"):
            wait_until(lambda: "retrying" in caplog.text, "a failed request")
        impatient, _ = worker_of(
            app, broker, f"http://127.0.0.1:{port}", once=True, **{"moldau.once.registry.timeout.ms": "100"}
        )
        with pytest.raises(RegistryTimeout, match="cannot reach the schema registry"):
            impatient.run()
    with running(app, broker, registry.url):
        assert [each.value for each in read(broker, target, 5)][3:] == [b"none", b"new"]
