"""Authentication and authorization of REST callers, both delegated to the broker with the caller's own credentials.

The subjects `T-key` and `T-value` have the ACLs of topic T. Results are cached for a few seconds; credentials are not.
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
from moldau.client.errors import LoginFailed, raise_for_error
from moldau.client.net.authentication import mechanism_of
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.sasl_mechanisms import PASSWORD_MECHANISMS, accepted_mechanisms, without_login
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.registry import subjects
from moldau.registry.errors import RegistryError, store_error
from moldau.security.acl import AclOperation

CACHE_S = 15.0
CALLERS_MAX = 1000
TOPICS_MAX = 20_000  # cached per caller
TOPICS_PER_REQUEST = 1000  # topics in one request
UNKNOWN = -(1 << 31)  # the broker did not report the authorized operations
CLIENT_ID = "moldau-registry-caller"
UNAUTHORIZED = 401
FAILED_LOGIN = (ErrorCode.SASL_AUTHENTICATION_FAILED, ErrorCode.ILLEGAL_SASL_STATE)

OPERATION_NAMES = {AclOperation.READ: "read", AclOperation.WRITE: "write", AclOperation.ALTER: "alter"}


class Caller(Protocol):
    """The permissions of an authenticated caller."""

    def allowed(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        """The subjects among `names` on which the operation is allowed."""
        ...

    def require(self, operation: AclOperation, subject: str) -> None:
        """Raises RegistryError if the operation is not allowed."""
        ...

    def require_cluster(self, operation: AclOperation) -> None: ...


class CallerAuthenticator(Protocol):
    def caller(self, authorization: str | None) -> Caller:
        """Authenticate the value of an `Authorization` header. Raises RegistryError."""
        ...


class AllowAll:
    """Allows everything, like a broker without SASL. It is both the authenticator and the caller."""

    def caller(self, authorization: str | None) -> Caller:  # noqa: ARG002
        return self

    def allowed(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:  # noqa: ARG002
        return names

    def require(self, operation: AclOperation, subject: str) -> None:
        pass

    def require_cluster(self, operation: AclOperation) -> None:
        pass


@dataclass
class _AuthorizedOperations:
    """Kafka's authorized-operations bit fields for one login. `mechanism`: the one that the broker accepted."""

    until_s: float
    mechanism: str = ""
    cluster: int | None = None
    topics: dict[str, int] = field(default_factory=dict)


class BrokerAuthenticator:
    """Logs in to the broker with a caller's credentials: Bearer by OAUTHBEARER, Basic by `connection`'s mechanism.

    If that fails, the broker's other password mechanisms are tried: administrators may be in the broker's settings
    (PLAIN) and all other users in the metadata (SCRAM).
    """

    def __init__(self, connection: Connection, now_s: Callable[[], float] = time.monotonic) -> None:
        self._connection = connection
        self._now_s = now_s
        self._secret = secrets.token_bytes(32)
        self._known: OrderedDict[bytes, _AuthorizedOperations] = OrderedDict()
        self._lock = threading.Lock()

    def caller(self, authorization: str | None) -> Caller:
        credentials = _credentials(authorization)
        name = hashlib.blake2b((authorization or "").encode(), key=self._secret).digest()
        rights = self._rights(name)
        first = credentials.get("sasl.mechanism") or rights.mechanism or self._own_mechanism()
        caller = self._caller_for(credentials, first, rights)
        if rights.cluster is not None:
            return caller
        try:
            caller.log_in()
        except RegistryError as refused:
            if refused.code != UNAUTHORIZED or "sasl.mechanism" in credentials:
                raise
            caller = self._try_other_mechanisms(credentials, first, rights, refused)
        with self._lock:
            self._known[name] = rights
            if len(self._known) > CALLERS_MAX:
                self._known.popitem(last=False)
        return caller

    def _try_other_mechanisms(
        self, credentials: Mapping[str, str], tried: str, rights: _AuthorizedOperations, refused: RegistryError
    ) -> _BrokerCaller:
        """Try the broker's other mechanisms. Raises the original error if all fail."""
        try:
            accepted = accepted_mechanisms(without_login(self._connection), CLIENT_ID)
        except MoldauError:
            raise refused from None
        for mechanism in PASSWORD_MECHANISMS:
            if mechanism in accepted and mechanism != tried:
                caller = self._caller_for(credentials, mechanism, rights)
                try:
                    caller.log_in()
                except RegistryError as error:
                    if error.code != UNAUTHORIZED:
                        raise
                else:
                    return caller
        raise refused

    def _own_mechanism(self) -> str:
        mechanism = mechanism_of(self._connection.settings)
        return mechanism if mechanism in PASSWORD_MECHANISMS else PASSWORD_MECHANISMS[0]

    def _caller_for(
        self, credentials: Mapping[str, str], mechanism: str, rights: _AuthorizedOperations
    ) -> _BrokerCaller:
        rights.mechanism = mechanism
        # Drop the registry's own SASL login. Its TLS certificate stays: with SASL it is not an identity, and a listener
        # may require one from every client.
        kept = {name: text for name, text in self._connection.settings.items() if not name.startswith("sasl.")}
        kept.pop("transactional.id", None)
        settings = {**kept, **credentials, "sasl.mechanism": mechanism, "client.id": CLIENT_ID}
        return _BrokerCaller(replace(self._connection, settings=settings), rights)

    def _rights(self, name: bytes) -> _AuthorizedOperations:
        """The cached entry, or an empty one that remembers the last mechanism that worked."""
        with self._lock:
            known = self._known.get(name)
            if known is not None and known.until_s > self._now_s():
                self._known.move_to_end(name)
                return known
            self._known.pop(name, None)
        return _AuthorizedOperations(self._now_s() + CACHE_S, "" if known is None else known.mechanism)


