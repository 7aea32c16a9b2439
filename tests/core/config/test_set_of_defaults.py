"""How a broker chooses its set of defaults."""

import asyncio

import pytest

from moldau import Broker
from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import options, parse_node_config
from moldau.core.config.shared_settings import compare
from moldau.core.config.sources import RawSetting, load

FACTOR = "default.replication.factor"


@pytest.mark.parametrize(
    ("in_file", "variable", "factor"),
    [
        ("", "", 1),
        ("", "0.7", -1),
        ("defaults=0.7", "0.6", -1),
        ("defaults=0.6", "0.7", 1),
        (f"defaults=0.7\n{FACTOR}=1", "0.7", 1),
    ],
)
def test_a_setting_wins_then_the_brokers_set_then_the_variable(tmp_path, in_file, variable, factor):
    file = tmp_path / "server.properties"
    file.write_text(in_file)
    settings = load(options(), flags={}, environment={"MOLDAU_DEFAULTS": variable}, files=[str(file)], mode={})
    configs = parse_node_config({"log.dirs": "data", **settings.values})
    assert (configs.broker.default_replication_factor, settings.warnings) == (factor, [])


def test_nodes_are_compared_by_the_values_that_their_sets_give_them():
    nodes = {1: {"defaults": "0.7", FACTOR: "1"}, 2: {"defaults": "0.7"}, 3: {"defaults": "9.9"}}
    assert compare(nodes)[FACTOR] == {"1": [1, 3], "-1": [2]}


def test_the_set_reaches_the_settings_of_a_listener():
    given = {
        "defaults": "0.7",
        "log.dirs": "data",
        "listeners": "SASL_PLAINTEXT://127.0.0.1:9092",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": "file:///keys.json",
    }
    config = parse_node_config(given).sasl["SASL_PLAINTEXT"].bearer.config
    assert (config.tenant_required, config.password_users_allowed) == (True, False)


@pytest.mark.parametrize(("key", "text"), [("defaults", "0.9"), (FACTOR, "0"), (FACTOR, "-2")])
def test_an_invalid_value_stops_the_start(key, text):
    with pytest.raises(ConfigError, match=f"-X: Invalid value {text} for configuration {key}"):
        load(options(), flags={key: RawSetting(text, "-X")}, environment={}, files=[], mode={})


@pytest.mark.parametrize(("config", "factor"), [({}, -1), ({"defaults": "0.6"}, 1)])
def test_an_embedded_broker_reads_the_variable(monkeypatch, config, factor):
    async def configured_factor():
        async with Broker(config=config) as broker:
            return broker.server.configs.broker.default_replication_factor

    monkeypatch.setenv("MOLDAU_DEFAULTS", "0.7")
    assert asyncio.run(configured_factor()) == factor
