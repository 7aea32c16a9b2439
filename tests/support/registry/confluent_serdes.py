"""Confluent's own Python serializers as the other side of a topic."""

from __future__ import annotations

import base64
import json
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import message_factory

from moldau.serialization.schemas.protobuf import ProtobufSchema
from moldau.serialization.schemas.protobuf.parser import is_repeated

CONVERTERS = {
    "AVRO": "io.confluent.connect.avro.AvroConverter",
    "PROTOBUF": "io.confluent.connect.protobuf.ProtobufConverter",
    "JSON": "io.confluent.connect.json.JsonSchemaConverter",
}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
PROTOBUF_FORMAT = {"use.deprecated.format": False}  # old versions of the client have no default


def message_class(text: str) -> Any:
    """What protoc would generate for the first message."""
    schema = ProtobufSchema(text)
    return message_factory.GetMessageClass(schema.linked.pool.FindMessageTypeByName(schema.name))


def serialized(url: str, kind: str, topic: str, text: str, value: Any, **settings: Any) -> bytes:
    """`value` has the fields of a Protobuf message as its constructor takes them."""
    context = SerializationContext(topic, MessageField.VALUE)
    with SchemaRegistryClient({"url": url}) as client:
        if kind == "PROTOBUF":
            message = message_class(text)
            return ProtobufSerializer(message, client, PROTOBUF_FORMAT | settings)(message(**value), context)
        if kind == "AVRO":
            return AvroSerializer(client, text, conf=settings)(value, context)
        return JSONSerializer(text, client, conf=settings)(value, context)


def deserialized(url: str, topic: str, records: list[Any]) -> list[Any]:
    """The values, with the logical types of Protobuf and JSON Schema as an application would convert them."""
    context = SerializationContext(topic, MessageField.VALUE)
    values = []
    with SchemaRegistryClient({"url": url}) as client:
        for data in records:
            schema = client.get_schema(int.from_bytes(data[1:5], "big"))
            if schema.schema_type == "PROTOBUF":
                values.append(
                    _of_message(ProtobufDeserializer(message_class(schema.schema_str), PROTOBUF_FORMAT)(data, context))
                )
            elif schema.schema_type == "JSON":
                read = JSONDeserializer(None, schema_registry_client=client)  # it validates
                values.append(_of_json(read(data, context), json.loads(schema.schema_str)))
            else:
                values.append(AvroDeserializer(client)(data, context))
    return values


def _decimal(unscaled: bytes, scale: int) -> Decimal:
    return Decimal(f"{int.from_bytes(unscaled, 'big', signed=True)}e{-scale}")


def _of_message(message: Any) -> Any:
    match getattr(getattr(message, "DESCRIPTOR", None), "full_name", None):
        case None:
            return message
        case "google.protobuf.Timestamp":
            return _EPOCH + timedelta(seconds=message.seconds, microseconds=message.nanos // 1000)
        case "google.type.Date":
            return date(message.year, message.month, message.day)
        case "google.type.TimeOfDay":
            return time(message.hours, message.minutes, message.seconds, message.nanos // 1000)
        case "confluent.type.Decimal":
            return _decimal(message.value, message.scale)
    found = {}
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if is_repeated(field):
            found[field.name] = dict(value) if hasattr(value, "items") else list(map(_of_message, value))
        else:
            found[field.name] = None if field.has_presence and not message.HasField(field.name) else _of_message(value)
    return found


def _of_json(value: Any, schema: dict[str, Any]) -> Any:
    if value is None:
        return None
    schema = schema["oneOf"][-1] if "oneOf" in schema else schema
    match schema.get("title", "").rpartition(".")[2]:
        case "Decimal":
            return _decimal(base64.b64decode(value), int(schema["connect.parameters"]["scale"]))
        case "Timestamp":
            return _EPOCH + timedelta(milliseconds=value)
        case "Date":
            return _EPOCH.date() + timedelta(days=value)
        case "Time":
            return (_EPOCH + timedelta(milliseconds=value)).time()
        case "MicroTimestamp":
            return datetime.fromisoformat(value)
        case "MicroTime":
            return time.fromisoformat(value)
    if "properties" in schema:
        return {name: _of_json(each, schema["properties"][name]) for name, each in value.items()}
    return base64.b64decode(value) if schema.get("connect.type") == "bytes" else value
