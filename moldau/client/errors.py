"""The client layer's errors. Calls through confluent-kafka also raise its KafkaException."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError


class Unreachable(MoldauError):
    """No broker responds at any of the addresses."""


class InvalidAddress(Unreachable):
    """A bootstrap server is not a valid address."""


class NotListening(Unreachable):
    """Nothing accepts connections at the address, or at any bootstrap server."""


class ResponseTimeout(Unreachable):
    """A request was sent, and no response arrived in time."""


class ServerUnresponsive(Unreachable):
    """The server accepts connections but does not respond: it requires TLS or SASL, or is not a Kafka broker."""


class AdvertisedUnreachable(Unreachable):
    """The bootstrap server responds, but a broker's advertised address is unreachable."""


class AdvertisedUntrusted(AdvertisedUnreachable):
    """TLS fails at a broker's advertised address, usually because its certificate does not name it."""


class NotFound(MoldauError):
    """The topic, partition or group does not exist."""


class LoginFailed(MoldauError):
    """TLS or SASL failed on the client's side. The message contains no secret."""


class TlsFailed(LoginFailed):
    """The TLS handshake failed. `certain`: librdkafka, with its own TLS library and CAs, would fail too."""

    def __init__(self, message: str, *, certain: bool = False) -> None:
        super().__init__(message)
        self.certain = certain


class LogDirUnwritable(MoldauError):
    """A broker responds but cannot write: a log directory is full or has failed."""


class NoQuorum(MoldauError):
    """A broker responds, but no controller is active."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(f"no quorum: a broker responds at {bootstrap}, but it reaches no active controller")


class UnsupportedApi(MoldauError):
    """The broker supports no version of the API that we know."""


def raise_for_error(code: int, message: str | None = None, *, resource: str = "") -> None:
    """Raise KafkaError for a response's error code. Its text is `message` or the code's name, after `resource`."""
    if code:
        error = ErrorCode(code)
        raise KafkaError(error, f"{resource}: {message or error.name}" if resource else message)
