"""What logins share: nothing where nothing was asked for."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest

from moldau.core.base.executors import InlineExecutor
from moldau.core.config.node_config import parse_node_config
from moldau.core.config.oauth_config import JWKS_URL_KEY
from moldau.core.server.authentication.login_services import LoginServices
from tests.support.manual_clock import ManualClock
from tests.support.security.token_issuer import key_set


def logins(threads: list[str], **more: str) -> LoginServices:
    def worker(name: str) -> InlineExecutor:
        threads.append(name)
        return InlineExecutor()

    configs = parse_node_config({"log.dirs": "/x", **more})
    return LoginServices(configs, cast(Any, None), ManualClock(), bytes, worker)


def test_no_login_service_starts_without_settings() -> None:
    threads: list[str] = []
    one = logins(threads)
    assert (one.tokens, one.bearers, threads) == (None, {}, [])


@pytest.mark.slow
def test_only_an_oauthbearer_listener_gets_a_token_validator(tmp_path: Path) -> None:
    (tmp_path / "keys").write_bytes(key_set())
    asked = {
        "listeners": "SASL_PLAINTEXT://:1,PLAINTEXT://:2",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        JWKS_URL_KEY: (tmp_path / "keys").as_uri(),
    }
    threads: list[str] = []
    one = logins(threads, **asked)
    assert (list(one.bearers), threads) == (["SASL_PLAINTEXT"], ["signatures", "signature-keys"])


def test_a_secret_key_makes_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "moldau.core.server.authentication.delegation_tokens.DelegationTokenManager.tick", lambda *_: None
    )
    threads: list[str] = []
    one = logins(threads, **{"delegation.token.secret.key": "marked"})
    assert one.tokens is not None
    assert threads == ["delegation"]
    assert "marked" not in repr(one.tokens.terms)
