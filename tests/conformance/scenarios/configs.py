"""DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages import alter_configs as whole
from moldau.core.protocol.messages import incremental_alter_configs as single
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from tests.conformance.asking import Ask, alone, scenario

TOPIC = 2
BROKER = 4
LOGGER = 8
METRICS = 16
GROUP = 32
SET, DELETE, APPEND, SUBTRACT = range(4)

Change = tuple[str, int, str | None]


def altering(kind: int, name: str, *changes: Change) -> single.AlterConfigsResource:
    return single.AlterConfigsResource(kind, name, [single.AlterableConfig(*change) for change in changes])


def alter(ask: Ask, *resources: single.AlterConfigsResource, version: int = 1, **more: Any) -> Any:
    request = single.IncrementalAlterConfigsRequest(list(resources), **more)
    return ask.call(request, single.IncrementalAlterConfigsResponse, version)


def replace(ask: Ask, kind: int, name: str, *settings: tuple[str, str | None], version: int = 2, **more: Any) -> Any:
    wanted = whole.AlterConfigsResource(kind, name, [whole.AlterableConfig(*setting) for setting in settings])
    return ask.call(whole.AlterConfigsRequest([wanted], **more), whole.AlterConfigsResponse, version)


def described(kind: int, name: str, *keys: str, synonyms: bool = True) -> DescribeConfigsRequest:
    return DescribeConfigsRequest([DescribeConfigsResource(kind, name, list(keys))], synonyms, False)


def describe(ask: Ask, kind: int, name: str, *keys: str, version: int = 4, synonyms: bool = True) -> Any:
    return ask.call(described(kind, name, *keys, synonyms=synonyms), DescribeConfigsResponse, version)


def shows(ask: Ask, kind: int, name: str, key: str, value: str | None) -> None:
    """Wait until a setting has a value, or is not shown (None): Apache Kafka answers before it is in force."""

    def there() -> bool:
        (result,) = ask.quiet(described(kind, name, key), DescribeConfigsResponse, 4).results
        return [row.value for row in result.configs] == ([] if value is None else [value])

    ask.until(f"{key} is {value}", there)


@scenario
def describe_topic_settings(ask: Ask) -> None:
    """Settings of a topic come with source, type and synonyms, as the version has room for."""
    topic = ask.topic(retention_ms="7", flush_messages="3")
    keys = ("retention.ms", "flush.messages", "cleanup.policy", "compression.gzip.level", "min.cleanable.dirty.ratio")
    for version in range(1, 5):
        describe(ask, TOPIC, topic.name, *keys, version=version)
        describe(ask, TOPIC, topic.name, *keys, version=version, synonyms=False)


@scenario
def describe_unknown_keys(ask: Ask) -> None:
    """Keys nobody knows are left out; a key that is asked for twice comes once."""
    topic = ask.topic()
    describe(ask, TOPIC, topic.name, "retention.ms", "retention.ms", "no.such.key")


@scenario
def describe_what_is_not_there(ask: Ask) -> None:
    """Names that are unknown or impossible are refused, each kind in its own words."""
    for kind, name in (
        (TOPIC, ask.name("nope")),
        (TOPIC, ""),
        (TOPIC, "a b"),
        (BROKER, "9"),
        (BROKER, "x"),
        (LOGGER, ""),
        (LOGGER, "9"),
        (LOGGER, "x"),
        (METRICS, ""),
        (GROUP, ""),
    ):
        describe(ask, kind, name)


@scenario
def describe_nothing(ask: Ask) -> None:
    """No resources, no results."""
    ask.call(DescribeConfigsRequest([], True, True), DescribeConfigsResponse, 4)


@scenario
def describe_broker_settings(ask: Ask) -> None:
    """Settings of a broker say whether they may change while it runs; what nobody set may have no value."""
    keys = ("log.retention.hours", "log.retention.ms", "log.retention.minutes", "num.partitions", "log.cleaner.threads")
    describe(ask, BROKER, "1", *keys, "log.flush.interval.ms", "broker.rack", "log.cleaner.io.max.bytes.per.second")
    describe(ask, BROKER, "", *keys)


@scenario
def describe_group_settings(ask: Ask) -> None:
    """A group has settings before it exists; their defaults are the brokers'."""
    describe(ask, GROUP, ask.name())


@scenario
def describe_client_metrics(ask: Ask) -> None:
    """A client metrics subscription has settings before anything was set on it."""
    describe(ask, METRICS, ask.name())


