"""Maps exceptions to error messages, hints and exit codes. Errors that a user can fix never show a traceback."""

from __future__ import annotations

import sys
from enum import IntEnum

from moldau.client.errors import (
    AdvertisedUnreachable,
    AdvertisedUntrusted,
    InvalidAddress,
    LogDirUnwritable,
    LoginFailed,
    NoQuorum,
    NotFound,
    NotListening,
    ServerUnresponsive,
    TlsFailed,
    Unreachable,
)
from moldau.core.base.errors import ConfigError, InvariantBroken, KafkaError, MoldauError, StorageError

# The environment variable that makes unexpected errors print their traceback.
TRACEBACK = "MOLDAU_TRACEBACK"


class Exit(IntEnum):
    OK = 0
    ERROR = 1
    USAGE = 2
    NOT_FOUND = 3
    DENIED = 4
    TIMEOUT = 5
    CHECK_FAILED = 6
    INTERRUPTED = 130


class CliError(Exception):
    """`message` names the cause, `hint` the next command to try."""

    def __init__(self, message: str, *, hint: str | None = None, code: Exit = Exit.ERROR) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.code = code


# Kafka's error codes, and librdkafka's negative ones (see rd_kafka_resp_err_t).
_NOT_FOUND = frozenset({3, 69, 91, 100, -188})
_DENIED = frozenset({29, 30, 31, 53, 58, 65, -169})
NOT_REACHED = frozenset({-185, -187, -195})
_TIMEOUT = NOT_REACHED | {7, -166, -192}
_LOGIN = frozenset({58, -169})
_USAGE = frozenset({-186})  # _INVALID_ARG: an invalid client setting

_TOO_LARGE = 10
_INVALID_TOPIC = 17
_NO_AUTHORIZER = 54
_TLS = -181
_UNKNOWN_PARTITION = -190
_RESOLVE = -193
# LEADER_NOT_AVAILABLE, COORDINATOR_NOT_AVAILABLE, KAFKA_STORAGE_ERROR, and librdkafka's codes for an unreachable
# leader: _UNKNOWN_PARTITION, _DESTROY.
_UNAVAILABLE = frozenset({5, 15, 56, _UNKNOWN_PARTITION, -197})

_HINT_START_BROKER = "`moldau serve` starts a broker; -b HOST:PORT or MOLDAU_BOOTSTRAP selects another address"
# A client is created only after a TCP connection has succeeded.
_HINT_TLS_OR_LOGIN = (
    "the port is open; if the listener requires TLS or SASL, pass client settings with --command-config FILE"
)
_HINT_LONGER_TIMEOUT = "--timeout SECONDS waits longer; `moldau doctor -b HOST:PORT` diagnoses the cluster"
_HINT_ADVERTISED = (
    "start that broker if it is down, or set its advertised.listeners to an address that its clients can reach. "
    "`moldau doctor -b HOST:PORT` checks all brokers"
)
_HINT_QUORUM = "more than half of the controllers must be running and reach each other: start those that are down"
_HINT_CERTIFICATE_NAMES = (
    "issue a broker certificate that also contains this address (`moldau cert issue --help`), or set "
    "advertised.listeners to an address in its certificate"
)
_HINT_FREE_SPACE = "free space on that disk, or delete topics and shorten their retention: `moldau topic --help`"
_HINT_CREDENTIALS = (
    "check sasl.mechanism, sasl.username and sasl.password: in the file of --command-config, a profile, or -X"
)
_HINT_ACLS = (
    "an administrator can grant access with `moldau acl create` and check it with `moldau acl explain`; "
    "--command-config FILE selects other credentials"
)
_HINT_TLS = (
    "security.protocol must match the listener; ssl.truststore.location (PEM) must contain the CA; the broker's "
    "certificate must contain the advertised address"
)
_HINT_RECORD_SIZE = "raise -X message.max.bytes=N for the client, and max.message.bytes for the topic"
_HINT_TOPIC_NAME = "a topic name has up to 249 letters, digits, dots, _ and -; patterns are not supported"
_HINT_AUTHORIZER = (
    "no authorizer is configured, so every client may do everything; to use ACLs, set on every broker "
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
)
_HINT_PARTITIONS = "`moldau topic describe NAME` shows its partitions, and which of them have no leader"
_HINT_LIST = "`moldau topic list` and `moldau group list` show what exists"


