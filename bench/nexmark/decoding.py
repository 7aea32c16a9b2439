"""The limit of a Nexmark query: fetching its input and decoding the columns that it needs, and nothing else."""

from __future__ import annotations

import time

from bench.applications import PATIENCE_S
from bench.nexmark.queries import build
from bench.sides import ClientFailed
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, LATEST
from moldau.streams.columnar.records import columns
from moldau.streams.engine.topic_formats import TopicFormats


def decoding_seconds(bootstrap: str, query: str) -> float:
    """Return the CPU time of this process for reading the query's topics to their ends. Raises ClientFailed.

    The first call also loads or compiles the kernels.
    """
    plan = build(query).plan()
    formats = TopicFormats(plan)
    projections = {topic: [formats.projection(root) for root in roots] for topic, roots in plan.sources.items()}
    with BulkReader(Connection.build(bootstrap, "")) as reader:
        partitions = [(topic, number) for topic in projections for number in range(reader.partitions(topic))]
        ends = reader.offsets(partitions, LATEST)
        reader.seek(reader.offsets(partitions, EARLIEST))
        began_s = time.process_time()
        while reader.forget_finished(ends):
            if not (parts := reader.read(PATIENCE_S)):
                raise ClientFailed(f"the input of {query} could not be read: {reader.problem}")
            for part in parts:
                records = columns(part)
                if any(project(records) is None for project in projections[part.topic]):
                    raise ClientFailed(f"{query} needs whole values of {part.topic}")
        return time.process_time() - began_s
