"""What settings come to, and how they are described."""

from __future__ import annotations

import pytest

from moldau.core.base.options import Option, table
from moldau.core.log.broker_config import topic_default_options
from moldau.core.log.config import LogConfig
from moldau.core.metadata.configs import config_view
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.config_view import (
    NOT_ACTED_ON,
    ConfigEntry,
    ConfigSource,
    ConfigType,
    ConfigView,
    option_entry,
)
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.protocol.stored.metadata import ConfigRecord
from tests.support.metadata.images import EMPTY, replayed

BROKER_OPTIONS = {
    **topic_default_options(),
    "num.partitions": Option("num.partitions", "", int, 1, "Partitions."),
    "broker.rack": Option("broker.rack", "", str, "", "The rack.", nullable=True),
    "a.password": Option("a.password", "", str, "", "A secret.", nullable=True, secret=True),
    "secret.delay.ms": Option("secret.delay.ms", "", int, 5, "For tests.", internal=True),
}


def view(**given: str) -> ConfigView:
    return ConfigView(1, BROKER_OPTIONS, {key.replace("_", "."): value for key, value in given.items()}, {"num.fish"})


def image_with(*settings: tuple[int, str, str, str]) -> MetadataImage:
    return replayed(
        EMPTY,
        [
            ConfigRecord(resource_type=kind, resource_name=name, name=key, value=value)
            for kind, name, key, value in settings
        ],
    )


def row(view: ConfigView, image: MetadataImage, key: str, topic: str = "t") -> ConfigEntry:
    rows = {row.name: row for row in view.topic_rows(image, image.config(ResourceType.TOPIC, topic))}
    return rows[key]


def test_a_topics_own_setting_goes_before_the_brokers() -> None:
    image = image_with((2, "t", "segment.bytes", "2097152"))
    told = view(log_segment_bytes="4194304", log_retention_ms="5000")
    config = told.log_config(image, "t")
    assert (config.segment_bytes, config.retention_ms) == (2097152, 5000)
    assert told.log_config(image, "other").segment_bytes == 4194304
    assert told.log_config(EMPTY, "t").segment_bytes == 4194304


def test_a_config_is_made_once_per_setting() -> None:
    image = image_with((2, "t", "segment.bytes", "2097152"), (2, "alike", "segment.bytes", "2097152"))
    told = view()
    first = told.log_config(image, "t")
    assert told.log_config(image, "t") is told.log_config(image, "alike") is first
    assert told.log_config(image, "other") is told.log_config(EMPTY, "another")


def test_configs_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_view, "CACHE_MAX", 3)
    told = view()
    first = told.log_config(EMPTY, "t0")
    image = image_with(*((2, f"t{number}", "segment.bytes", f"{2097152 + number}") for number in range(1, 6)))
    for number in range(1, 6):
        told.log_config(image, f"t{number}")
    assert told.log_config(EMPTY, "t0") == first
    assert len(told._cache) <= 3


def test_dynamic_settings_count_the_brokers_own_before_the_clusters() -> None:
    image = image_with((4, "", "log.segment.bytes", "3145728"), (4, "", "log.retention.ms", "2"))
    told = view(log_segment_bytes="4194304", log_retention_hours="5")
    assert told.log_config(EMPTY, "t").retention_ms == 5 * 3_600_000
    config = told.log_config(image, "t")
    assert (config.segment_bytes, config.retention_ms) == (3145728, 2)
    both = replayed(
        image, [ConfigRecord(resource_type=4, resource_name="1", name="log.segment.bytes", value="5242880")]
    )
    assert told.log_config(both, "t").segment_bytes == 5242880
    assert told.settings(both) is told.settings(both)
    assert told.settings(both) == {"log.segment.bytes": "5242880", "log.retention.ms": "2"}
    assert told.settings(EMPTY) == {"log.segment.bytes": "4194304", "log.retention.hours": "5"}


def test_invalid_dynamic_settings_are_ignored() -> None:
    image = image_with(
        (4, "1", "num.partitions", "2"), (4, "1", "log.segment.bytes", "x"), (4, "1", "nobody.knows", "1")
    )
    assert view().settings(image) == {}


def test_stored_settings_of_other_releases_are_passed_over() -> None:
    image = image_with((2, "t", "remote.copy.lag.ms", "1"), (2, "t", "segment.bytes", "1"))
    assert view().log_config(image, "t") == LogConfig()


def test_rows_say_where_a_value_comes_from() -> None:
    image = image_with((2, "t", "segment.bytes", "2097152"), (4, "", "log.segment.bytes", "3145728"))
    found = row(view(log_segment_bytes="4194304"), image, "segment.bytes")
    assert (found.value, found.source, found.type) == ("2097152", ConfigSource.TOPIC, ConfigType.INT)
    assert [tuple(synonym) for synonym in found.synonyms] == [
        ("segment.bytes", "2097152", 1),
        ("log.segment.bytes", "3145728", 3),
        ("log.segment.bytes", "4194304", 4),
        ("log.segment.bytes", "1073741824", 5),
    ]


