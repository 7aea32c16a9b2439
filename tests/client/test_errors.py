"""The client layer's handling of error codes."""

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.client.errors import LocalCode, suppress_codes
from moldau.core.base import errors

EXISTS = errors.ErrorCode.TOPIC_ALREADY_EXISTS
DENIED = errors.ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize(
    ("error", "other_kind"),
    [(errors.KafkaError(EXISTS), KafkaException), (KafkaException(KafkaError(EXISTS)), errors.KafkaError)],
)
def test_an_error_is_suppressed_only_if_its_type_and_code_match(error: Exception, other_kind: type[Exception]) -> None:
    kind = type(error)
    with suppress_codes(kind, DENIED, EXISTS):
        raise error
    with pytest.raises(kind), suppress_codes(kind, DENIED), suppress_codes(other_kind, EXISTS):
        raise error


def test_local_codes_have_the_values_of_librdkafka() -> None:
    assert {code.name: code.value for code in LocalCode} == {
        code.name: getattr(KafkaError, f"_{code.name}") for code in LocalCode
    }
