"""Schemas parsed with those that they refer to."""

from __future__ import annotations

import pytest

from moldau.registry.errors import RegistryError
from moldau.registry.store.schema_parser import DEPTH_MAX, SchemaParser
from moldau.serialization.registry_client import SchemaReference
from tests.support.registry.memory_registry import MemoryTopic


def put(topic: MemoryTopic, subject: str, text: str, *references: SchemaReference) -> None:
    fields = {"subject": subject, "version": 1, "id": len(topic.records) + 1, "schema": text}
    used = [each.fields() for each in references]
    topic.put({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1}, {**fields, "references": used})


def record(name: str, *used: str) -> str:
    fields = ",".join(f'{{"name":"f{index}","type":"{each}"}}' for index, each in enumerate(used))
    return f'{{"type":"record","name":"{name}","fields":[{fields}]}}'


def test_references_of_references_come_first() -> None:
    topic = MemoryTopic()
    put(topic, "a", record("A"))
    put(topic, "b", record("B", "A"), SchemaReference("A", "a", 1))
    parser = SchemaParser(topic.state)
    both = (SchemaReference("B", "b", 1), SchemaReference("A", "a", 1))
    schema = parser.parse("c", "AVRO", record("C", "B", "A"), both)
    assert schema.decode(b"") == {"f0": {"f0": {}}, "f1": {}}
    assert parser.parse("c", "AVRO", record("C", "B", "A"), both) is schema


def test_missing_and_conflicting_references_are_rejected() -> None:
    topic = MemoryTopic()
    put(topic, "a", record("A"))
    put(topic, "other", record("A", "int"))
    parser = SchemaParser(topic.state)
    with pytest.raises(RegistryError, match="version latest of subject 'x', which does not exist"):
        parser.parse("c", "AVRO", record("C"), [SchemaReference("A", "x", -1)])
    with pytest.raises(RegistryError, match="two different schemas by the name 'A'"):
        parser.parse("c", "AVRO", record("C"), [SchemaReference("A", "a", 1), SchemaReference("A", "other", 1)])


def test_chains_are_bounded_and_circles_end() -> None:
    topic = MemoryTopic()
    put(topic, "s0", record("S0"))
    for number in range(1, DEPTH_MAX + 2):
        put(
            topic,
            f"s{number}",
            record(f"S{number}", f"S{number - 1}"),
            SchemaReference(f"S{number - 1}", f"s{number - 1}", 1),
        )
    last = SchemaReference(f"S{DEPTH_MAX + 1}", f"s{DEPTH_MAX + 1}", 1)
    with pytest.raises(RegistryError, match="too many other schemas"):
        SchemaParser(topic.state).parse("c", "AVRO", record("C", last.name), [last])
    put(topic, "me", record("Me"), SchemaReference("Me", "me", 1))  # no registry writes that
    assert (
        SchemaParser(topic.state).parse("c", "AVRO", record("You"), [SchemaReference("Me", "me", 1)]).decode(b"") == {}
    )
