"""The interface of the formats: what a registry and a console call."""

import subprocess
import sys

import pytest

from moldau.serialization.schemas import ReferencedText, limits, parse
from moldau.serialization.schemas.errors import SchemaError


def test_an_unknown_type_names_the_known_ones() -> None:
    with pytest.raises(SchemaError, match="unknown schema type XML; the types are AVRO, JSON, PROTOBUF"):
        parse("XML", "<a/>")


def test_references_are_bounded(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_REFERENCES", 1)
    with pytest.raises(SchemaError, match="2 references; the limit is 1"):
        parse("AVRO", '"int"', [ReferencedText("a", '"int"'), ReferencedText("b", '"int"')])


@pytest.mark.parametrize(
    ("kind", "package", "text"), [("JSON", "jsonschema", "{}"), ("PROTOBUF", "google.protobuf", "")]
)
def test_a_missing_extra_is_named_with_its_command(monkeypatch, kind: str, package: str, text: str) -> None:
    for name in [name for name in sys.modules if name.startswith(("moldau.serialization.schemas.", package))]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(SchemaError, match=rf"package {package.rpartition('.')[2]}: .* -m pip install .*protobuf>="):
        parse(kind, text)


def test_nothing_heavy_is_imported_before_a_format_is_asked_for() -> None:
    program = (
        "import sys, moldau.serialization.schemas; "
        "print([name for name in ('google.protobuf', 'jsonschema', 'fastavro') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
