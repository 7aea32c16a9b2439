"""The rights below are sufficient. Write each after `moldau acl create allow User:NAME`.

`create` is needed only if the topic does not exist yet.

- **An event store** needs `read,write,create,describe-configs on topic TOPIC`. A program that only reads needs no
  `write`. On Apache Kafka a writer needs more, which the role `event-store` includes.
- **Snapshots, keys, subscriptions and process managers** need the same rights on those of `TOPIC-snapshots`,
  `TOPIC-keys`, `TOPIC-parked` and `TOPIC-processes` that they use. Subscriptions and process managers also need
  `read on group TOPIC.subscription.NAME`.
- **An event store's transactions across partitions** need `write on transactional-id prefixed TOPIC`.
- **`moldau apply --set SET`** needs `read,write,create on topic _moldau-applied-SET`, and rights for the resources in
  its files.

If the schema registry requires logins, a writer that reads its subject's schemas also needs `read` on its output topic.
Without that right it waits, and logs why. This applies to stream programs with a schema format. It also applies to
source connectors with Protobuf, JSON Schema, `auto.register.schemas=false`, or values without a schema.

Implementation:
Checks a program's permissions at startup, and lists all missing ones as `moldau acl create` commands.

Without this check they show up one at a time, some only after a timeout. The check is advisory: whatever the cluster
does not reveal counts as allowed, and a later request reports it.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Sequence
from typing import NamedTuple

from moldau.client.admin.metadata import topic_metadata
from moldau.client.config import Connection
from moldau.client.diagnostics.shared_topics import share_aware_advice
from moldau.client.model import is_authorized
from moldau.client.net.broker_pool import GROUP_KEY, TRANSACTION_KEY, BrokerPool, find_coordinator
from moldau.core.base.errors import ErrorCode, MoldauError
from moldau.security.acl import AclOperation

logger = logging.getLogger("moldau.client")

CHECK_TIMEOUT_S = 3.0
# Not taken from `authorization_errors`, which loads librdkafka: the event store works without it.
TOPIC, GROUP, TRANSACTIONAL_ID = "topic", "group", "transactional-id"
CODES = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
_KEY_TYPES = {GROUP: GROUP_KEY, TRANSACTIONAL_ID: TRANSACTION_KEY}


class RequiredAcl(NamedTuple):
    """Operations on a resource, in the syntax of `moldau acl create`. `create` counts only while a topic is missing.

    `prefix`: the ACL to recommend is for this prefix of the name. `optional`: operations that not every use needs; they
    are recommended only along with others, to a user who has none of them. `is_vital`: False if a program can work
    without this permission for a time, so that its absence is only a warning.
    """

    operations: str
    kind: str
    name: str
    prefix: str = ""
    optional: str = ""
    is_vital: bool = True
    warning: str = ""  # for the administrator who is about to grant it

    def __str__(self) -> str:
        resource = f"prefixed {shlex.quote(self.prefix)}" if self.prefix else shlex.quote(self.name)
        return f"{self.operations} on {self.kind} {resource}"


def require_permissions(connection: Connection, rights: Sequence[RequiredAcl]) -> None:
    """Raises KafkaException that lists all missing rights if one of them is vital; otherwise logs them."""
    from confluent_kafka import KafkaError, KafkaException

    missing = sorted(missing_permissions(connection, rights), key=lambda right: not right.is_vital)
    if missing and missing[0].is_vital:
        advice, text = _advice(connection, missing), explanation(connection, missing)
        text = text.removesuffix(advice) + share_aware_advice(connection, text, advice)
        raise KafkaException(KafkaError(int(CODES[missing[0].kind]), text))
    if missing:
        logger.warning("Starting without %s, which may be needed later. %s", missing[0], _advice(connection, missing))


def is_authorization_error(error: BaseException) -> bool:
    """Whether this is an authorization error of librdkafka, which a retry does not fix."""
    from confluent_kafka import KafkaError, KafkaException

    cause = error.args[0] if isinstance(error, KafkaException) and error.args else None
    return isinstance(cause, KafkaError) and cause.code() in CODES.values()


def explanation(connection: Connection, missing: Sequence[RequiredAcl]) -> str:
    """The error message for rights that are missing."""
    return f"Authorization failed: requires {missing[0]}. {_advice(connection, missing)}"


def _advice(connection: Connection, missing: Sequence[RequiredAcl]) -> str:
    principal = shlex.quote(_principal(connection))
    commands = dict.fromkeys(f"`moldau acl create allow {principal} {right}`" for right in missing)
    warnings = dict.fromkeys(right.warning for right in missing if right.warning)
    return ". ".join([f"An administrator can add what is missing: {', '.join(commands)}", *warnings])


def has_identity(connection: Connection) -> bool:
    """Whether the connection uses SASL or TLS."""
    return connection.settings.get("security.protocol", "plaintext").lower() != "plaintext"


def missing_permissions(connection: Connection, rights: Sequence[RequiredAcl]) -> list[RequiredAcl]:
    """What the cluster denies of `rights`. Connections without an identity are not checked."""
    if not has_identity(connection):
        return []
    connection = connection.with_timeout_at_most(CHECK_TIMEOUT_S)
    try:
        with BrokerPool(connection) as brokers:
            found = [
                _missing_on_topic(connection, brokers, right) if right.kind == TOPIC else _missing_on_id(brokers, right)
                for right in rights
            ]
    except MoldauError as error:
        logger.debug("rights could not be checked: %s", error)
        return []
    return [right for right in found if right is not None]


def _missing_on_topic(connection: Connection, brokers: BrokerPool, right: RequiredAcl) -> RequiredAcl | None:
    (topic,) = topic_metadata(brokers, [right.name]).topics
    if topic.error_code not in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, CODES[TOPIC]):
        return None
    is_hidden = topic.error_code == CODES[TOPIC]

    def is_denied(word: str) -> bool:
        if is_hidden:
            return True
        if is_authorized(topic.topic_authorized_operations, AclOperation[word.upper().replace("-", "_")]):
            return False
        return word != "create" or (topic.error_code != ErrorCode.NONE and not _may_create(connection, right.name))

    denied = [word for word in right.operations.split(",") if is_denied(word)]
    if not denied:
        return None
    optional = [word for word in right.optional.split(",") if word]
    if all(map(is_denied, optional)):
        denied += optional
    return right._replace(operations=",".join(denied))


def _may_create(connection: Connection, topic: str) -> bool:
    """CREATE on the cluster is enough too, and only a dry run reveals it to a user who may not describe the cluster."""
    from confluent_kafka import KafkaException

    from moldau.client.admin.admin_client import Admin

    try:
        Admin(connection).create_topic(topic, 1, -1, {}, validate_only=True)
    except KafkaException as error:
        return bool(error.args[0].code() != CODES[TOPIC])
    return True


def _missing_on_id(brokers: BrokerPool, right: RequiredAcl) -> RequiredAcl | None:
    """FindCoordinator needs DESCRIBE, which READ and WRITE imply."""
    found = find_coordinator(brokers, _KEY_TYPES[right.kind], right.name)
    return right if found.error_code == CODES[right.kind] else None


def _principal(connection: Connection) -> str:
    """With a placeholder where a token or a certificate has the name."""
    return f"User:{connection.settings.get('sasl.username') or 'NAME'}"
