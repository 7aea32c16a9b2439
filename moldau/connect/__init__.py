"""The connector API: sources bring data into topics, and sinks take it out.

    class Lines(SourceConnector):
        path = Setting("file", str, doc="The file to read.")
        topic = Setting("topic", str, doc="The topic that gets its lines.")

        def start(self, positions): ...
        def poll(self, wait_s): ...

`moldau connect run` runs them. `moldau.connect.testing` has the tests that every connector must pass.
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
