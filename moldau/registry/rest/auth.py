"""The subjects `T-key` and `T-value` use the ACLs of the topic T.

Any other subject uses the ACLs of the topic with the same name, which does not have to exist.

| Operation | Required ACL |
|---|---|
| read schemas, check compatibility | READ on the topic |
| register | WRITE on the topic |
| delete; set a subject's level or mode | ALTER on the topic |
| set a context's or the global level or mode | ALTER on the cluster |
| set mode `IMPORT`; register with a chosen id | also ALTER on the cluster, because subjects share ids |
| reference a subject; read a schema with `format=resolved` | also READ for all direct and indirect references |

- A registration with `migration=true` is checked for compatibility only if a level was set. The parameter is ignored
  unless the caller has ALTER on the topic.
- Lists of subjects, aliases, contexts and referencing schemas contain only what the caller may read.
- The reasons for an incompatibility are omitted if an earlier version references a subject that the caller may not
  read.
- The broker verifies each login, and its decisions are cached for 15 seconds. A password is tried with the registry's
  own SASL mechanism first, and then with the listener's other mechanisms.
- `moldau schema` takes its login from the registry's URL, or from `sasl.username` and `sasl.password` in the profile,
  `--command-config` or `-X`.

Implementation:
`moldau.worker.authentication` checks the callers' logins at the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager

from moldau.client.permissions import ALL_PERMISSIONS, Permissions
from moldau.registry import subjects
from moldau.registry.errors import RegistryError, store_error
from moldau.security.acl import AclOperation
from moldau.worker.authentication import UNAUTHORIZED, foreign_cluster_id
from moldau.worker.rest import RestError

CLIENT_ID = "moldau-registry-caller"
LogIn = Callable[[str | None], Permissions]  # authenticates the value of an `Authorization` header


def _topic_of(subject: str) -> str:
    return subjects.parse(subject).topic


class Caller:
    """An authenticated caller's permissions on subjects. All methods raise RegistryError.

    `tenant_id` is empty if the caller is in the registry's own cluster.
    """

    def __init__(self, permissions: Permissions, topic_of: Callable[[str], str] = _topic_of) -> None:
        self._permissions = permissions
        self._topic_of = topic_of
        self.tenant_id = foreign_cluster_id(permissions)

    def with_topics(self, topic_of: Callable[[str], str]) -> Caller:
        """The same caller, with another rule for the topic whose ACLs apply to a subject."""
        return Caller(self._permissions, topic_of)

    def allowed(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        """The subjects among `names` on which the operation is allowed."""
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
                40301, f"You may not {operation.name.lower()} subject '{subject}': it counts as topic {topic}"
            )

    def require_cluster(self, operation: AclOperation, why: str = "imports and global settings need") -> None:
        if not self._permissions.allows_cluster(operation):
            raise RegistryError(40301, f"You may not {operation.name.lower()} the cluster, which {why}")


def authenticate(log_in: LogIn, authorization: str | None) -> Caller:
    """Raises RegistryError."""
    with _registry_errors():
        return Caller(log_in(authorization))


def allow_all(_authorization: str | None) -> Permissions:
    """Allows everything, like a broker without SASL."""
    return ALL_PERMISSIONS


@contextmanager
def _registry_errors() -> Iterator[None]:
    try:
        yield
    except RestError as error:
        raise (
            RegistryError(UNAUTHORIZED, str(error)) if error.status == UNAUTHORIZED else store_error(str(error))
        ) from None