@scenario
def alter_one_setting(ask: Ask) -> None:
    """SET and DELETE change one setting of a topic and leave the others."""
    topic = ask.topic(retention_ms="7", segment_ms="8")
    for version in (0, 1):
        alter(ask, altering(TOPIC, topic.name, ("retention.ms", SET, str(version))), version=version)
        shows(ask, TOPIC, topic.name, "retention.ms", str(version))
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", DELETE, None)))
    shows(ask, TOPIC, topic.name, "retention.ms", "604800000")
    describe(ask, TOPIC, topic.name, "retention.ms", "segment.ms")


@scenario
def alter_lists(ask: Ask) -> None:
    """APPEND and SUBTRACT work on lists, from the default where nothing is set; doubles, strangers change nothing."""
    topic = ask.topic()
    for op, value, after in (
        (APPEND, "compact", "delete,compact"),
        (APPEND, "compact,delete", "delete,compact"),
        (SUBTRACT, "delete", "compact"),
        (SUBTRACT, "delete", "compact"),
    ):
        alter(ask, altering(TOPIC, topic.name, ("cleanup.policy", op, value)))
        shows(ask, TOPIC, topic.name, "cleanup.policy", after)


@scenario
def alter_what_is_no_list(ask: Ask) -> None:
    """APPEND and SUBTRACT of what is no list are refused."""
    topic = ask.topic()
    for op in (APPEND, SUBTRACT):
        alter(ask, altering(TOPIC, topic.name, ("retention.ms", op, "1")))
        alter(ask, altering(TOPIC, topic.name, ("no.such.key", op, "1")))
    alter(ask, altering(METRICS, ask.name(), ("metrics", APPEND, "a.")))


@scenario
def alter_what_was_never_set(ask: Ask) -> None:
    """Deleting a setting that was never set, or is unknown, is fine."""
    topic = ask.topic()
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", DELETE, None)))
    alter(ask, altering(TOPIC, topic.name, ("no.such.key", DELETE, "x")))
    alter(ask, altering(TOPIC, topic.name))


@alone
def alter_kerberos_of_a_broker(ask: Ask) -> None:
    """Settings of Kerberos may change while a broker runs, whether anybody gets in by it or not."""
    key = "sasl.kerberos.min.time.before.relogin"
    alter(ask, altering(BROKER, "1", (key, SET, "58000")))
    shows(ask, BROKER, "1", key, "58000")
    alter(ask, altering(BROKER, "1", (key, DELETE, None)))


@scenario
def alter_to_impossible_values(ask: Ask) -> None:
    """A value a topic cannot have is INVALID_CONFIG, with the reason."""
    topic = ask.topic()
    for key, value in (
        ("retention.ms", "x"),
        ("retention.ms", "-2"),
        ("retention.ms", ""),
        ("segment.bytes", "1"),
        ("segment.bytes", "99999999999"),
        ("segment.bytes", "1_000_000_0"),
        ("min.cleanable.dirty.ratio", "2"),
        ("min.cleanable.dirty.ratio", "x"),
        ("preallocate", "yes"),
        ("cleanup.policy", "delete,weird"),
        ("cleanup.policy", "delete,,compact"),
        ("compression.type", ""),
        ("compression.gzip.level", "0"),
        ("compression.lz4.level", "18"),
        ("compression.zstd.level", "23"),
        ("message.timestamp.type", "now"),
        ("leader.replication.throttled.replicas", "x"),
        ("remote.storage.enable", "true"),
        ("no.such.key", "1"),
    ):
        alter(ask, altering(TOPIC, topic.name, (key, SET, value)))


@scenario
def alter_to_possible_values(ask: Ask) -> None:
    """Values at the edge are taken, and shown as they were understood."""
    topic = ask.topic()
    changes = (
        ("segment.bytes", SET, "+2000000"),
        ("cleanup.policy", SET, "delete,delete"),
        ("leader.replication.throttled.replicas", SET, "0:1,1:1"),
        ("follower.replication.throttled.replicas", SET, "*"),
        ("remote.storage.enable", SET, "false"),
        ("internal.segment.bytes", SET, "1000"),
        ("retention.ms", SET, "-1"),
    )
    alter(ask, altering(TOPIC, topic.name, *changes))
    shows(ask, TOPIC, topic.name, "retention.ms", "-1")
    describe(ask, TOPIC, topic.name, *(key for key, _, _ in changes))


@scenario
def alter_to_a_conflict(ask: Ask) -> None:
    """Settings that go against each other are refused, also when one of them was there before."""
    topic = ask.topic(max_compaction_lag_ms="50")
    alter(ask, altering(TOPIC, topic.name, ("min.compaction.lag.ms", SET, "100")))
    changes = (("min.compaction.lag.ms", SET, "100"), ("max.compaction.lag.ms", SET, "200"))
    alter(ask, altering(TOPIC, topic.name, *changes))


