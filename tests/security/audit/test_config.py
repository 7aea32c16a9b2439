"""The options of the audit log."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse
from moldau.core.config.node_config import parse_node_config
from moldau.security.audit.config import AuditConfig


def test_auditing_is_off_without_a_topic_or_a_directory() -> None:
    assert not AuditConfig().enabled
    assert parse(AuditConfig, {"moldau.audit.topic": "audit"}).enabled
    assert parse(AuditConfig, {"moldau.audit.dir": "/a"}).enabled


def test_an_invalid_authorization_level_is_rejected() -> None:
    with pytest.raises(ConfigError, match=r"moldau\.audit\.authorization"):
        parse(AuditConfig, {"moldau.audit.authorization": "changes"})


@pytest.mark.parametrize("pattern", ["", "*", "(a", "orders,payments"])
def test_a_pattern_that_cannot_select_topics_is_rejected(pattern: str) -> None:
    with pytest.raises(ConfigError, match=r"authorization\.topics"):
        parse(AuditConfig, {"moldau.audit.authorization.topics": pattern})


@pytest.mark.parametrize(
    ("more", "missing"), [({}, "moldau.audit.dir"), ({"moldau.audit.dir": "a"}, "authorizer.class")]
)
def test_a_broker_that_could_not_log_accesses_does_not_start(more: dict[str, str], missing: str) -> None:
    with pytest.raises(ConfigError, match=missing):
        parse_node_config({"log.dirs": "data", "moldau.audit.authorization": "all", **more})
