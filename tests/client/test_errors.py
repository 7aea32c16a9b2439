"""The client layer's names for error codes."""

from confluent_kafka import KafkaError

from moldau.client.errors import LocalCode


def test_local_codes_have_the_values_of_librdkafka() -> None:
    assert {code.name: code.value for code in LocalCode} == {
        code.name: getattr(KafkaError, f"_{code.name}") for code in LocalCode
    }
