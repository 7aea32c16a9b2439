"""How settings of groups, client metrics subscriptions and loggers are described."""

from __future__ import annotations

from moldau.core.metadata.configs.config_view import ConfigEntry, ConfigSource, ConfigSynonym, ConfigType
from moldau.core.metadata.configs.resource_entries import client_metrics_entries, group_entries, logger_entries


def by_name(rows: list[ConfigEntry]) -> dict[str, ConfigEntry]:
    return {row.name: row for row in rows}


def test_groups_name_the_brokers_defaults() -> None:
    rows = by_name(group_entries({"consumer.session.timeout.ms": "50000"}))
    assert len(rows) == 22
    own = rows["consumer.session.timeout.ms"]
    assert (own.value, own.source, own.read_only, own.type) == ("50000", ConfigSource.GROUP, False, ConfigType.INT)
    assert own.synonyms == [
        ("consumer.session.timeout.ms", "50000", 8),
        ("group.consumer.session.timeout.ms", "45000", 5),
    ]
    assert rows["share.auto.offset.reset"].synonyms == [("share.auto.offset.reset", "latest", 5)]
    assert rows["share.auto.offset.reset"].source == ConfigSource.DEFAULT


def test_group_defaults_show_the_static_broker_setting() -> None:
    name = "group.consumer.session.timeout.ms"
    synonyms = [ConfigSynonym(name, "50000", ConfigSource.STATIC), ConfigSynonym(name, "45000", ConfigSource.DEFAULT)]
    broker = ConfigEntry(
        name,
        value="50000",
        source=ConfigSource.STATIC,
        read_only=True,
        type=ConfigType.INT,
        synonyms=synonyms,
        documentation="",
    )
    row = by_name(group_entries({}, [broker]))["consumer.session.timeout.ms"]
    assert (row.value, row.source, row.synonyms) == ("50000", ConfigSource.STATIC, synonyms)


def test_subscriptions_have_no_synonyms_of_defaults() -> None:
    rows = by_name(client_metrics_entries({"metrics": "a., b."}))
    assert [(row.name, row.value, row.source, row.synonyms) for row in rows.values()] == [
        ("interval.ms", "300000", ConfigSource.DEFAULT, []),
        ("match", "", ConfigSource.DEFAULT, []),
        ("metrics", "a.,b.", ConfigSource.CLIENT_METRICS, [("metrics", "a.,b.", 7)]),
    ]


def test_loggers_are_described_as_config_entries() -> None:
    assert logger_entries({"root": "INFO"}) == [
        ("root", "INFO", ConfigSource.LOGGER, False, ConfigType.UNKNOWN, [], "", False)
    ]
