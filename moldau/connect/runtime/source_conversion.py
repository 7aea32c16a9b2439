"""Turns the records of a source into records with bytes as keys and values."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from moldau.connect.converters import ConversionFailed, Converter
from moldau.connect.records import EncodedRecords, SameKeyRecords, SourceRecord
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.tasks import WorkerTask


class FailedRecord(NamedTuple):
    """A record that errors.tolerance decides about."""

    why: str
    value: object


class SourceConversion:
    """The steps between a source task's connector and its producer."""

    def __init__(self, config: ConnectorConfig, task: WorkerTask) -> None:
        self._config = config
        self._task = task

    @property
    def direct_converters(self) -> tuple[Converter, Converter] | None:
        """The key and value converters, if nothing else touches the records."""
        return self._config.key_converter, self._config.value_converter

    def convert(self, records: Sequence[SourceRecord]) -> tuple[Sequence[SourceRecord], list[FailedRecord]]:
        """Raises RegistryUnavailable, after which the same records come again."""
        if isinstance(records, EncodedRecords):
            return records, []
        key_converter, value_converter = self._config.key_converter, self._config.value_converter
        if isinstance(records, SameKeyRecords):
            with suppress(ConversionFailed):  # retry record by record
                key = key_converter.for_topic(records.topic).encode(records.key, None)
                values = value_converter.for_topic(records.topic).encode_all(records.values)
                return SameKeyRecords(records.topic, key, values), []
        converted, failed = [], []
        for topic, of_topic in groupby(records, attrgetter("topic")):
            encode_key, encode_value = key_converter.for_topic(topic).encode, value_converter.for_topic(topic).encode
            for each in of_topic:
                try:
                    key, value = encode_key(each.key, each.key_schema), encode_value(each.value, each.value_schema)
                except ConversionFailed as error:
                    failed.append(FailedRecord(f"a record for topic {topic} cannot be converted: {error}", each.value))
                else:
                    converted.append(
                        SourceRecord(topic, value, key, each.timestamp, each.headers, None, None, each.partition)
                    )
        return converted, failed
