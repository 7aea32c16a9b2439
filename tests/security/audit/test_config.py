"""The options of the audit log."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse
from moldau.security.audit.config import AuditConfig


def test_auditing_is_off_without_a_topic_or_a_directory() -> None:
    assert not AuditConfig().enabled
    assert parse(AuditConfig, {"moldau.audit.topic": "audit"}).enabled
    assert parse(AuditConfig, {"moldau.audit.dir": "/a"}).enabled


def test_an_invalid_authorization_level_is_rejected() -> None:
    with pytest.raises(ConfigError, match=r"moldau\.audit\.authorization"):
        parse(AuditConfig, {"moldau.audit.authorization": "changes"})
