"""Settings of groups and client metrics subscriptions: Kafka's keys, defaults and refusals."""

from __future__ import annotations

import pytest

from moldau.core.metadata.configs.resource_configs import (
    client_metrics_options,
    client_metrics_problem,
    group_options,
    group_problem,
)

# As Apache Kafka 4.3.1 describes them.
GROUPS = {
    "errors.deadletterqueue.copy.record.enable": "false",  # KIP-1191
    "errors.deadletterqueue.topic.name": "",  # KIP-1191
    "moldau.share.acquire.mode": "batch_optimized",  # only Moldau
    "moldau.share.retry.backoff.max.ms": "300000",  # only Moldau
    "moldau.share.retry.backoff.ms": "0",  # only Moldau
    "consumer.assignment.interval.ms": "1000",
    "consumer.heartbeat.interval.ms": "5000",
    "consumer.session.timeout.ms": "45000",
    "share.assignment.interval.ms": "1000",
    "share.auto.offset.reset": "latest",
    "share.delivery.count.limit": "5",
    "share.heartbeat.interval.ms": "5000",
    "share.isolation.level": "read_uncommitted",
    "share.partition.max.record.locks": "2000",
    "share.record.lock.duration.ms": "30000",
    "share.renew.acknowledge.enable": "true",
    "share.session.timeout.ms": "45000",
    "streams.assignment.interval.ms": "1000",
    "streams.heartbeat.interval.ms": "5000",
    "streams.initial.rebalance.delay.ms": "3000",
    "streams.num.standby.replicas": "0",
    "streams.session.timeout.ms": "45000",
}


def test_keys_and_defaults_are_kafkas() -> None:
    assert {key: row.text(row.default) for key, row in sorted(group_options().items())} == GROUPS
    found = {key: row.text(row.default) for key, row in client_metrics_options().items()}
    assert found == {"interval.ms": "300000", "match": "", "metrics": ""}


@pytest.mark.parametrize(
    ("name", "settings", "code", "text"),
    [
        ("", {}, 42, "Default group resources are not allowed."),
        ("g", {"foo": "x"}, 40, "Unknown group config name: foo"),
        (
            "g",
            {"consumer.session.timeout.ms": "x"},
            40,
            "Invalid value x for configuration consumer.session.timeout.ms: Not a number of type INT",
        ),
        (
            "g",
            {"consumer.session.timeout.ms": "1"},
            40,
            "consumer.session.timeout.ms must be greater than or equal to group.consumer.min.session.timeout.ms",
        ),
        (
            "g",
            {"consumer.heartbeat.interval.ms": "99999"},
            40,
            "consumer.heartbeat.interval.ms must be less than or equal to group.consumer.max.heartbeat.interval.ms",
        ),
        (
            "g",
            {"share.auto.offset.reset": "x"},
            40,
            "Invalid value x for configuration share.auto.offset.reset: Invalid value `x` for configuration "
            "share.auto.offset.reset. The value must be either 'earliest', 'latest' or of the format "
            "'by_duration:<PnDTnHnMn.nS>'.",
        ),
    ],
)
def test_invalid_group_configs_get_their_error_code_and_message(
    name: str, settings: dict[str, str], code: int, text: str
) -> None:
    found = group_problem(name, settings)
    assert found is not None
    assert found[:2] == (code, text)


def test_valid_group_configs_are_accepted() -> None:
    assert group_problem("g", {}) is None
    assert group_problem("g", {"consumer.session.timeout.ms": "50000", "share.auto.offset.reset": "earliest"}) is None


@pytest.mark.parametrize(
    ("name", "settings", "code", "text"),
    [
        ("", {}, 42, "Subscription name can't be empty"),
        ("m", {"foo": "x"}, 42, "Unknown client metrics configuration: foo"),
        ("m", {"interval.ms": "x"}, 40, "Invalid value x for configuration interval.ms: Not a number of type INT"),
        (
            "m",
            {"interval.ms": "50"},
            42,
            "Invalid value 50 for interval.ms, interval must be between 100 and 3600000 (1 hour)",
        ),
        ("m", {"match": "x"}, 40, "Illegal client matching pattern: x"),
        ("m", {"match": "foo=a"}, 40, "Illegal client matching pattern: foo=a"),
        ("m", {"match": "client_id=["}, 40, "Illegal client matching pattern: client_id=["),
    ],
)
def test_invalid_metrics_subscriptions_get_their_error_code_and_message(
    name: str, settings: dict[str, str], code: int, text: str
) -> None:
    found = client_metrics_problem(name, settings)
    assert found is not None
    assert found[:2] == (code, text)


def test_a_valid_metrics_subscription_is_accepted() -> None:
    assert client_metrics_problem("m", {"match": "client_id=a.*,client_software_name = b", "metrics": "a."}) is None
