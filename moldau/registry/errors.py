"""The error codes of Confluent's REST API, on which clients depend. The first three digits are the HTTP status."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from moldau.core.base.errors import MoldauError

INCOMPATIBLE = 40901
INVALID_SCHEMA = 42201
NO_LEADER = 50004
HIDDEN_REASONS = "the reasons are not shown, because an earlier version refers to a subject that you may not read"


class Refusal(MoldauError):
    """Becomes the error response `{"error_code", "message"}`."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code

    @property
    def status(self) -> int:
        return self.code // 100 if self.code >= 10_000 else self.code


def subject_not_found(subject: str) -> Refusal:
    return Refusal(40401, f"Subject '{subject}' not found.")


def version_not_found(version: int | str) -> Refusal:
    return Refusal(40402, f"Version {version} not found.")


def schema_not_found(name: int | str | None = None) -> Refusal:
    return Refusal(40403, "Schema not found" if name is None else f"Schema {name} not found")


def subject_deleted(subject: str) -> Refusal:
    return Refusal(40404, f"Subject '{subject}' was soft deleted. Set permanent=true to delete permanently")


def subject_not_deleted(subject: str) -> Refusal:
    return Refusal(40405, f"Subject '{subject}' was not deleted first before being permanently deleted")


def version_deleted(subject: str, version: int) -> Refusal:
    text = f"Subject '{subject}' Version {version} was soft deleted. Set permanent=true to delete permanently"
    return Refusal(40406, text)


def version_not_deleted(subject: str, version: int) -> Refusal:
    text = f"Subject '{subject}' Version {version} was not deleted first before being permanently deleted"
    return Refusal(40407, text)


def context_not_found(context: str) -> Refusal:
    return Refusal(404, f"There is no context '{context}' that could be deleted")


def level_not_set(subject: str) -> Refusal:
    return Refusal(40408, f"Subject '{subject}' does not have subject-level compatibility configured")


def mode_not_set(subject: str) -> Refusal:
    return Refusal(40409, f"Subject '{subject}' does not have subject-level mode configured")


def incompatible(subject: str, reasons: list[str]) -> Refusal:
    text = f'Schema being registered is incompatible with an earlier schema for subject "{subject}"'
    return Refusal(INCOMPATIBLE, f"{text}, details: [{', '.join(reasons)}]")


def invalid_schema(why: object) -> Refusal:
    return Refusal(INVALID_SCHEMA, f"Invalid schema: {why}")


def invalid_version(version: object) -> Refusal:
    text = f"The specified version '{version}' is not a valid version id. Allowed values are 1 to 2^31-1 and 'latest'"
    return Refusal(42202, text)


def invalid_level(level: object) -> Refusal:
    levels = "NONE, BACKWARD, FORWARD, FULL, BACKWARD_TRANSITIVE, FORWARD_TRANSITIVE and FULL_TRANSITIVE"
    return Refusal(42203, f"Invalid compatibility level {level!r}. Valid values are {levels}")


def invalid_mode(mode: object) -> Refusal:
    return Refusal(42204, f"Invalid mode {mode!r}. Valid values are READWRITE, READONLY, READONLY_OVERRIDE and IMPORT")


def not_permitted(why: str) -> Refusal:
    return Refusal(42205, why)


class Referenced(Refusal):
    """A version cannot be deleted. `users`: subject and id of the schemas that refer to it.

    If `readable` is given, the message shows only the ids in those subjects.
    """

    def __init__(
        self, subject: str, version: int, users: Sequence[tuple[str, int]], readable: Collection[str] | None = None
    ) -> None:
        ids = sorted({number for name, number in users if readable is None or name in readable})
        parts = [f"the schemas {', '.join(map(str, ids))}"] if ids else []
        if any(number not in ids for _, number in users):
            parts.append("schemas that you may not read, which an administrator can list")
        super().__init__(42206, f"Version {version} of subject '{subject}' is referred to by {' and by '.join(parts)}")
        self.subject, self.version, self.users = subject, version, users


def invalid_subject(subject: str) -> Refusal:
    return Refusal(42208, f"The specified subject {subject!r} is not a valid subject name")


def too_large(why: str) -> Refusal:
    return Refusal(42209, why)


def invalid_rules(why: str) -> Refusal:
    return Refusal(42210, f"Invalid rule set: {why}")


def context_not_empty(context: str) -> Refusal:
    return Refusal(42211, f"Context '{context}' has subjects; delete them first, with permanent=true")


def not_stored(why: str) -> Refusal:
    return Refusal(50001, why)


def timed_out(why: str) -> Refusal:
    return Refusal(50002, why)


def not_forwarded(why: str) -> Refusal:
    return Refusal(50003, why)


def no_leader(why: str) -> Refusal:
    return Refusal(NO_LEADER, why)
