"""Errors as a person sees them."""

from __future__ import annotations

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.cli.common.errors import CliError, Exit, describe_error, needs_diagnosis
from moldau.client.errors import (
    AdvertisedUnreachable,
    AdvertisedUntrusted,
    InvalidAddress,
    LogDirUnwritable,
    LoginFailed,
    NotFound,
    NotListening,
    ServerUnresponsive,
    TlsFailed,
    Unreachable,
    kafka_error,
)
from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.base.errors import KafkaError as Refused


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (KafkaError.UNKNOWN_TOPIC_OR_PART, Exit.NOT_FOUND),
        (KafkaError.GROUP_ID_NOT_FOUND, Exit.NOT_FOUND),
        (KafkaError._UNKNOWN_PARTITION, Exit.NOT_FOUND),
        (KafkaError.TOPIC_AUTHORIZATION_FAILED, Exit.DENIED),
        (KafkaError._AUTHENTICATION, Exit.DENIED),
        (KafkaError._TRANSPORT, Exit.TIMEOUT),
        (KafkaError._RESOLVE, Exit.TIMEOUT),
        (KafkaError._TIMED_OUT, Exit.TIMEOUT),
        (KafkaError.REQUEST_TIMED_OUT, Exit.TIMEOUT),
        (KafkaError._INVALID_ARG, Exit.USAGE),
        (KafkaError.TOPIC_ALREADY_EXISTS, Exit.ERROR),
    ],
)
def test_kafka_error_codes_map_to_exit_codes(code: int, expected: Exit) -> None:
    shown = describe_error(KafkaException(KafkaError(code, "the cause")))
    assert shown is not None
    assert (shown.code, shown.message) == (expected, "the cause")
    assert shown.hint is not None or expected is Exit.ERROR


def test_a_tls_error_hints_at_the_truststore() -> None:
    shown = describe_error(KafkaException(KafkaError(KafkaError._SSL)))
    assert shown is not None
    assert "ssl.truststore.location" in (shown.hint or "")


def test_a_record_that_is_too_large_hints_at_message_max_bytes() -> None:
    shown = describe_error(KafkaException(KafkaError(KafkaError.MSG_SIZE_TOO_LARGE)))
    assert shown is not None
    assert "message.max.bytes" in (shown.hint or "")


def test_a_missing_authorizer_hints_at_its_setting() -> None:
    shown = describe_error(Refused(ErrorCode.SECURITY_DISABLED, "No Authorizer is configured."))
    assert shown is not None
    assert "authorizer.class.name" in (shown.hint or "")


def test_an_invalid_topic_hints_that_patterns_are_not_supported() -> None:
    shown = describe_error(KafkaException(KafkaError(KafkaError.TOPIC_EXCEPTION)))
    assert shown is not None
    assert "patterns are not supported" in (shown.hint or "")


def test_client_errors_get_their_exit_codes_and_hints() -> None:
    missing = describe_error(NotFound("topic x is not there"))
    silent = describe_error(Unreachable("nobody"))
    assert missing is not None
    assert missing.code is Exit.NOT_FOUND
    assert silent is not None
    assert silent.code is Exit.TIMEOUT
    assert "moldau serve" in (silent.hint or "")


@pytest.mark.parametrize(
    ("error", "code", "hint"),
    [
        (NotListening("x"), Exit.TIMEOUT, "moldau serve"),
        (InvalidAddress("x"), Exit.USAGE, "a port alone"),
        (ServerUnresponsive("x"), Exit.TIMEOUT, "requires TLS or SASL"),
        (AdvertisedUnreachable("x"), Exit.TIMEOUT, "advertised.listeners"),
        (AdvertisedUnreachable("x"), Exit.TIMEOUT, "start that broker if it is down"),
        (AdvertisedUntrusted("x"), Exit.ERROR, "moldau cert issue"),
        (LogDirUnwritable("x"), Exit.ERROR, "free space"),
        (LoginFailed("x"), Exit.DENIED, "sasl.password"),
        (TlsFailed("x"), Exit.ERROR, "ssl.truststore.location"),
        (Refused(ErrorCode.SASL_AUTHENTICATION_FAILED), Exit.DENIED, "sasl.password"),
    ],
)
def test_each_cause_has_its_exit_code_and_hint(error: Exception, code: Exit, hint: str) -> None:
    shown = describe_error(error)
    assert shown is not None
    assert shown.code is code
    assert hint in (shown.hint or "")


@pytest.mark.parametrize(
    ("error", "unclear"),
    [
        (KafkaException(KafkaError(KafkaError._TIMED_OUT)), True),
        (KafkaException(KafkaError(KafkaError._MSG_TIMED_OUT)), True),
        (KafkaException(KafkaError(KafkaError._DESTROY)), True),
        (KafkaException(KafkaError(KafkaError.TOPIC_ALREADY_EXISTS)), False),
        (Refused(ErrorCode.KAFKA_STORAGE_ERROR), True),
        (Refused(ErrorCode.GROUP_AUTHORIZATION_FAILED), False),
        (Unreachable("no answer in time"), True),
        (NotListening("nobody"), False),
        (ValueError("bug"), False),
    ],
)
def test_only_errors_without_a_clear_cause_need_a_diagnosis(error: Exception, unclear: bool) -> None:
    assert needs_diagnosis(error) is unclear


def test_bugs_are_not_described() -> None:
    assert describe_error(InvariantBroken("bug")) is None
    assert describe_error(ValueError("bug")) is None
    assert kafka_error(ValueError()) is None
    assert kafka_error(KafkaException("only text")) == (1, "only text")


def test_an_encoding_error_is_a_usage_error() -> None:
    with pytest.raises(UnicodeEncodeError) as error:
        "a\udcff".encode()
    shown = describe_error(error.value)
    assert shown is not None
    assert (shown.code, shown.message) == (Exit.USAGE, r"'a\udcff' is not UTF-8 text")


def test_a_cli_error_is_returned_unchanged() -> None:
    error = CliError("x")
    assert describe_error(error) is error


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("No provider for SASL mechanism GSSAPI: recompile librdkafka", "sasl.mechanism is not set"),
        ("ssl.ca.location failed: error:05880020:x509 certificate routines::BIO lib", "ssl.ca.location cannot be read"),
    ],
)
def test_an_incomplete_login_is_explained(text: str, cause: str) -> None:
    assert cause in str(describe_error(KafkaException(KafkaError(KafkaError._INVALID_ARG, text))))
