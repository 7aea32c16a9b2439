"""Maps exceptions to an HTTP status and a message for the user."""

from __future__ import annotations

import sys

from moldau.client.connect_rest import ConnectUnreachable
from moldau.client.errors import LoginFailed, NotFound, Unreachable
from moldau.core.base.errors import ErrorCode, InvariantBroken, KafkaError, MoldauError
from moldau.serialization.registry_client import RegistryUnreachable

_DENIED = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "topic",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "group",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "cluster",
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: "transactional id",
    ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED: "delegation token",
}
_LOGIN = frozenset({ErrorCode.SASL_AUTHENTICATION_FAILED})
_MISSING = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.GROUP_ID_NOT_FOUND})


class PageError(Exception):
    """A request that cannot be fulfilled. The message gives the cause and the next step."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


def describe_error(error: BaseException) -> tuple[int, str] | None:
    """(status, message); None if the error indicates a bug in Moldau."""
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
    library = sys.modules.get("confluent_kafka")
    if library is not None and isinstance(error, library.KafkaException) and error.args:
        inner = error.args[0]
        if isinstance(inner, library.KafkaError):
            return _of_code(inner.code(), inner.str() or inner.name())
        return 400, str(inner)
    return None


def _of_code(code: int, text: str) -> tuple[int, str]:
    if code in _LOGIN:
        return 401, f"the broker rejected the login: {text}"
    if code in _DENIED:
        return 403, f"Your user is not authorized for this on the {_DENIED[ErrorCode(code)]}: it needs an ACL. {text}"
    if code in _MISSING:
        return 404, text
    if code < 0:  # librdkafka's own codes: no response in time
        return 503, text
    return 400, text
