"""Authenticates the registry's callers, and checks their permissions on subjects.

Subjects have no ACLs of their own. `T-key` and `T-value` use the ACLs of the topic T. Any other subject uses the ACLs
of the topic with the same name, which need not exist. Imports and global settings need ALTER on the cluster, because
they affect all subjects.

`moldau.worker.authentication` verifies the logins at the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager

from moldau.client.permissions import ALL_PERMISSIONS, Permissions
from moldau.core.protocol.stored import subjects
from moldau.registry.errors import RegistryError, store_error
from moldau.security.acl import AclOperation
from moldau.worker.authentication import UNAUTHORIZED, foreign_cluster_id
from moldau.worker.rest import RestError

CLIENT_ID = "moldau-registry-caller"
LogIn = Callable[[str | None], Permissions]  # authenticates the value of an `Authorization` header


def _topic_of(subject: str) -> str:
    return subjects.parse(subject).topic


class Caller:
    """Checks an authenticated caller's permissions on subjects. A failed check raises RegistryError.

    `tenant_id` is empty if the caller is in the registry's own cluster.
    """

    def __init__(self, permissions: Permissions, topic_of: Callable[[str], str] = _topic_of) -> None:
        self._permissions = permissions
        self._topic_of = topic_of
        self.tenant_id = foreign_cluster_id(permissions)

    def with_topics(self, topic_of: Callable[[str], str]) -> Caller:
        """Return a copy of this caller with another mapping from subjects to topics.

        A topic's ACLs apply to its subjects.
        """
        return Caller(self._permissions, topic_of)

    def allowed(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        """Return the subjects among `names` on which the operation is allowed."""
        if self._permissions is ALL_PERMISSIONS:
            return names
        topics = {name: self._topic_of(name) for name in names}
        with _registry_errors():
            allowed = set(self._permissions.allowed_topics(operation, set(topics.values())))
        return [name for name, topic in topics.items() if topic in allowed]

    def require(self, operation: AclOperation, subject: str) -> None:
        if not self.allowed(operation, [subject]):
            topic = self._topic_of(subject)
            raise RegistryError(
                40301, f"You may not {operation.name.lower()} subject '{subject}': the ACLs of topic {topic} apply"
            )

    def require_cluster(self, operation: AclOperation, why: str = "imports and global settings") -> None:
        if not self._permissions.allows_cluster(operation):
            raise RegistryError(40301, f"You may not {operation.name.lower()} the cluster (required for {why})")


def authenticate(log_in: LogIn, authorization: str | None) -> Caller:
    """Return the caller that an `Authorization` header identifies. Raise RegistryError if the login fails."""
    with _registry_errors():
        return Caller(log_in(authorization))


def allow_all(_authorization: str | None) -> Permissions:
    """Grant all permissions without a login, like a broker without SASL."""
    return ALL_PERMISSIONS


@contextmanager
def _registry_errors() -> Iterator[None]:
    """Convert a RestError from the block to a RegistryError."""
    try:
        yield
    except RestError as error:
        raise (
            RegistryError(UNAUTHORIZED, str(error)) if error.status == UNAUTHORIZED else store_error(str(error))
        ) from None