@scenario
def alter_all_or_nothing(ask: Ask) -> None:
    """One impossible setting of a resource keeps all of its settings, but not those of others, as they were."""
    good = ask.topic(suffix="good")
    bad = ask.topic(suffix="bad")
    alter(
        ask,
        altering(TOPIC, bad.name, ("retention.ms", SET, "1"), ("no.such.key", SET, "1")),
        altering(TOPIC, good.name, ("retention.ms", SET, "2")),
        altering(TOPIC, ask.name("nope"), ("retention.ms", SET, "3")),
    )
    shows(ask, TOPIC, good.name, "retention.ms", "2")
    describe(ask, TOPIC, bad.name, "retention.ms")


@scenario
def alter_badly_formed(ask: Ask) -> None:
    """A key or a resource that stands twice, and a null value, are INVALID_REQUEST."""
    topic = ask.topic()
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", SET, "1"), ("retention.ms", DELETE, None)))
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", SET, None), ("segment.ms", APPEND, None)))
    once = altering(TOPIC, topic.name, ("retention.ms", SET, "1"))
    answer = ask.quiet(single.IncrementalAlterConfigsRequest([once, once]), single.IncrementalAlterConfigsResponse, 1)
    ask.note("twice", [(each.error_code, each.error_message) for each in answer.responses])
    alter(ask)


@scenario
def alter_impossible_names(ask: Ask) -> None:
    """Names that no resource of a kind can have, and kinds that there are not, are refused."""
    for kind, name in ((TOPIC, ""), (TOPIC, "a b"), (TOPIC, "__cluster_metadata"), (BROKER, "x"), (BROKER, "9")):
        alter(ask, altering(kind, name, ("retention.ms", SET, "1")))
    for kind in (GROUP, METRICS):
        alter(ask, altering(kind, "", ("retention.ms", SET, "1")))
    for kind in (0, 3, 99):
        alter(ask, altering(kind, "x"))


@scenario
def alter_dry(ask: Ask) -> None:
    """With validate_only everything is checked and nothing changed."""
    topic = ask.topic()
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", SET, "7")), validate_only=True)
    alter(ask, altering(TOPIC, topic.name, ("retention.ms", SET, "x")), validate_only=True)
    replace(ask, TOPIC, topic.name, ("retention.ms", "7"), validate_only=True)
    describe(ask, TOPIC, topic.name, "retention.ms")


@scenario
def alter_fixed_broker_settings(ask: Ask) -> None:
    """Settings of a broker that cannot change while it runs are INVALID_REQUEST, and named."""
    alter(ask, altering(BROKER, "1", ("num.partitions", SET, "2")))
    alter(ask, altering(BROKER, "1", ("num.partitions", SET, "2"), ("broker.rack", SET, "x")))
    alter(ask, altering(BROKER, "", ("log.retention.hours", SET, "2")))
    alter(ask, altering(BROKER, "1", ("num.partitions", DELETE, None)))


@scenario
def alter_broker_to_impossible_values(ask: Ask) -> None:
    """A value a broker cannot have is INVALID_REQUEST; appending to what is no list is INVALID_CONFIG."""
    for key, value in (("max.connections", "x"), ("max.connections", "-1"), ("message.max.bytes", "-5")):
        alter(ask, altering(BROKER, "1", (key, SET, value)))
    alter(ask, altering(BROKER, "1", ("max.connections", APPEND, "1")))
    alter(ask, altering(BROKER, "1", ("no.such.key", APPEND, "1")))
    alter(ask, altering(BROKER, "1", ("max.connections", 9, "1")))


@alone
def alter_brokers_and_the_cluster(ask: Ask) -> None:
    """A broker's own setting goes before the cluster's, and both before the default; topics show them too."""
    topic = ask.topic()
    key = "log.segment.delete.delay.ms"
    for name, value in (("", "50000"), ("1", "40000")):
        alter(ask, altering(BROKER, name, (key, SET, value)))
        shows(ask, BROKER, "1", key, value)
    describe(ask, BROKER, "1", key)
    describe(ask, BROKER, "", key)
    describe(ask, TOPIC, topic.name, "file.delete.delay.ms")
    for name in ("1", ""):
        alter(ask, altering(BROKER, name, (key, DELETE, None)))
    shows(ask, BROKER, "1", key, "60000")


@alone
def alter_a_brokers_unit(ask: Ask) -> None:
    """A dynamic setting takes the place of the same one in another unit; the synonyms name both."""
    alter(ask, altering(BROKER, "1", ("log.roll.ms", SET, "70000000")))
    shows(ask, BROKER, "1", "log.roll.ms", "70000000")
    describe(ask, BROKER, "1", "log.roll.ms", "log.roll.hours")
    alter(ask, altering(BROKER, "1", ("log.roll.ms", DELETE, None)))


