"""What can go wrong on the client's side of the wire, beside confluent-kafka's own KafkaException."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class Unreachable(MoldauError):
    """No broker answers at any of the addresses."""


class NoAddress(Unreachable):
    """What was given as a bootstrap server is no address."""


class NotListening(Unreachable):
    """Nothing takes connections at the address, or at any of the bootstrap servers."""


class NoAnswer(Unreachable):
    """A request was sent, and nothing came back in time."""


class NotServed(Unreachable):
    """Something takes connections and answers no request: it wants TLS or a login, or it is no Kafka."""


class AdvertisedUnreachable(Unreachable):
    """The cluster answers, and sends its clients to an address where no connection opens from here."""


class AdvertisedUntrusted(AdvertisedUnreachable):
    """The cluster answers, and sends its clients to an address where TLS fails: mostly, the certificate lacks it."""


class NotFound(MoldauError):
    """The topic, partition or group is not there."""


class LoginFailed(MoldauError):
    """The client's side of TLS or SASL cannot go on; the text holds no secret."""


class TlsFailed(LoginFailed):
    """No TLS session with the broker.

    `certain`: whether librdkafka, which has a TLS library and trusted certificates of its own, cannot do better.
    """

    def __init__(self, message: str, *, certain: bool = False) -> None:
        super().__init__(message)
        self.certain = certain


class DiskTrouble(MoldauError):
    """A broker answers, and cannot write: a log directory is full or has failed."""


class NoQuorum(MoldauError):
    """A broker responds, but no controller is active."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(f"no quorum: a broker responds at {bootstrap}, but it reaches no active controller")
