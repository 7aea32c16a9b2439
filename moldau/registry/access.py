"""Who asks, and what they may do: both are the broker's answers to the caller's own login.

A subject `T-key` or `T-value` has the rights of topic T. An answer holds for some seconds; nothing is kept that would
let somebody log in. Never here: what an operation needs (`api`).
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import secrets
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Protocol

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed
from moldau.client.login import mechanism_of
from moldau.client.mechanisms import PASSWORDS, accepted_mechanisms, without_login
from moldau.client.wire import Brokers, checked
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.registry import subjects
from moldau.registry.errors import Refusal, not_stored
from moldau.security.acl import Operation

VALID_S = 15.0
CALLERS_MAX = 1000
TOPICS_MAX = 20_000  # whose rights are kept for a caller
CHUNK = 1000  # topics in one request
UNKNOWN = -(1 << 31)  # the broker does not say
CLIENT_ID = "moldau-registry-caller"
NOT_LOGGED_IN = 401
FAILED_LOGIN = (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.ILLEGAL_SASL_STATE)

OPERATION_NAMES = {Operation.READ: "read", Operation.WRITE: "write", Operation.ALTER: "alter"}


class Caller(Protocol):
    """What somebody may do."""

    def allowed(self, operation: Operation, names: Collection[str]) -> Collection[str]:
        """Those of the subjects with which they may do it."""
        ...

    def require(self, operation: Operation, subject: str) -> None:
        """Raises Refusal where they may not."""
        ...

    def require_cluster(self, operation: Operation) -> None: ...


class Access(Protocol):
    def caller(self, authorization: str | None) -> Caller:
        """Who has these credentials (a header `Authorization`). Raises Refusal."""
        ...


class Open:
    """Everybody may do everything, as on a broker without SASL. Both the access and the caller."""

    def caller(self, authorization: str | None) -> Caller:  # noqa: ARG002
        return self

    def allowed(self, operation: Operation, names: Collection[str]) -> Collection[str]:  # noqa: ARG002
        return names

    def require(self, operation: Operation, subject: str) -> None:
        pass

    def require_cluster(self, operation: Operation) -> None:
        pass


@dataclass
class _Rights:
    """The broker's answers for one login: bits by Kafka's numbers of the operations. `mechanism`: that it accepted."""

    until_s: float
    mechanism: str = ""
    cluster: int | None = None
    topics: dict[str, int] = field(default_factory=dict)


class BrokerAccess:
    """Logs in at the broker with what a caller sends: Bearer by OAUTHBEARER, Basic by the mechanism of `connection`.

    A user may have a password for another mechanism only, as where administrators are in the broker's settings (PLAIN)
    and all others in the metadata (SCRAM): those that the broker accepts are tried then.
    """

    def __init__(self, connection: Connection, now_s: Callable[[], float] = time.monotonic) -> None:
        self._connection = connection
        self._now_s = now_s
        self._secret = secrets.token_bytes(32)
        self._known: OrderedDict[bytes, _Rights] = OrderedDict()
        self._guard = threading.Lock()

    def caller(self, authorization: str | None) -> Caller:
        credentials = _credentials(authorization)
        name = hashlib.blake2b((authorization or "").encode(), key=self._secret).digest()
        rights = self._rights(name)
        first = credentials.get("sasl.mechanism") or rights.mechanism or self._own_mechanism()
        caller = self._as(credentials, first, rights)
        if rights.cluster is not None:
            return caller
        try:
            caller.log_in()
        except Refusal as refused:
            if refused.code != NOT_LOGGED_IN or "sasl.mechanism" in credentials:
                raise
            caller = self._by_another(credentials, first, rights, refused)
        with self._guard:
            self._known[name] = rights
            if len(self._known) > CALLERS_MAX:
                self._known.popitem(last=False)
        return caller

    def _by_another(self, credentials: Mapping[str, str], tried: str, rights: _Rights, refused: Refusal) -> _LoggedIn:
        """Log in by what else the broker accepts. Raises the first refusal where nothing else helps."""
        try:
            accepted = accepted_mechanisms(without_login(self._connection), CLIENT_ID)
        except MoldauError:
            raise refused from None
        for mechanism in PASSWORDS:
            if mechanism in accepted and mechanism != tried:
                caller = self._as(credentials, mechanism, rights)
                try:
                    caller.log_in()
                except Refusal as error:
                    if error.code != NOT_LOGGED_IN:
                        raise
                else:
                    return caller
        raise refused

    def _own_mechanism(self) -> str:
        mechanism = mechanism_of(self._connection.settings)
        return mechanism if mechanism in PASSWORDS else PASSWORDS[0]

    def _as(self, credentials: Mapping[str, str], mechanism: str, rights: _Rights) -> _LoggedIn:
        rights.mechanism = mechanism
        # Nothing of the registry's own login. Its certificate is none beside SASL: a listener that wants one from every
        # client would let no caller in without it.
        kept = {name: text for name, text in self._connection.settings.items() if not name.startswith("sasl.")}
        kept.pop("transactional.id", None)
        settings = {**kept, **credentials, "sasl.mechanism": mechanism, "client.id": CLIENT_ID}
        return _LoggedIn(replace(self._connection, settings=settings), rights)

    def _rights(self, name: bytes) -> _Rights:
        """Those that are known, or new ones for a login that is to be checked: by the mechanism that it had last."""
        with self._guard:
            known = self._known.get(name)
            if known is not None and known.until_s > self._now_s():
                self._known.move_to_end(name)
                return known
            self._known.pop(name, None)
        return _Rights(self._now_s() + VALID_S, "" if known is None else known.mechanism)


class _LoggedIn:
    """A caller whose login the broker accepts. For one request."""

    def __init__(self, connection: Connection, rights: _Rights) -> None:
        self.rights = rights
        self._connection = connection

    def log_in(self) -> None:
        """Raises Refusal."""
        self._ask(())

    def allowed(self, operation: Operation, names: Collection[str]) -> Collection[str]:
        topics = {name: subjects.parse(name).topic for name in names}
        known = self.rights.topics
        missing = set(topics.values()) - known.keys()
        if missing:
            self._ask(sorted(missing))
        return [name for name, topic in topics.items() if self._may(operation, known.get(topic, 0))]

    def _may(self, operation: Operation, bits: int) -> bool:
        return bits != UNKNOWN and bool(bits >> operation & 1)

    def require(self, operation: Operation, subject: str) -> None:
        if not self.allowed(operation, [subject]):
            topic = subjects.parse(subject).topic
            raise Refusal(
                40301, f"You may not {OPERATION_NAMES[operation]} subject '{subject}': it counts as topic {topic}"
            )

    def require_cluster(self, operation: Operation) -> None:
        if not self._may(operation, self.rights.cluster or 0):
            raise Refusal(
                40301, f"You may not {OPERATION_NAMES[operation]} the cluster, which imports and global settings need"
            )

    def _ask(self, topics: Collection[str]) -> None:
        rights = self.rights
        try:
            with Brokers(self._connection) as brokers:
                if rights.cluster is None:
                    about = brokers.any.ask(DescribeClusterRequest(True), DescribeClusterResponse)
                    checked(about.error_code, about.error_message)
                    rights.cluster = about.cluster_authorized_operations
                names = list(topics)
                for start in range(0, len(names), CHUNK):
                    rights.topics.update(_rights_of(brokers, names[start : start + CHUNK]))
        except LoginFailed as error:
            raise Refusal(NOT_LOGGED_IN, f"The cluster does not accept this login: {error}") from None
        except KafkaError as error:
            if error.code in FAILED_LOGIN:
                raise Refusal(NOT_LOGGED_IN, f"The cluster does not accept this login: {error.message}") from None
            raise not_stored(f"The cluster does not say what you may do: {error}") from None
        except MoldauError as error:
            raise not_stored(f"The cluster does not say what you may do: {error}") from None
        if len(rights.topics) > TOPICS_MAX:
            rights.topics = {name: rights.topics[name] for name in topics}


def _rights_of(brokers: Brokers, topics: list[str]) -> Mapping[str, int]:
    """Of topics that are there, and of those that are not."""
    request = MetadataRequest(
        [MetadataRequestTopic(name=name) for name in topics],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    answer = brokers.any.ask(request, MetadataResponse)
    found = {topic.name: topic.topic_authorized_operations for topic in answer.topics if topic.name is not None}
    return {name: found.get(name, 0) for name in topics}


def _credentials(authorization: str | None) -> dict[str, str]:
    """The settings of a login; a password is good for several mechanisms. Raises Refusal."""
    scheme, _, value = (authorization or "").strip().partition(" ")
    if scheme.lower() == "bearer" and value:
        return {"sasl.mechanism": "OAUTHBEARER", "sasl.password": value.strip()}
    if scheme.lower() != "basic":
        raise Refusal(NOT_LOGGED_IN, "This registry wants the login of a user of the cluster, by Basic or Bearer")
    try:
        user, colon, password = base64.b64decode(value, validate=True).decode().partition(":")
    except (binascii.Error, UnicodeDecodeError):
        user = colon = password = ""
    if not (user and colon and password) or "\0" in user + password:
        raise Refusal(
            NOT_LOGGED_IN, "The credentials are not those of Basic: a user, a colon and a password, in base64"
        )
    return {"sasl.username": user, "sasl.password": password}