@scenario
def alter_loggers(ask: Ask) -> None:
    """Levels of loggers are checked: the name, the word, the operation, the node."""
    for name, change in (
        ("1", ("root", SET, "debug")),
        ("1", ("no.such.logger", SET, "INFO")),
        ("1", ("no.such.logger", DELETE, None)),
        ("1", ("root", DELETE, None)),
        ("1", ("root", APPEND, "INFO")),
        ("", ("root", SET, "INFO")),
        ("x", ("root", SET, "INFO")),
        ("9", ("root", SET, "INFO")),
    ):
        alter(ask, altering(LOGGER, name, change))


@scenario
def alter_groups(ask: Ask) -> None:
    """Settings of a group are kept within what brokers allow."""
    for key, value in (
        ("consumer.session.timeout.ms", "50000"),
        ("consumer.session.timeout.ms", "1"),
        ("consumer.session.timeout.ms", "70000"),
        ("consumer.session.timeout.ms", "x"),
        ("consumer.heartbeat.interval.ms", "99999"),
        ("share.auto.offset.reset", "x"),
        ("share.isolation.level", "read_committed"),
        ("no.such.key", "1"),
    ):
        alter(ask, altering(GROUP, ask.name(), (key, SET, value)))
    shows(ask, GROUP, ask.name(), "share.isolation.level", "read_committed")
    describe(ask, GROUP, ask.name(), "consumer.session.timeout.ms", "share.isolation.level")


@scenario
def alter_client_metrics(ask: Ask) -> None:
    """Settings of a client metrics subscription: the interval has bounds, a match names what clients say they are."""
    for key, value in (
        ("metrics", "a.,b."),
        ("interval.ms", "50"),
        ("interval.ms", "x"),
        ("interval.ms", "5000"),
        ("match", "x"),
        ("match", "foo=a"),
        ("match", "client_id=["),
        ("match", "client_id=a.*"),
        ("no.such.key", "1"),
    ):
        alter(ask, altering(METRICS, ask.name(), (key, SET, value)))
    shows(ask, METRICS, ask.name(), "match", "client_id=a.*")
    describe(ask, METRICS, ask.name())


@scenario
def replace_all_settings(ask: Ask) -> None:
    """AlterConfigs sets what it names and takes back all else, in every version."""
    topic = ask.topic(retention_ms="7", segment_ms="8")
    for version in range(3):
        replace(ask, TOPIC, topic.name, ("retention.ms", str(version)), version=version)
        shows(ask, TOPIC, topic.name, "retention.ms", str(version))
    describe(ask, TOPIC, topic.name, "retention.ms", "segment.ms")
    replace(ask, TOPIC, topic.name)
    shows(ask, TOPIC, topic.name, "retention.ms", "604800000")


@scenario
def replace_badly(ask: Ask) -> None:
    """AlterConfigs refuses null values, repeated keys, loggers, fixed settings and what is not there."""
    topic = ask.topic()
    replace(ask, TOPIC, topic.name, ("retention.ms", None))
    replace(ask, TOPIC, topic.name, ("retention.ms", "1"), ("retention.ms", "1"))
    replace(ask, TOPIC, topic.name, ("no.such.key", "1"))
    replace(ask, TOPIC, ask.name("nope"))
    replace(ask, TOPIC, "")
    replace(ask, LOGGER, "1", ("root", "INFO"))
    replace(ask, BROKER, "1", ("num.partitions", "2"))
    replace(ask, 3, "x")


@scenario
def list_kinds_of_resources(ask: Ask) -> None:
    """Resources are listed by kind; a kind that cannot be listed refuses the whole request."""
    for kinds in ([BROKER], [LOGGER], [BROKER, LOGGER, BROKER], [3], [BROKER, 99], [0]):
        ask.call(ListConfigResourcesRequest(kinds), ListConfigResourcesResponse, 1)


@scenario
def list_named_resources(ask: Ask) -> None:
    """Groups and client metrics are listed once something was set; the first version knows client metrics only."""
    topic = ask.topic()
    alter(ask, altering(GROUP, ask.name(), ("consumer.session.timeout.ms", SET, "50000")))
    alter(ask, altering(METRICS, ask.name(), ("interval.ms", SET, "5000")))
    shows(ask, METRICS, ask.name(), "interval.ms", "5000")
    for kinds, version in (([], 0), ([], 1), ([TOPIC], 1), ([GROUP, METRICS], 1)):
        answer = ask.quiet(ListConfigResourcesRequest(kinds), ListConfigResourcesResponse, version)
        found = {(each.resource_type, each.resource_name) for each in answer.config_resources}
        ours = sorted(resource for resource in found if resource[1] in (topic.name, ask.name()))
        ask.note(f"those of this scenario, kinds {kinds} v{version}", ours)
