"""Tokens checked beside the loop: fresh keys, waits, bounds."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.executors import DoneCallback, InlineExecutor, Work
from moldau.core.config.oauth_config import (
    CALLBACK_HANDLER_KEY,
    JWKS_URL_KEY,
    UNSIGNED_HANDLER,
    oauth_listener_settings,
)
from moldau.core.server.authentication import oauth_validator
from moldau.core.server.authentication.oauth_validator import OAuthTokenValidator
from moldau.security.errors import InvalidToken
from moldau.security.jwt.key_refresh import UNKNOWN_KEY_MS
from moldau.security.sasl.oauthbearer import ValidatedToken
from tests.support.manual_clock import ManualClock
from tests.support.security.token_issuer import AUDIENCE, claims, key_set, rs256, rsa_entry, rsa_key, token


class HeldWorker(InlineExecutor):
    """Works when told."""

    def __init__(self) -> None:
        self.held: list[tuple[Work, DoneCallback]] = []

    def submit(self, work: Work, done: DoneCallback) -> None:
        self.held.append((work, done))

    def run(self) -> None:
        held = self.held
        self.held = []
        for work, done in held:
            super().submit(work, done)


class FileKeyValidator:
    """A checker whose keys stand in a file, and whose fetches are held."""

    def __init__(self, directory: Path, **given: str) -> None:
        self.file = directory / "keys.json"
        self.file.write_bytes(key_set())
        self.clock = ManualClock()
        self.fetches = HeldWorker()
        texts = {JWKS_URL_KEY: self.file.as_uri(), "sasl.oauthbearer.expected.audience": AUDIENCE, **given}
        self.one = OAuthTokenValidator(
            oauth_listener_settings(texts.get, None, "L"), self.clock, (InlineExecutor(), self.fetches)
        )

    def check(self, **header: Any) -> Any:
        return self.one.check(token(claims(self.clock.wall_ms() // 1000), header))


def test_a_token_that_arrives_before_the_keys_waits_for_them(tmp_path: Path) -> None:
    validation = FileKeyValidator(tmp_path)
    validation.one.tick(0)
    early = validation.check()
    assert not early.done
    validation.fetches.run()
    assert isinstance(early.value, ValidatedToken)
    assert isinstance(validation.check().value, ValidatedToken)
    assert validation.fetches.held == []


def test_keys_that_came_while_a_token_was_checked_are_tried(tmp_path: Path) -> None:
    """Else it would cost the one fetch that a key nobody knows yet may cause."""
    validation = FileKeyValidator(tmp_path)
    checks = validation.one._checks = HeldWorker()
    validation.one.tick(0)
    early = validation.check()
    validation.fetches.run()
    checks.run()
    checks.run()
    assert isinstance(early.value, ValidatedToken)
    assert validation.fetches.held == []


def test_a_new_key_is_fetched_and_a_made_up_one_not_again_and_again(tmp_path: Path) -> None:
    validation = FileKeyValidator(tmp_path)
    validation.one.tick(0)
    validation.fetches.run()
    validation.file.write_bytes(key_set(rsa_entry("new", rsa_key("enc"))))
    now_s = validation.clock.wall_ms() // 1000
    waiting = validation.one.check(token(claims(now_s), {"kid": "new"}, lambda data: rs256(data, rsa_key("enc"))))
    assert not waiting.done
    validation.fetches.run()
    assert isinstance(waiting.value, ValidatedToken)
    assert isinstance(validation.check(kid="made up").value, InvalidToken)
    assert validation.fetches.held == []
    validation.clock.advance(UNKNOWN_KEY_MS)
    again = validation.check(kid="made up")
    assert len(validation.fetches.held) == 1
    validation.fetches.run()
    assert isinstance(again.value, InvalidToken)


def test_old_keys_go_on_when_there_are_no_new_ones(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    validation = FileKeyValidator(tmp_path)
    validation.one.tick(0)
    validation.fetches.run()
    validation.file.write_bytes(b"<html>")
    validation.clock.advance(3_600_000)
    validation.one.tick(0)
    validation.fetches.run()
    assert "the key set is not JSON; still using the previous keys" in caplog.text
    assert isinstance(validation.check().value, ValidatedToken)


def test_the_number_of_waiting_validations_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oauth_validator, "WAITING_MAX", 2)
    validation = FileKeyValidator(tmp_path)
    validation.one.tick(0)
    waiting = [validation.check(), validation.check()]
    assert isinstance(validation.check().value, InvalidToken)
    validation.fetches.run()
    assert all(isinstance(each.value, ValidatedToken) for each in waiting)
    assert isinstance(validation.check().value, ValidatedToken)


def test_unknown_key_ids_do_not_block_tokens_with_a_known_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They wait for a fetch, which a slow key server may make long."""
    monkeypatch.setattr(oauth_validator, "WAITING_MAX", 2)
    validation = FileKeyValidator(tmp_path)
    validation.one.tick(0)
    validation.fetches.run()
    waiting = [validation.check(kid=f"made up {number}") for number in range(3)]
    assert [each.done for each in waiting] == [False, False, True]
    assert isinstance(validation.check().value, ValidatedToken)
    validation.fetches.run()
    assert all(isinstance(each.value, InvalidToken) for each in waiting)
    assert isinstance(validation.check().value, ValidatedToken)


def test_the_unsigned_handler_accepts_only_unsigned_tokens(tmp_path: Path) -> None:
    validation = FileKeyValidator(tmp_path, **{CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER})
    validation.one.tick(0)
    assert validation.fetches.held == []
    now_s = validation.clock.wall_ms() // 1000
    plain = validation.one.check(token(claims(now_s), {"alg": "none"}, lambda _: b""))
    assert isinstance(plain.value, ValidatedToken)
    assert isinstance(validation.check().value, InvalidToken)


def test_a_missing_library_is_reported_with_its_install_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "jose", None)
    monkeypatch.delitem(sys.modules, oauth_validator.SIGNATURES, raising=False)
    with pytest.raises(ConfigError, match=r"pip install .*python-jose"):
        FileKeyValidator(tmp_path)