class _BrokerCaller:
    """An authenticated caller, for one request."""

    def __init__(self, connection: Connection, rights: _AuthorizedOperations) -> None:
        self.rights = rights
        self._connection = connection

    def log_in(self) -> None:
        """Raises RegistryError."""
        self._fetch_permissions(())

    def allowed(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        topics = {name: subjects.parse(name).topic for name in names}
        known = self.rights.topics
        missing = set(topics.values()) - known.keys()
        if missing:
            self._fetch_permissions(sorted(missing))
        return [name for name, topic in topics.items() if self._may(operation, known.get(topic, 0))]

    def _may(self, operation: AclOperation, bits: int) -> bool:
        return bits != UNKNOWN and bool(bits >> operation & 1)

    def require(self, operation: AclOperation, subject: str) -> None:
        if not self.allowed(operation, [subject]):
            topic = subjects.parse(subject).topic
            raise RegistryError(
                40301, f"You may not {OPERATION_NAMES[operation]} subject '{subject}': it counts as topic {topic}"
            )

    def require_cluster(self, operation: AclOperation) -> None:
        if not self._may(operation, self.rights.cluster or 0):
            raise RegistryError(
                40301, f"You may not {OPERATION_NAMES[operation]} the cluster, which imports and global settings need"
            )

    def _fetch_permissions(self, topics: Collection[str]) -> None:
        rights = self.rights
        try:
            with BrokerPool(self._connection) as brokers:
                if rights.cluster is None:
                    about = brokers.any.ask(DescribeClusterRequest(True), DescribeClusterResponse)
                    raise_for_error(about.error_code, about.error_message)
                    rights.cluster = about.cluster_authorized_operations
                names = list(topics)
                for start in range(0, len(names), TOPICS_PER_REQUEST):
                    rights.topics.update(_authorized_operations(brokers, names[start : start + TOPICS_PER_REQUEST]))
        except LoginFailed as error:
            raise RegistryError(UNAUTHORIZED, f"The cluster does not accept this login: {error}") from None
        except KafkaError as error:
            if error.code in FAILED_LOGIN:
                raise RegistryError(UNAUTHORIZED, f"The cluster does not accept this login: {error.message}") from None
            raise store_error(f"Could not get your permissions from the cluster: {error}") from None
        except MoldauError as error:
            raise store_error(f"Could not get your permissions from the cluster: {error}") from None
        if len(rights.topics) > TOPICS_MAX:
            rights.topics = {name: rights.topics[name] for name in topics}


def _authorized_operations(brokers: BrokerPool, topics: list[str]) -> Mapping[str, int]:
    """The authorized operations per topic, also for topics that do not exist."""
    request = MetadataRequest(
        [MetadataRequestTopic(name=name) for name in topics],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    answer = brokers.any.ask(request, MetadataResponse)
    found = {topic.name: topic.topic_authorized_operations for topic in answer.topics if topic.name is not None}
    return {name: found.get(name, 0) for name in topics}


def _credentials(authorization: str | None) -> dict[str, str]:
    """The client settings for an `Authorization` header; Basic leaves the mechanism open. Raises RegistryError."""
    scheme, _, value = (authorization or "").strip().partition(" ")
    if scheme.lower() == "bearer" and value:
        return {"sasl.mechanism": "OAUTHBEARER", "sasl.password": value.strip()}
    if scheme.lower() != "basic":
        raise RegistryError(
            UNAUTHORIZED, "This registry requires the credentials of a cluster user, as Basic or Bearer"
        )
    try:
        user, colon, password = base64.b64decode(value, validate=True).decode().partition(":")
    except (binascii.Error, UnicodeDecodeError):
        user = colon = password = ""
    if not (user and colon and password) or "\0" in user + password:
        raise RegistryError(UNAUTHORIZED, "Invalid Basic credentials: expected USER:PASSWORD in base64")
    return {"sasl.username": user, "sasl.password": password}