def test_a_setting_in_another_unit_alone_is_not_listed_as_a_synonym() -> None:
    found = row(view(), EMPTY, "retention.ms")
    assert (found.value, found.source, found.synonyms) == ("604800000", ConfigSource.DEFAULT, [])
    hours = row(view(log_retention_hours="5"), EMPTY, "retention.ms")
    assert (hours.value, hours.source, hours.synonyms) == ("18000000", ConfigSource.DEFAULT, [])
    static = row(view(log_retention_ms="7"), EMPTY, "retention.ms")
    assert (static.value, static.source) == ("7", ConfigSource.STATIC)
    assert [synonym[:2] for synonym in static.synonyms] == [("log.retention.ms", "7"), ("log.retention.hours", "168")]


def test_values_are_shown_as_they_were_understood() -> None:
    image = image_with((2, "t", "segment.bytes", "+2097152"), (2, "t", "cleanup.policy", " compact , delete "))
    assert row(view(), image, "segment.bytes").value == "2097152"
    assert row(view(), image, "cleanup.policy").value == "compact,delete"


def test_all_topic_settings_are_shown_and_internal_ones_where_they_are_set() -> None:
    shown = [row.name for row in view().topic_rows(EMPTY, {})]
    assert shown == sorted(key for key, option in topic_options().items() if not option.internal)
    assert row(view(), image_with((2, "t", "internal.segment.bytes", "1000")), "internal.segment.bytes").value == "1000"


def test_broker_configs_are_described_with_sources_and_hidden_secrets() -> None:
    image = image_with(
        (4, "1", "log.retention.ms", "9"), (4, "1", "x.y", "secret"), (4, "", "log.segment.bytes", "1048576")
    )
    told = view(log_segment_bytes="4194304", secret_delay_ms="6")
    rows = {row.name: row for row in told.broker_rows(image)}
    assert list(rows) == sorted([*BROKER_OPTIONS, "x.y"])
    retention = rows["log.retention.ms"]
    assert (retention.value, retention.source, retention.read_only) == ("9", ConfigSource.DYNAMIC_BROKER, False)
    assert retention.synonyms == [("log.retention.ms", "9", 2), ("log.retention.hours", "168", 5)]
    segment = rows["log.segment.bytes"]
    assert (segment.value, segment.source) == ("1048576", ConfigSource.DYNAMIC_DEFAULT)
    assert [synonym.value for synonym in segment.synonyms] == ["1048576", "4194304", "1073741824"]
    assert (rows["broker.rack"].value, rows["broker.rack"].synonyms) == (None, [])
    assert (rows["log.retention.minutes"].value, rows["log.retention.minutes"].source) == (None, ConfigSource.DEFAULT)
    assert rows["num.partitions"].read_only
    assert (rows["x.y"].value, rows["x.y"].sensitive, rows["x.y"].type) == (None, True, ConfigType.UNKNOWN)


def test_cluster_rows_list_only_the_settings_that_were_set() -> None:
    rows = view().cluster_rows(
        image_with((4, "", "log.segment.bytes", "1048576"), (4, "", "num.fish", "3"), (4, "", "x.y", "1"))
    )
    assert [(row.name, row.value, row.read_only) for row in rows] == [
        ("log.segment.bytes", "1048576", False),
        ("num.fish", "3", False),
        ("x.y", None, True),
    ]


def test_options_are_described_with_kafka_types_and_documentation() -> None:
    options = table(LogConfig)
    kinds = {
        "cleanup.policy": ConfigType.LIST,
        "retention.ms": ConfigType.LONG,
        "max.message.bytes": ConfigType.INT,
        "min.cleanable.dirty.ratio": ConfigType.DOUBLE,
        "preallocate": ConfigType.BOOLEAN,
        "compression.type": ConfigType.STRING,
    }
    assert {key: option_entry(options[key], None, []).type for key in kinds} == kinds
    assert option_entry(options["preallocate"], None, []).documentation.endswith(NOT_ACTED_ON)
    assert option_entry(options["segment.bytes"], None, []).documentation == options["segment.bytes"].doc


def test_a_secret_is_described_without_its_value() -> None:
    image = image_with((4, "", "a.password", "hunter2"))
    told = view(a_password="hunter1")
    rows = [*told.broker_rows(image), *told.cluster_rows(image)]
    found = [each for each in rows if each.name == "a.password"]
    assert [(each.value, each.sensitive, each.type) for each in found] == [(None, True, ConfigType.PASSWORD)] * 2
    assert [synonym.value for each in found for synonym in each.synonyms] == [None] * 3
    assert "hunter" not in repr(rows)
