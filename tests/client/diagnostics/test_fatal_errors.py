"""A producer's fatal error is recognized although Python reports it as a SystemError."""

import pytest
from confluent_kafka import KafkaException

from moldau.client.diagnostics.fatal_errors import unwrap_fatal_errors


def test_an_error_that_a_callback_has_cleared_is_still_fatal():
    with pytest.raises(KafkaException) as raised, unwrap_fatal_errors():
        raise SystemError("<method 'flush' of 'cimpl.Producer' objects> returned NULL without setting an exception")
    assert raised.value.args[0].fatal()


def test_other_system_errors_pass():
    with pytest.raises(SystemError), unwrap_fatal_errors():
        raise SystemError("bad argument to internal function")
