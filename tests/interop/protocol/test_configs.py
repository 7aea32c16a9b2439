"""Settings over the wire: described and altered, in force at once and after a restart. Also on the oracle."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from moldau.core.base.options import READ_ONLY, Option
from moldau.core.config.node_config import options, options_of_node
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.config_view import ConfigType
from moldau.core.metadata.configs.resource_configs import client_metrics_options, group_options
from moldau.core.protocol.messages import alter_configs as whole
from moldau.core.protocol.messages import incremental_alter_configs as single
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from tests.support.brokers.broker_under_test import chosen_name, chosen_on_thread
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import wait_until
from tests.support.wire import simple_requests
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic

TOPIC = 2
BROKER = 4
LOGGER = 8
METRICS = 16
GROUP = 32
SET, DELETE, APPEND, SUBTRACT = range(4)
MESSAGE_TOO_LARGE = 10


class Asked(NamedTuple):
    """One resource and what is to be done with its settings, as (key, operation, value)."""

    kind: int
    name: str
    changes: tuple[tuple[str, int, str | None], ...] = ()


@pytest.fixture
def wire(broker: BrokerProcess) -> Iterator[Wire]:
    with Wire(broker.host, broker.port) as wire:
        yield wire


@pytest.fixture
def topic(wire: Wire) -> Topic:
    return simple_requests.new_topic(wire)


def alter(wire: Wire, *asked: Asked, validate_only: bool = False, version: int = 1) -> list[tuple[int, str | None]]:
    resources = [
        single.AlterConfigsResource(kind, name, [single.AlterableConfig(*change) for change in changes])
        for kind, name, changes in asked
    ]
    request = single.IncrementalAlterConfigsRequest(resources, validate_only)
    answer = wire.call(request, single.IncrementalAlterConfigsResponse, version)
    assert [(each.resource_type, each.resource_name) for each in answer.responses] == [each[:2] for each in asked]
    return [(each.error_code, each.error_message) for each in answer.responses]


def set_one(wire: Wire, kind: int, name: str, key: str, value: str | None, op: int = SET) -> tuple[int, str | None]:
    (outcome,) = alter(wire, Asked(kind, name, ((key, op, value),)))
    return outcome


def described(wire: Wire, kind: int, name: str, key: str, version: int = 4) -> DescribeConfigsResourceResult:
    request = DescribeConfigsRequest([DescribeConfigsResource(kind, name, [key])], True, True)
    (result,) = wire.call(request, DescribeConfigsResponse, version).results
    assert result.error_code == 0, result
    (row,) = result.configs
    return row


def shown(row: DescribeConfigsResourceResult) -> tuple[Any, ...]:
    synonyms = [(synonym.name, synonym.value, synonym.source) for synonym in row.synonyms]
    return (row.value, row.config_source, row.read_only, synonyms)


def test_a_topics_setting_is_in_force_at_once(wire: Wire, topic: Topic) -> None:
    big = build([b"x" * 1000])
    assert simple_requests.produce(wire, topic, big).error_code == 0
    assert set_one(wire, TOPIC, topic.name, "max.message.bytes", "500") == (0, None)
    wait_until(lambda: simple_requests.produce(wire, topic, big).error_code == MESSAGE_TOO_LARGE)
    assert shown(described(wire, TOPIC, topic.name, "max.message.bytes")) == (
        "500",
        1,
        False,
        [("max.message.bytes", "500", 1), ("message.max.bytes", "1048588", 5)],
    )
    assert set_one(wire, kind=TOPIC, name=topic.name, key="max.message.bytes", value=None, op=DELETE) == (0, None)
    wait_until(lambda: simple_requests.produce(wire, topic, big).error_code == 0)


def test_a_brokers_setting_reaches_topics_that_are_open(wire: Wire, topic: Topic) -> None:
    big = build([b"x" * 1000])
    try:
        assert set_one(wire, BROKER, "", "message.max.bytes", "600") == (0, None)
        wait_until(lambda: simple_requests.produce(wire, topic, big).error_code == MESSAGE_TOO_LARGE)
        assert set_one(wire, BROKER, "1", "message.max.bytes", "70000") == (0, None)
        wait_until(lambda: simple_requests.produce(wire, topic, big).error_code == 0)
        assert shown(described(wire, BROKER, "1", "message.max.bytes")) == (
            "70000",
            2,
            False,
            [("message.max.bytes", "70000", 2), ("message.max.bytes", "600", 3), ("message.max.bytes", "1048588", 5)],
        )
        assert shown(described(wire, BROKER, "", "message.max.bytes"))[:2] == ("600", 3)
        assert described(wire, TOPIC, topic.name, "max.message.bytes").config_source == 2
    finally:
        for name in ("", "1"):
            set_one(wire, kind=BROKER, name=name, key="message.max.bytes", value=None, op=DELETE)
    wait_until(lambda: described(wire, BROKER, "1", "message.max.bytes").config_source == 5)


def test_list_configs_support_append_and_subtract(wire: Wire, topic: Topic) -> None:
    for op, value, result in (
        (APPEND, "compact", "delete,compact"),
        (APPEND, "compact", "delete,compact"),
        (SUBTRACT, "delete", "compact"),
        (SET, "delete", "delete"),
    ):
        assert set_one(wire, kind=TOPIC, name=topic.name, key="cleanup.policy", value=value, op=op) == (0, None)
        assert eventually_value(wire, topic, "cleanup.policy", result)


def eventually_value(wire: Wire, topic: Topic, key: str, value: str) -> bool:
    wait_until(lambda: described(wire, TOPIC, topic.name, key).value == value)
    return True


def test_alter_configs_replaces_all_settings_of_a_topic(wire: Wire, topic: Topic) -> None:
    def replace(*settings: tuple[str, str]) -> tuple[int, str | None]:
        wanted = [whole.AlterableConfig(*setting) for setting in settings]
        request = whole.AlterConfigsRequest([whole.AlterConfigsResource(TOPIC, topic.name, wanted)])
        (result,) = wire.call(request, whole.AlterConfigsResponse, 2).responses
        return result.error_code, result.error_message

    assert replace(("retention.ms", "7"), ("segment.ms", "8")) == (0, None)
    assert eventually_value(wire, topic, "segment.ms", "8")
    assert replace(("retention.ms", "9")) == (0, None)
    assert eventually_value(wire, topic, "retention.ms", "9")
    assert eventually_value(wire, topic, "segment.ms", "604800000")
    assert replace(("foo", "9")) == (40, "Unknown topic config name: foo")
    assert replace(("retention.ms", "1"), ("retention.ms", "1")) == (42, "Error due to duplicate config keys")


def test_validate_only_checks_a_config_without_changing_it(wire: Wire, topic: Topic) -> None:
    asked = Asked(TOPIC, topic.name, (("retention.ms", SET, "77"),))
    assert alter(wire, asked, validate_only=True) == [(0, None)]
    wrong = Asked(TOPIC, topic.name, (("retention.ms", SET, "x"),))
    text = "Invalid value x for configuration retention.ms: Not a number of type LONG"
    assert alter(wire, wrong, validate_only=True) == [(40, text)]
    assert described(wire, TOPIC, topic.name, "retention.ms").value == "604800000"


REFUSED: list[tuple[Asked, int, str]] = [
    (Asked(TOPIC, "", (("retention.ms", SET, "1"),)), 42, "Default topic resources are not allowed."),
    (Asked(TOPIC, "nope", (("retention.ms", SET, "1"),)), 3, "The topic 'nope' does not exist."),
    (Asked(TOPIC, "nope", (("foo", SET, "1"),)), 40, "Unknown topic config name: foo"),
    (
        Asked(TOPIC, "nope", (("retention.ms", APPEND, "1"),)),
        40,
        "Can't APPEND to key retention.ms because its type is not LIST.",
    ),
    (Asked(TOPIC, "nope", (("retention.ms", SET, None),)), 42, "Null value not supported for : retention.ms"),
    (
        Asked(TOPIC, "nope", (("remote.storage.enable", SET, "true"),)),
        40,
        "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
    ),
    (
        Asked(TOPIC, "nope", (("cleanup.policy", SET, "delete,,compact"),)),
        40,
        "Configuration 'cleanup.policy' values must not be empty.",
    ),
    (
        Asked(TOPIC, "nope", (("segment.bytes", SET, "99999999999"),)),
        40,
        "Invalid value 99999999999 for configuration segment.bytes: Not a number of type INT",
    ),
    (
        Asked(TOPIC, "nope", (("min.compaction.lag.ms", SET, "100"), ("max.compaction.lag.ms", SET, "50"))),
        40,
        "conflict topic config setting min.compaction.lag.ms (100) > max.compaction.lag.ms (50)",
    ),
    (
        Asked(BROKER, "1", (("num.partitions", SET, "2"),)),
        42,
        "Cannot update these configs dynamically: [num.partitions]",
    ),
    (
        Asked(BROKER, "", (("log.retention.hours", SET, "6"),)),
        42,
        "Cannot update these configs dynamically: [log.retention.hours]",
    ),
    (Asked(BROKER, "9", (("max.connections", SET, "2"),)), 42, "Unexpected broker id, expected 1, but received 9"),
    (Asked(BROKER, "x", (("max.connections", SET, "2"),)), 42, "Node id must be an integer, but it is: x"),
    (
        Asked(BROKER, "1", (("max.connections", SET, "-1"),)),
        42,
        "Invalid value -1 for configuration max.connections: Value must be at least 0",
    ),
    (Asked(BROKER, "1", (("foo.bar", APPEND, "2"),)), 40, "Unknown config name: foo.bar"),
    (
        Asked(BROKER, "1", (("max.connections", APPEND, "2"),)),
        40,
        "Config value append is not allowed for config key: max.connections",
    ),
    (Asked(LOGGER, "1", (("no.such", SET, "INFO"),)), 40, "Logger no.such does not exist!"),
    (
        Asked(LOGGER, "1", (("root", SET, "debug"),)),
        40,
        "Cannot set the log level of root to debug as it is not a supported log level. Valid log levels are "
        "DEBUG, ERROR, FATAL, INFO, TRACE, WARN",
    ),
    (Asked(LOGGER, "1", (("root", DELETE, None),)), 42, "Removing the log level of the root logger is not allowed"),
    (Asked(LOGGER, "9", (("root", SET, "INFO"),)), 42, "Unexpected node id. Expected 1, but received 9"),
    (Asked(METRICS, "", (("metrics", SET, "x"),)), 42, "Subscription name can't be empty"),
    (Asked(METRICS, "m", (("match", SET, "foo=a"),)), 40, "Illegal client matching pattern: foo=a"),
    (Asked(METRICS, "m", (("foo", SET, "x"),)), 42, "Unknown client metrics configuration: foo"),
    (Asked(GROUP, "", (("foo", SET, "x"),)), 42, "Default group resources are not allowed."),
    (Asked(GROUP, "g", (("foo", SET, "x"),)), 40, "Unknown group config name: foo"),
    (
        Asked(GROUP, "g", (("consumer.session.timeout.ms", SET, "1"),)),
        40,
        "consumer.session.timeout.ms must be greater than or equal to group.consumer.min.session.timeout.ms",
    ),
    (Asked(3, "x"), 42, "Unknown resource type 3"),
]


def test_rejections_have_the_codes_and_texts_of_kafka(wire: Wire) -> None:
    for asked, code, text in REFUSED:
        assert (asked, alter(wire, asked)) == (asked, [(code, text)])
    twice = Asked(TOPIC, "nope", (("foo", SET, "1"),))
    assert alter(wire, twice, twice) == [(42, "Each resource must appear at most once.")] * 2
    assert alter(wire) == []


def test_config_resources_are_listed_by_type(wire: Wire, topic: Topic) -> None:
    named = {METRICS: simple_requests.new_name(), GROUP: simple_requests.new_name()}
    assert set_one(wire, METRICS, named[METRICS], "interval.ms", "5000") == (0, None)
    assert set_one(wire, GROUP, named[GROUP], "consumer.session.timeout.ms", "50000") == (0, None)

    def listed(*kinds: int, version: int = 1) -> tuple[int, set[tuple[int, str]]]:
        request = ListConfigResourcesRequest(list(kinds))
        answer = wire.call(request, ListConfigResourcesResponse, version)
        return answer.error_code, {(each.resource_type, each.resource_name) for each in answer.config_resources}

    wanted = {(TOPIC, topic.name), (BROKER, "1"), (LOGGER, "1"), *named.items()}
    wait_until(lambda: wanted <= listed()[1])
    assert listed(BROKER, LOGGER) == (0, {(BROKER, "1"), (LOGGER, "1")})
    assert {kind for kind, _ in listed(version=0)[1]} == {METRICS}
    assert listed(METRICS, 99) == (35, set())
    own = described(wire, GROUP, named[GROUP], "consumer.session.timeout.ms")
    assert (own.value, own.config_source) == ("50000", 8)


def test_every_topic_setting_is_described_alike(wire: Wire, topic: Topic) -> None:
    request = DescribeConfigsRequest([DescribeConfigsResource(TOPIC, topic.name, None)], True, False)
    (result,) = wire.call(request, DescribeConfigsResponse, 4).results
    rows = {row.name: (*shown(row), row.config_type) for row in result.configs}
    assert rows["retention.ms"] == ("604800000", 5, False, [], 5)
    assert rows["cleanup.policy"] == ("delete", 5, False, [("log.cleanup.policy", "delete", 5)], 7)
    assert rows["compression.gzip.level"] == ("-1", 5, False, [("compression.gzip.level", "-1", 5)], 3)
    assert rows["min.cleanable.dirty.ratio"][-1] == 6
    assert len([name for name in rows if not name.startswith(NOT_IN_KAFKA)]) == 33


# Where our default is another than Kafka's (docs/internals/deviations.md), or a test's broker is told something.
OTHER_DEFAULTS = {
    "listeners",
    "listener.security.protocol.map",
    "max.connections",
    "metadata.log.segment.bytes",
    "socket.listen.backlog.size",
    "node.id",
    "process.roles",
    "group.share.max.partition.max.record.locks",
}
NOT_IN_KAFKA = ("defaults", "moldau.", "errors.deadletterqueue.")
OTHER_TYPES = {"listener.security.protocol.map"}
OTHER_MODES = {"listeners", "listener.security.protocol.map"}


@pytest.mark.parametrize(
    ("kind", "name", "table"),
    [
        (BROKER, "1", options()),
        (TOPIC, "", topic_options()),
        (GROUP, "g", group_options()),
        (METRICS, "m", client_metrics_options()),
    ],
    ids=["broker", "topic", "group", "metrics"],
)
def test_tables_have_kafkas_types_defaults_and_modes(
    wire: Wire, topic: Topic, kind: int, name: str, table: Mapping[str, Option]
) -> None:
    request = DescribeConfigsRequest([DescribeConfigsResource(kind, name or topic.name, None)], True, False)
    (result,) = wire.call(request, DescribeConfigsResponse, 4).results
    rows = {row.name: row for row in result.configs}
    if "defaults" in rows:  # a broker of Moldau reports the values of its set as defaults
        table = options_of_node({"defaults": rows["defaults"].value or ""})
    wrong: dict[str, tuple[Any, ...]] = {}
    for key, option in table.items():
        if option.internal or key.startswith(NOT_IN_KAFKA):
            continue
        row = rows[key]
        defaults = [synonym.value for synonym in row.synonyms if synonym.source == 5]
        if defaults:
            default = defaults[0]
        elif kind == BROKER:
            default = None
        else:
            default = row.value
        wanted = None if option.nullable else option.text(option.default)
        checks = (
            key in OTHER_TYPES or row.config_type == ConfigType[option.kind],
            key in OTHER_DEFAULTS or default == wanted or option.nullable,
            key in OTHER_MODES or kind != BROKER or row.read_only == (option.update == READ_ONLY),
        )
        if not all(checks):
            wrong[key] = (*checks, row)
    assert wrong == {}


def test_a_logger_level_can_be_changed(wire: Wire) -> None:
    before = described(wire, LOGGER, "1", "root")
    assert (before.config_source, before.read_only, before.documentation) == (6, False, "")
    assert set_one(wire, LOGGER, "1", "root", "WARN") == (0, None)
    assert described(wire, LOGGER, "1", "root").value == "WARN"
    assert set_one(wire, LOGGER, "1", "root", before.value) == (0, None)


@pytest.mark.slow
def test_settings_outlive_a_restart(tmp_path: Path) -> None:
    with chosen_on_thread(tmp_path, {"message.max.bytes": "900000"}) as broker:
        with Wire(broker.host, broker.port) as wire:
            name = simple_requests.new_topic(wire, retention_ms="5").name
            assert set_one(wire, TOPIC, name, "segment.ms", "6") == (0, None)
            assert set_one(wire, kind=TOPIC, name=name, key="retention.ms", value=None, op=DELETE) == (0, None)
            assert set_one(wire, BROKER, "", "message.max.bytes", "800000") == (0, None)
        broker.stop()
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            assert described(wire, TOPIC, name, "segment.ms").value == "6"
            assert described(wire, TOPIC, name, "retention.ms").config_source == 5
            assert shown(described(wire, TOPIC, name, "max.message.bytes"))[:2] == ("800000", 3)
            row = described(wire, BROKER, "1", "message.max.bytes")
            assert [synonym.value for synonym in row.synonyms] == ["800000", "900000", "1048588"]


@pytest.mark.skipif(chosen_name() != "moldau", reason="a setting of ours")
def test_durability_changes_while_producers_are_at_it(wire: Wire, topic: Topic) -> None:
    for mode in ("page-cache", "synced") * 3:
        assert set_one(wire, TOPIC, topic.name, "moldau.durability", mode) == (0, None)
        assert [simple_requests.produce(wire, topic, build([b"x"])).error_code for _ in range(5)] == [0] * 5
    assert simple_requests.fetch_one(wire, topic).high_watermark == 30
