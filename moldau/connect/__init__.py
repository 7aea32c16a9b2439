"""The connector API: sources bring data into topics, and sinks take it out.

Subclass `SourceConnector` or `SinkConnector`, and run it with `moldau connect run`. `moldau.connect.testing` has the
tests that every connector must pass.

Three names are type aliases. `Partition` identifies a source partition, such as `{"filename": "app.log"}`, and
`Position` is a source offset in it, such as `{"position": 4096}`. Both are mappings of strings, numbers, booleans and
None. `Offsets` maps each `TopicPartition` to the next offset to read.

The examples of this package assume that its names, and those of its subpackages, are imported.
"""

from __future__ import annotations

from moldau.connect.batching import BatchingSink, TargetUnavailable
from moldau.connect.connector import BadRecords, Connector, SinkConnector, SourceConnector
from moldau.connect.records import (
    Offsets,
    Partition,
    Position,
    Positions,
    Schema,
    SinkRecord,
    SourceBatch,
    SourceRecord,
    TopicPartition,
)
from moldau.connect.settings import BadSettings, Secret, Setting

__all__ = [
    "BadRecords",
    "BadSettings",
    "BatchingSink",
    "Connector",
    "Offsets",
    "Partition",
    "Position",
    "Positions",
    "Schema",
    "Secret",
    "Setting",
    "SinkConnector",
    "SinkRecord",
    "SourceBatch",
    "SourceConnector",
    "SourceRecord",
    "TargetUnavailable",
    "TopicPartition",
]