def describe_error(error: BaseException) -> CliError | None:
    """The message, hint and exit code for an exception; None if it indicates a bug in Moldau."""
    if isinstance(error, CliError):
        return error
    if isinstance(error, AdvertisedUntrusted):
        return CliError(str(error), hint=_HINT_CERTIFICATE_NAMES)
    if isinstance(error, AdvertisedUnreachable):
        return CliError(str(error), code=Exit.TIMEOUT, hint=_HINT_ADVERTISED)
    if isinstance(error, NoQuorum):
        return CliError(str(error), code=Exit.TIMEOUT, hint=_HINT_QUORUM)
    if isinstance(error, InvalidAddress):
        return CliError(str(error), code=Exit.USAGE, hint="a port alone means localhost:PORT")
    if isinstance(error, ServerUnresponsive):
        return CliError(str(error), code=Exit.TIMEOUT, hint=_HINT_TLS_OR_LOGIN)
    if isinstance(error, Unreachable):
        return CliError(str(error), code=Exit.TIMEOUT, hint=_HINT_START_BROKER)
    if isinstance(error, NotFound):
        return CliError(str(error), code=Exit.NOT_FOUND, hint=_HINT_LIST)
    if isinstance(error, TlsFailed):
        return CliError(str(error), hint=_HINT_TLS)
    if isinstance(error, LoginFailed):
        return CliError(str(error), code=Exit.DENIED, hint=_HINT_CREDENTIALS)
    if isinstance(error, LogDirUnwritable):
        return CliError(str(error), hint=_HINT_FREE_SPACE)
    if isinstance(error, ConfigError):
        return CliError(str(error), code=Exit.USAGE)
    if isinstance(error, (StorageError, OSError)):
        return CliError(str(error))
    if isinstance(error, UnicodeEncodeError):  # an argument with bytes that are not valid UTF-8
        return CliError(f"{error.object[:80]!r} is not UTF-8 text", code=Exit.USAGE)
    if isinstance(error, KafkaError):
        return _from_kafka(error.code, error.message or error.code.name)
    if isinstance(error, MoldauError) and not isinstance(error, InvariantBroken):
        return CliError(str(error))
    kafka = kafka_error(error)
    return None if kafka is None else _from_kafka(*kafka)


def needs_diagnosis(error: BaseException) -> bool:
    """Whether the error only says that the cluster is unavailable, without the cause."""
    if isinstance(error, Unreachable):
        return not isinstance(error, InvalidAddress | NotListening | ServerUnresponsive | AdvertisedUnreachable)
    code = error.code if isinstance(error, KafkaError) else (kafka_error(error) or (0,))[0]
    return code in _TIMEOUT | _UNAVAILABLE | {_RESOLVE}


def kafka_error(error: BaseException) -> tuple[int, str] | None:
    """(code, text) of a confluent-kafka exception, otherwise None. It does not import that library."""
    library = sys.modules.get("confluent_kafka")
    if library is None or not isinstance(error, library.KafkaException) or not error.args:
        return None
    inner = error.args[0]
    return (inner.code(), inner.str() or inner.name()) if isinstance(inner, library.KafkaError) else (1, str(inner))


def _from_kafka(code: int, text: str) -> CliError:
    if code == _UNKNOWN_PARTITION:
        return CliError(text, code=Exit.NOT_FOUND, hint=_HINT_PARTITIONS)
    if code in _NOT_FOUND:
        return CliError(text, code=Exit.NOT_FOUND, hint=_HINT_LIST)
    if code in _LOGIN:
        return CliError(text, code=Exit.DENIED, hint=_HINT_CREDENTIALS)
    if code in _DENIED:
        return CliError(text, code=Exit.DENIED, hint=_HINT_ACLS)
    if code in NOT_REACHED:
        return CliError(text, code=Exit.TIMEOUT, hint=_HINT_TLS_OR_LOGIN)
    if code in _TIMEOUT:
        return CliError(text, code=Exit.TIMEOUT, hint=_HINT_LONGER_TIMEOUT)
    if code in _USAGE:
        return CliError(text, code=Exit.USAGE, hint="-X takes the setting names of librdkafka")
    if code == _RESOLVE:
        return CliError(text, code=Exit.TIMEOUT, hint=_HINT_ADVERTISED)
    if code == _TLS:
        return CliError(text, hint=_HINT_TLS)
    if code == _TOO_LARGE:
        return CliError(text, hint=_HINT_RECORD_SIZE)
    if code == _INVALID_TOPIC:
        return CliError(text, hint=_HINT_TOPIC_NAME)
    if code == _NO_AUTHORIZER:
        return CliError(text, hint=_HINT_AUTHORIZER)
    return CliError(text)
