"""What becomes of a file of Apache Kafka."""

from __future__ import annotations

import tomllib
from pathlib import Path

from moldau.core.config import migration
from moldau.core.config.migration import ACTED_ON, KEPT, LEFT_OUT, WRONG, MigrationVerdict
from moldau.core.config.sources import read_file
from tests.support.brokers.kafka_properties import SERVER


def by_key(*rows: MigrationVerdict) -> dict[str, MigrationVerdict]:
    return {row.key: row for row in rows}


def test_each_setting_gets_its_verdict() -> None:
    found = by_key(
        *migration.verdicts(
            {
                "broker.id": "3",
                "log.retention.hours": "5",
                "num.io.threads": "8",
                "log.dir.failure.timeout.ms": "5",
                "zookeeper.connect": "z:2181",
                "ssl.key.password": "secret",
                "log.segment.bytes": "1",
                "no.such.key": "1",
                "num.partitons": "1",
                "num.partitions": "${env:PARTITIONS}",
            }
        )
    )
    assert found["node.id"] == ("node.id", "3", ACTED_ON, "was broker.id")
    assert found["log.retention.hours"].verdict == ACTED_ON
    assert found["num.io.threads"].verdict == LEFT_OUT
    assert "event loop" in found["num.io.threads"].why
    assert found["log.dir.failure.timeout.ms"].verdict == KEPT
    assert found["zookeeper.connect"].verdict == LEFT_OUT
    assert found["ssl.key.password"].value == "(hidden)"
    assert found["log.segment.bytes"].verdict == WRONG
    assert "at least 1048576" in found["log.segment.bytes"].why
    assert found["no.such.key"].verdict == LEFT_OUT
    assert found["num.partitons"].verdict == WRONG
    assert "did you mean num.partitions?" in found["num.partitons"].why
    assert found["num.partitions"].verdict == LEFT_OUT
    assert "comes from a config provider" in found["num.partitions"].why


def test_the_keys_own_name_goes_before_another_spelling() -> None:
    rows = migration.verdicts({"log.dir": "/a", "log.dirs": "/b"})
    assert [(row.key, row.verdict) for row in rows] == [("log.dir", LEFT_OUT), ("log.dirs", ACTED_ON)]


def test_toml_and_properties_output_have_the_same_settings(tmp_path: Path) -> None:
    given = {**SERVER, "broker.rack": ' a "quoted"\\ \u00e9 ', "no.such.key": "1\n2"}
    rows = migration.verdicts(given)
    toml = tmp_path / "new.toml"
    properties = tmp_path / "new.properties"
    toml.write_text(migration.toml(rows, "old"))
    properties.write_text(migration.properties(rows, "old"))
    kept = {row.key: row.value for row in rows if row.verdict in (ACTED_ON, KEPT)}
    assert read_file(str(toml)) == kept
    assert read_file(str(properties)) == kept
    assert tomllib.loads(toml.read_text())["log.segment.bytes"] == 1073741824
    comments = [line for line in toml.read_text().splitlines() if line.startswith("#")]
    assert any("num.network.threads: one event loop" in line for line in comments)
    assert any("no.such.key: neither Kafka nor Moldau has it" in line for line in comments)
    assert any("moldau.durability=page-cache" in line for line in comments)
