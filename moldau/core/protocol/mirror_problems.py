"""Declares the codes by which clients recognize a mirror's problems, whatever their messages say."""

from __future__ import annotations

from enum import StrEnum

from moldau.core.base.errors import ErrorCode


class ProblemCode(StrEnum):
    """The kind of a problem or note. Reports declare it as `str`, so that a later release can add codes."""

    SOURCE_UNREACHABLE = "source_unreachable"
    LOGIN_REJECTED = "login_rejected"
    FETCH_FAILED = "fetch_failed"
    NO_SOURCE_LEADER = "no_source_leader"
    TOPIC_DENIED = "topic_denied"
    GROUP_DENIED = "group_denied"
    CLUSTER_DENIED = "cluster_denied"
    LOCAL_BROKER_DOWN = "local_broker_down"
    PENDING_OFFSETS = "pending_offsets"
    OUTDATED_GROUPS = "outdated_groups"
    NEEDS_REPAIR = "needs_repair"
    STARTING = "starting"
    STOPPING = "stopping"
    STOPPING_TOPICS = "stopping_topics"
    UNSUPPORTED_API = "unsupported_api"
    UNSELECTED_SCHEMAS = "unselected_schemas"
    ACL_DIFFERENCE = "acl_difference"  # a note that stays in the status after the promotion
    OTHER = "other"


_OF_ERRORS: dict[int, ProblemCode] = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: ProblemCode.TOPIC_DENIED,
    ErrorCode.GROUP_AUTHORIZATION_FAILED: ProblemCode.GROUP_DENIED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: ProblemCode.CLUSTER_DENIED,
}
# Brokers of release 0.5 send no codes. These are parts of their messages. The first match counts.
_OF_RELEASED_TEXTS = {
    **{ErrorCode(error).name: code for error, code in _OF_ERRORS.items()},
    "corrected login": ProblemCode.LOGIN_REJECTED,
    "cannot reach the source": ProblemCode.SOURCE_UNREACHABLE,
    "cannot fetch from": ProblemCode.FETCH_FAILED,
    "no leader at the source": ProblemCode.NO_SOURCE_LEADER,
    "in sync here": ProblemCode.LOCAL_BROKER_DOWN,
    "a transaction is open at the source with offsets": ProblemCode.PENDING_OFFSETS,
    "these groups get the source's offsets only once": ProblemCode.OUTDATED_GROUPS,
}


def code_of_error(error_code: int) -> ProblemCode:
    """Return the code for an error in a response of the source."""
    return _OF_ERRORS.get(error_code, ProblemCode.OTHER)


def reported_code(code: str, text: str) -> str:
    """Return the code of a reported problem. If the broker sent none, derive it from the message of release 0.5."""
    return code or next((known for part, known in _OF_RELEASED_TEXTS.items() if part in text), ProblemCode.OTHER)
