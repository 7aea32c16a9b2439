"""Our Avro beside Apache Avro's, over thousands of generated schemas and their later versions."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.errors import SchemaError
from tests.support import foreign
from tests.support.registry.avro_schemas import Endless, SchemaMaker, ValueMaker, changed

PAIRS = 4000
VALUES = 4
pytestmark = pytest.mark.external


def parsed(text: str) -> AvroSchema | None:
    try:
        return AvroSchema(text)
    except SchemaError:
        return None


def test_decisions_texts_and_readable_values_are_those_of_apache_avro(tmp_path: Path) -> None:
    random = Random(20261221)
    pairs = []
    lines = []
    for index in range(PAIRS):
        old = SchemaMaker(random).type()
        new = changed(old, random) if index % 4 else SchemaMaker(random).type()
        texts = [json.dumps(new), json.dumps(old)]
        reader, writer = map(parsed, texts)
        values = []
        if reader is not None and writer is not None:
            maker = ValueMaker(random)
            with suppress(Endless):
                # Plain Avro: in Confluent's wire format, which `writer.encode` writes, top-level bytes have no length.
                values = [writer._codec.encode(maker.value(writer.type)) for _ in range(VALUES)]
        pairs.append((texts, reader, writer, len(values)))
        lines += [*texts, ",".join("=" + value.hex() for value in values)]
    asked = tmp_path / "pairs"
    asked.write_text("\n".join(lines) + "\n")
    answers = foreign.run("avro", str(asked)).splitlines()
    assert len(answers) == 3 * PAIRS

    compatible = refused = 0
    for (texts, reader, writer, written), theirs in zip(pairs, zip(*[iter(answers)] * 3, strict=True), strict=True):
        for text, ours, answer in zip(texts, (reader, writer), theirs[:2], strict=True):
            if ours is None:
                assert answer.startswith("refused: "), text
                refused += 1
            else:
                assert ours.text == answer, text
        if reader is None or writer is None:
            continue
        reasons = reader.incompatibilities(writer)
        decision, read = theirs[2].split()
        assert decision in ("INCOMPATIBLE" if reasons else "COMPATIBLE", "UNDECIDED"), "\n".join([*texts, *reasons])
        compatible += not reasons
        assert reasons or int(read) == written, texts
    # The generator makes enough of each kind.
    assert compatible > PAIRS / 10
    assert PAIRS / 100 < refused < PAIRS
