"""Settings that change while a broker runs: what may be altered, in Kafka's words, and who is told."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.config.dynamic_config import (
    DynamicBrokerConfig,
    alteration_problem,
    no_effect_warnings,
    node_problem,
)
from moldau.core.config.node_config import NodeConfig, options, parse_node_config
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.configs.config_view import ConfigView
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.stored.metadata import ConfigRecord
from tests.support.metadata.images import EMPTY, replayed

OPTIONS = options()


def alteration(*changes: tuple[str, int, str | None], name: str = "1") -> ConfigAlteration:
    return ConfigAlteration(4, name, [ConfigChange(*change) for change in changes])


def with_settings(*settings: tuple[str, str, str | None]) -> MetadataImage:
    return replayed(
        EMPTY,
        [ConfigRecord(resource_type=4, resource_name=name, name=key, value=value) for name, key, value in settings],
    )


@pytest.mark.parametrize(
    "asked",
    [
        alteration(("max.connections", AlterConfigOp.SET, "5"), ("log.retention.ms", AlterConfigOp.SET, "6000")),
        alteration(("log.retention.ms", AlterConfigOp.SET, "6000"), name=""),
        alteration(("log.cleanup.policy", AlterConfigOp.APPEND, "compact")),
        alteration(("num.io.threads", AlterConfigOp.SET, "9")),
        alteration(("nobody.knows", AlterConfigOp.SET, "2")),
        alteration(("num.partitions", AlterConfigOp.DELETE, None)),
        alteration(),
    ],
)
def test_valid_dynamic_changes_are_accepted(asked: ConfigAlteration) -> None:
    assert alteration_problem(EMPTY, asked, OPTIONS, 1) is None


@pytest.mark.parametrize(
    ("asked", "code", "text"),
    [
        (
            alteration(("num.partitions", AlterConfigOp.SET, "2")),
            42,
            "Cannot update these configs dynamically: [num.partitions]",
        ),
        (
            alteration(("num.partitions", AlterConfigOp.SET, "2"), ("group.max.size", AlterConfigOp.SET, "x")),
            42,
            "Cannot update these configs dynamically: [num.partitions, group.max.size]",
        ),
        (
            alteration(("log.retention.hours", AlterConfigOp.SET, "6"), name=""),
            42,
            "Cannot update these configs dynamically: [log.retention.hours]",
        ),
        (
            alteration(("max.connections", AlterConfigOp.SET, "x")),
            42,
            "Invalid value x for configuration max.connections: Not a number of type INT",
        ),
        (
            alteration(("message.max.bytes", AlterConfigOp.SET, "-5")),
            42,
            "Invalid value -5 for configuration message.max.bytes: Value must be at least 0",
        ),
        (alteration(name="9"), 42, "Unexpected broker id, expected 1, but received 9"),
        (alteration(name="x"), 42, "Node id must be an integer, but it is: x"),
        (alteration(("max.connections", 9, "2")), 42, "Unknown operations type 9"),
        (
            alteration(("max.connections", AlterConfigOp.APPEND, "2")),
            40,
            "Config value append is not allowed for config key: max.connections",
        ),
        (alteration(("nobody.knows", AlterConfigOp.APPEND, "2")), 40, "Unknown config name: nobody.knows"),
        (
            alteration(("ssl.keystore.location", AlterConfigOp.SET, "/x")),
            42,
            "These security configs can be dynamically updated only per-listener using the listener prefix: "
            "[ssl.keystore.location]",
        ),
        (
            alteration(("listener.name.a.ssl.key.password", AlterConfigOp.SET, "x")),
            42,
            "this security setting is not supported, or is read only at startup: [listener.name.a.ssl.key.password]",
        ),
    ],
)
def test_invalid_dynamic_changes_get_their_error_code_and_message(
    asked: ConfigAlteration, code: int, text: str
) -> None:
    found = alteration_problem(EMPTY, asked, OPTIONS, 1)
    assert found is not None
    assert (found.code, found.message) == (code, text)


def test_a_stored_setting_that_is_no_longer_dynamic_blocks_no_other_change() -> None:
    image = with_settings(("1", "num.partitions", "2"))
    assert alteration_problem(image, alteration(("max.connections", AlterConfigOp.SET, "5")), OPTIONS, 1) is None


def test_settings_without_an_effect_cause_warnings() -> None:
    asked = alteration(
        ("max.connections", AlterConfigOp.SET, "5"),
        ("num.io.threads", AlterConfigOp.SET, "5"),
        ("nobody\nknows", AlterConfigOp.SET, "5"),
        ("num.recovery.threads.per.data.dir", AlterConfigOp.SET, "5"),
        ("background.threads", AlterConfigOp.DELETE, None),
    )
    assert (
        no_effect_warnings(
            alteration(
                ("log.preallocate", AlterConfigOp.SET, " False"), ("log.preallocate", AlterConfigOp.DELETE, "true")
            ),
            OPTIONS,
        )
        == []
    )
    assert no_effect_warnings(alteration(("retention.ms", AlterConfigOp.SET, "5")), OPTIONS) == [
        "retention.ms: a topic setting (its broker default is log.retention.ms)"
    ]
    assert [sentence.partition(":")[0] for sentence in no_effect_warnings(asked, OPTIONS)] == [
        "num.io.threads",
        "nobody\\nknows",
        "num.recovery.threads.per.data.dir",
    ]


def test_a_resource_name_must_be_exactly_the_node_id() -> None:
    assert node_problem("1", 1) is None
    assert node_problem("", 1).message == "Node id must be an integer, but it is: "
    assert (
        node_problem("9", 1, "Unexpected node id. Expected").message == "Unexpected node id. Expected 1, but received 9"
    )
    assert node_problem("01", 1).message == "Unexpected broker id, expected 1, but received 01"
    assert node_problem("-1", 1).message == "Unexpected broker id, expected 1, but received -1"


def test_listeners_hear_of_changes_once() -> None:
    static = parse_node_config({"log.dirs": "/data", "max.connections": "7"})
    live = DynamicBrokerConfig(static, ConfigView(1, OPTIONS, static.given))
    told: list[NodeConfig] = []
    live.on_change.append(told.append)
    live.image_changed(EMPTY)
    assert told == []
    image = with_settings(("", "max.connections", "8"), ("1", "log.cleaner.threads", "3"))
    live.image_changed(image)
    live.image_changed(image)
    assert [(each.broker.max_connections, each.cleaner.threads) for each in told] == [(8, 3)]
    assert live.current is told[0]
    live.image_changed(replayed(image, [ConfigRecord(resource_type=4, resource_name="", name="max.connections")]))
    assert live.current.broker.max_connections == 7


def test_an_invalid_combination_keeps_the_current_config(monkeypatch: pytest.MonkeyPatch) -> None:
    static = parse_node_config({"log.dirs": "/data"})
    live = DynamicBrokerConfig(static, ConfigView(1, OPTIONS, {}))  # a view that has lost log.dirs
    live.image_changed(with_settings(("1", "max.connections", "8")))
    assert live.current is static


def test_config_error_codes_have_their_kafka_numbers() -> None:
    assert (ErrorCode.INVALID_CONFIG, ErrorCode.INVALID_REQUEST) == (40, 42)


def test_only_log_dirs_can_be_cordoned() -> None:
    def problem(text: str, name: str = "1") -> str | None:
        asked = alteration(("cordoned.log.dirs", AlterConfigOp.SET, text), name=name)
        found = alteration_problem(EMPTY, asked, OPTIONS, 1, ("/a", "/b"))
        return None if found is None else found.message

    assert [problem(text) for text in ("", "*", "/a", "/b, /a")] == [None] * 4
    assert "Missing entries : /c" in str(problem("/a,/c"))
    assert "broker id must be specified" in str(problem("/a", name=""))
