"""Maps exceptions to an HTTP status and a message for the user."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from moldau.client.connect_rest import ConnectUnreachable
from moldau.client.errors import DENIED_RESOURCES, UNKNOWN_TOPIC, LoginFailed, NotFound, Unreachable, kafka_error
from moldau.core.base.errors import ErrorCode, InvariantBroken, KafkaError, MoldauError
from moldau.serialization.registry_client import RegistryUnreachable


class PageError(Exception):
    """A request that cannot be fulfilled. The message gives the cause and the next step."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


@contextmanager
def input_errors(prefix: str = "") -> Iterator[None]:
    """Convert a ValueError from the block to a PageError, which reports it as invalid user input."""
    try:
        yield
    except ValueError as error:
        raise PageError(f"{prefix}{error}.") from None


def parse_id(text: str, what: str) -> int:
    """Parse a non-negative number from a URL or form, or raise PageError.

    The argument `what` describes the expected number in the error message.
    """
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise PageError(f"{text[:40]!r} is not a {what}.")
    return int(text)


def describe_error(error: BaseException) -> tuple[int, str] | None:
    """Return the HTTP status and message for an exception, or None if it indicates a bug in Moldau."""
    if isinstance(error, PageError):
        return error.status, str(error)
    if isinstance(error, NotFound):
        return 404, str(error)
    if isinstance(error, LoginFailed):
        return 401, str(error)
    if isinstance(error, Unreachable | ConnectUnreachable | RegistryUnreachable):
        return 503, str(error)
    if isinstance(error, KafkaError):
        name = ErrorCode(error.code).name
        return _of_code(int(error.code), f"{error.message} ({name})" if error.message else name)
    if isinstance(error, MoldauError) and not isinstance(error, InvariantBroken):
        return 400, str(error)
    known = kafka_error(error)
    return None if known is None else _of_code(*known)


def _of_code(code: int, text: str) -> tuple[int, str]:
    """Return the HTTP status and message for a Kafka error code."""
    if code == ErrorCode.SASL_AUTHENTICATION_FAILED:
        return 401, f"the broker rejected the login: {text}"
    if code in DENIED_RESOURCES:
        return 403, f"Your user is not authorized for this on the {DENIED_RESOURCES[code]}: it needs an ACL. {text}"
    if code in UNKNOWN_TOPIC or code == ErrorCode.GROUP_ID_NOT_FOUND:
        return 404, text
    if code < 0:  # librdkafka's own errors, such as timeouts, have negative codes
        return 503, text
    return 400, text
