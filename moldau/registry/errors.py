"""The error codes of Confluent's REST API, on which clients depend. The first three digits are the HTTP status."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from moldau.core.base.errors import MoldauError

SUBJECT_DELETED = 40404
SUBJECT_NOT_DELETED = 40405
VERSION_DELETED = 40406
VERSION_NOT_DELETED = 40407
LEVEL_NOT_SET = 40408
MODE_NOT_SET = 40409
INCOMPATIBLE = 40901
AMBIGUOUS_ID = 40990  # Confluent's registry does not have this code
INVALID_SCHEMA = 42201
INVALID_MODE = 42204
TOO_LARGE = 42209
CONTEXT_NOT_EMPTY = 42211
TIMED_OUT = 50002
FORWARDING_FAILED = 50003
NO_LEADER = 50004
HIDDEN_REASONS = "the reasons are not shown, because an earlier version refers to a subject that you may not read"


class RegistryError(MoldauError):
    """A failed request. It is sent to the client as `{"error_code": ..., "message": ...}`."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code

    @property
    def status(self) -> int:
        return self.code // 100 if self.code >= 10_000 else self.code


def subject_not_found(subject: str) -> RegistryError:
    return RegistryError(40401, f"Subject '{subject}' not found.")


def version_not_found(version: int | str) -> RegistryError:
    return RegistryError(40402, f"Version {version} not found.")


def schema_not_found(name: int | str | None = None) -> RegistryError:
    return RegistryError(40403, "Schema not found" if name is None else f"Schema {name} not found")


def incompatible(subject: str, reasons: list[str]) -> RegistryError:
    text = f'Schema being registered is incompatible with an earlier schema for subject "{subject}"'
    return RegistryError(INCOMPATIBLE, f"{text}, details: [{', '.join(reasons)}]")


def invalid_schema(why: object) -> RegistryError:
    return RegistryError(INVALID_SCHEMA, f"Invalid schema: {why}")


def invalid_version(version: object) -> RegistryError:
    text = f"The specified version '{version}' is not a valid version id. Allowed values are 1 to 2^31-1 and 'latest'"
    return RegistryError(42202, text)


def invalid_level(level: object) -> RegistryError:
    levels = "NONE, BACKWARD, FORWARD, FULL, BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE and FULL_TRANSITIVE"
    return RegistryError(42203, f"Invalid compatibility level {level!r}. Valid values are {levels}")


def not_permitted(why: str) -> RegistryError:
    return RegistryError(42205, why)


class VersionReferenced(RegistryError):
    """A version cannot be deleted because other schemas refer to it. `users` holds their subjects and ids.

    `readable` lists the subjects that the caller may read. If it is given, ids from other subjects are left out of the
    message.
    """

    def __init__(
        self, subject: str, version: int, users: Sequence[tuple[str, int]], readable: Collection[str] | None = None
    ) -> None:
        ids = sorted({number for name, number in users if readable is None or name in readable})
        parts = [f"the schemas {', '.join(map(str, ids))}"] if ids else []
        if any(number not in ids for _, number in users):
            parts.append("schemas that you may not read, which an administrator can list")
        super().__init__(42206, f"Version {version} of subject '{subject}' is referred to by {' and by '.join(parts)}")
        self.subject = subject
        self.version = version
        self.users = users


def invalid_subject(subject: str) -> RegistryError:
    return RegistryError(42208, f"The specified subject {subject!r} is not a valid subject name")


def invalid_rules(why: str) -> RegistryError:
    return RegistryError(42210, f"Invalid rule set: {why}")


def store_error(why: str) -> RegistryError:
    return RegistryError(50001, why)
