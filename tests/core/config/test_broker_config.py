"""Listeners are parsed, and addresses nobody could connect to are refused at the start."""

from __future__ import annotations

import re

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse, table
from moldau.core.config.broker_config import STANDARD_AUTHORIZER, BrokerConfig, ListenerAddress
from tests.support.brokers.kafka_properties import BROKER, CONTROLLER, SERVER


def broker(**settings: str) -> BrokerConfig:
    return parse(BrokerConfig, {key.replace("_", "."): text for key, text in settings.items()})


def test_listeners_become_endpoints() -> None:
    config = broker(
        listeners="PLAINTEXT://127.0.0.1:9092,local://[::1]:0,ALL://:9094",
        listener_security_protocol_map="local:PLAINTEXT,ALL:plaintext",
    )
    assert config.endpoints() == [
        ListenerAddress("PLAINTEXT", "127.0.0.1", 9092),
        ListenerAddress("LOCAL", "::1", 0),
        ListenerAddress("ALL", "", 9094),
    ]
    assert str(config.endpoints()[1]) == "LOCAL://[::1]:0"


@pytest.mark.parametrize(
    "listeners", ["localhost:9092", "A://host", "A://host:port", "A://host:65536", "A://h:1,A://h:2", "://h:1", ""]
)
def test_a_malformed_listener_is_rejected(listeners: str) -> None:
    with pytest.raises(ConfigError):
        broker(listeners=listeners).endpoints()


def test_nothing_advertised_means_each_client_is_told_the_address_it_came_by() -> None:
    assert broker().advertised() == {}


def test_an_advertised_address_belongs_to_a_listener_and_can_be_connected_to() -> None:
    advertised = broker(advertised_listeners="PLAINTEXT://kafka.example:19092").advertised()
    assert advertised == {"PLAINTEXT": ListenerAddress("PLAINTEXT", "kafka.example", 19092)}
    with pytest.raises(ConfigError, match="not among listeners"):
        broker(advertised_listeners="OTHER://h:1").advertised()
    with pytest.raises(ConfigError, match="wildcard"):
        broker(advertised_listeners="PLAINTEXT://0.0.0.0:9092").advertised()


def kafkas(settings: dict[str, str]) -> BrokerConfig:
    rows = table(BrokerConfig)
    return parse(BrokerConfig, {key: text for key, text in settings.items() if key in rows})


def test_a_controllers_listener_is_not_for_clients() -> None:
    config = kafkas(SERVER)
    assert config.endpoints() == [ListenerAddress("PLAINTEXT", "", 9092)]
    assert config.advertised() == {"PLAINTEXT": ListenerAddress("PLAINTEXT", "localhost", 9092)}
    assert config.controller_endpoints() == [ListenerAddress("CONTROLLER", "", 9093)]
    config.check()


def test_a_role_has_its_listeners_only() -> None:
    assert kafkas(BROKER).endpoints() == [ListenerAddress("PLAINTEXT", "localhost", 9092)]
    assert kafkas(BROKER).controller_endpoints() == []
    controller = kafkas(CONTROLLER)
    assert controller.endpoints() == []
    assert controller.controller_endpoints() == [ListenerAddress("CONTROLLER", "", 9093)]
    assert controller.advertised() == {}
    controller.check()


def test_a_controller_listener_defaults_to_plaintext_only_without_secured_listeners() -> None:
    assert broker(controller_listener_names="CONTROLLER").protocol("CONTROLLER") == "PLAINTEXT"
    with pytest.raises(ConfigError, match="No security protocol is defined for listener CONTROLLER"):
        broker(controller_listener_names="CONTROLLER", listeners="SSL://:1").protocol("CONTROLLER")


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({"listener.security.protocol.map": "A:TLS"}, "Invalid value A:TLS for configuration listener.security"),
        ({"listeners": "C://:1", "controller.listener.names": "C"}, "at least one listener is needed"),
    ],
)
def test_conflicting_listener_settings_are_rejected(settings: dict[str, str], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        kafkas(settings).check()


@pytest.mark.parametrize("name", ["INSIDE", "SASL_SLL"])
def test_a_listener_without_a_security_protocol_is_rejected(name: str) -> None:
    with pytest.raises(ConfigError, match=f"No security protocol is defined for listener {name}"):
        kafkas({"listeners": f"{name}://:1", "listener.security.protocol.map": "OTHER:SSL"}).endpoints()


@pytest.mark.parametrize(
    ("cordoned", "problem"),
    [
        ("", None),
        ("*", None),
        ("/a", None),
        ("/a,/b", None),
        ("*,/a", "must not contain other values"),
        ("/c,/a", "Missing entries : /c"),
    ],
)
def test_cordoned_directories_must_be_log_directories(cordoned: str, problem: str | None) -> None:
    settings = {"log.dirs": "/a,/b", "cordoned.log.dirs": cordoned}
    if problem is None:
        parse(BrokerConfig, settings).check()
        return
    with pytest.raises(ConfigError, match=re.escape(problem)):
        parse(BrokerConfig, settings).check()


def test_super_users_are_written_with_their_type() -> None:
    """As in Kafka, whose authorizer does not start; without one nobody reads them."""
    kafkas({"super.users": "admin"}).check()
    kafkas({"super.users": "User:admin; User:CN=a,O=b;", "authorizer.class.name": STANDARD_AUTHORIZER}).check()
    with pytest.raises(ConfigError, match="write users as Type:name, as in User:admin"):
        kafkas({"super.users": "User:a;admin", "authorizer.class.name": STANDARD_AUTHORIZER}).check()


@pytest.mark.parametrize(
    ("users", "doubt"),
    [
        ("User:admin;User:CN=a,O=b", None),
        ('"User:admin"', "the quotes are part of the name"),
        ("User:a, User:b", "separate users with semicolons"),
        ("Group:admins", None),
        ("user:admins", "as in User:admins"),
    ],
)
def test_suspicious_super_user_names_cause_a_warning(users: str, doubt: str | None) -> None:
    found = table(BrokerConfig)["super.users"].warning_for(users)
    assert found == doubt or (doubt is not None and doubt in (found or ""))
