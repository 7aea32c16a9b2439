"""Checks a program's permissions at startup, and lists all missing ones as `moldau acl create` commands.

Without this check, missing permissions show up one at a time, and some only after a timeout. The check is advisory: an
operation that cannot be checked counts as allowed, and a later request reports any denial.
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
# These constants are repeated here because importing `authorization_errors` would load librdkafka, which the event
# store does not need.
TOPIC = "topic"
GROUP = "group"
TRANSACTIONAL_ID = "transactional-id"
CODES = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
_KEY_TYPES = {GROUP: GROUP_KEY, TRANSACTIONAL_ID: TRANSACTION_KEY}


class RequiredAcl(NamedTuple):
    """Operations that a program needs on a resource, in the syntax of `moldau acl create`.

    `create` is required only while the topic is missing. If `is_vital` is False, the program can start without the
    permission and only logs a warning.

    `prefix` and `optional` affect only the ACL that an error message recommends. If `prefix` is set, the message
    recommends a prefixed ACL. `optional` lists operations that the program needs only sometimes. If the user lacks all
    of them, the message recommends them too.
    """

    operations: str
    kind: str
    name: str
    prefix: str = ""
    optional: str = ""
    is_vital: bool = True
    warning: str = ""  # shown to the administrator together with the recommended ACL

    def __str__(self) -> str:
        resource = f"prefixed {shlex.quote(self.prefix)}" if self.prefix else shlex.quote(self.name)
        return f"{self.operations} on {self.kind} {resource}"


def require_permissions(connection: Connection, rights: Sequence[RequiredAcl]) -> None:
    """Raise KafkaException, listing all missing rights, if a vital right is missing.

    If only other rights are missing, log a warning.
    """
    from confluent_kafka import KafkaError, KafkaException

    missing = sorted(missing_permissions(connection, rights), key=lambda right: not right.is_vital)
    if missing and missing[0].is_vital:
        advice = _advice(connection, missing)
        text = explanation(connection, missing)
        text = text.removesuffix(advice) + share_aware_advice(connection, text, advice)
        raise KafkaException(KafkaError(int(CODES[missing[0].kind]), text))
    if missing:
        logger.warning("Starting without %s, which may be needed later. %s", missing[0], _advice(connection, missing))


def is_authorization_error(error: BaseException) -> bool:
    """Return whether `error` is an authorization error from librdkafka, which a retry does not fix."""
    from confluent_kafka import KafkaError, KafkaException

    cause = error.args[0] if isinstance(error, KafkaException) and error.args else None
    return isinstance(cause, KafkaError) and cause.code() in CODES.values()


def explanation(connection: Connection, missing: Sequence[RequiredAcl]) -> str:
    """Return the error message for missing rights, including the commands that grant them."""
    return f"Authorization failed: requires {missing[0]}. {_advice(connection, missing)}"


def _advice(connection: Connection, missing: Sequence[RequiredAcl]) -> str:
    """Return a sentence with the `moldau acl create` commands that grant the missing rights."""
    principal = shlex.quote(_principal(connection))
    commands = dict.fromkeys(f"`moldau acl create allow {principal} {right}`" for right in missing)
    warnings = dict.fromkeys(right.warning for right in missing if right.warning)
    return ". ".join([f"An administrator can add what is missing: {', '.join(commands)}", *warnings])


def has_identity(connection: Connection) -> bool:
    """Return whether the connection uses SASL or TLS."""
    return connection.settings.get("security.protocol", "plaintext").lower() != "plaintext"


def missing_permissions(connection: Connection, rights: Sequence[RequiredAcl]) -> list[RequiredAcl]:
    """Return the rights that the cluster denies. A connection without SASL or TLS is not checked."""
    if not has_identity(connection):
        return []
    connection = connection.with_timeout_at_most(CHECK_TIMEOUT_S)
    try:
        with BrokerPool(connection) as brokers:
            denied = [
                _missing_on_topic(connection, brokers, right) if right.kind == TOPIC else _missing_on_id(brokers, right)
                for right in rights
            ]
    except MoldauError as error:
        logger.debug("rights could not be checked: %s", error)
        return []
    return [right for right in denied if right is not None]


def _missing_on_topic(connection: Connection, brokers: BrokerPool, right: RequiredAcl) -> RequiredAcl | None:
    """Check which operations of a required topic ACL are denied to the user.

    Return a copy of `right` with only these operations, or None if all are allowed.
    """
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
    """Return whether the user may create the topic, by trying a dry run.

    The topic's authorized operations are not enough to decide this, because CREATE on the cluster also allows creating
    it. Only a dry run reveals that right to a user who may not describe the cluster.
    """
    from confluent_kafka import KafkaException

    from moldau.client.admin.admin_client import Admin

    try:
        Admin(connection).create_topic(topic, 1, -1, {}, validate_only=True)
    except KafkaException as error:
        return bool(error.args[0].code() != CODES[TOPIC])
    return True


def _missing_on_id(brokers: BrokerPool, right: RequiredAcl) -> RequiredAcl | None:
    """Return `right` if the user has no access to its group or transactional id, or else None.

    The test is FindCoordinator. It needs DESCRIBE, which READ and WRITE imply.
    """
    result = find_coordinator(brokers, _KEY_TYPES[right.kind], right.name)
    return right if result.error_code == CODES[right.kind] else None


def _principal(connection: Connection) -> str:
    """Return the connection's principal, or `User:NAME` if only a token or certificate has the user name."""
    return f"User:{connection.settings.get('sasl.username') or 'NAME'}"
