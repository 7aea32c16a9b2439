"""The options of the audit log."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.errors import ConfigError
from moldau.core.base.java_regex import compile_java
from moldau.core.base.options import GIB, KIB, MIB, option

OFF = "off"
ALL = "all"
FAILURES = "failures"
DENIED = "denied"
CHANGES = "changes"
DROP = "drop"
REFUSE = "refuse"
DAY_MS = 86_400_000
ACCESS_TOPICS = "moldau.audit.authorization.topics"
LOG_ORIGINS = "moldau.audit.authorization.origins"


def _pattern_problem(pattern: str) -> str | None:
    if not pattern or ("," in pattern and "{" not in pattern):
        return "expected a regular expression, such as orders|payments"
    try:
        compile_java(pattern)
    except ValueError as error:
        return str(error)
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditConfig:
    """Where audit events are written, and which ones."""

    directory: str = option(
        "moldau.audit.dir", "", doc="The directory of the audit log's files. If empty, none are written."
    )
    topic: str = option(
        "moldau.audit.topic",
        "",
        doc="A topic for the events of the audit log, which is created if it does not exist. If empty, none is used.",
    )
    authentication: str = option(
        "moldau.audit.authentication",
        ALL,
        choices=(OFF, FAILURES, ALL),
        doc="Which logins are in the audit log.",
    )
    authorization: str = option(
        "moldau.audit.authorization",
        DENIED,
        choices=(OFF, DENIED, ALL),
        doc="Which decisions of the authorizer are in the audit log. denied: denied requests. all: also permitted "
        "reads and writes of topics.",
    )
    access_topics: str = option(
        ACCESS_TOPICS,
        ".*",
        check=_pattern_problem,
        doc="A regular expression for the topics whose permitted reads and writes are logged. It must match the whole "
        "name, including a tenant's prefix.",
    )
    access_interval_ms: int = option(
        "moldau.audit.authorization.interval.ms",
        3_600_000,
        at_least=1000,
        at_most=DAY_MS,
        doc="A broker logs one permitted read and one permitted write per user, address and topic in this time.",
    )
    logs_origins: bool = option(
        LOG_ORIGINS,
        False,
        doc="Whether a log of permitted reads and writes also records from which topics each topic is derived. The "
        "report for a topic then includes the readers of its copies.",
    )
    administration: str = option(
        "moldau.audit.administration",
        CHANGES,
        choices=(OFF, CHANGES, ALL),
        doc="Which administrative requests are in the audit log: those that change something, or all.",
    )
    when_full: str = option(
        "moldau.audit.when.full",
        DROP,
        choices=(DROP, REFUSE),
        doc="What happens if events arrive faster than they can be written. drop: events are dropped and counted. "
        "refuse: logins and administrative requests are refused. Produce and Fetch requests never wait.",
    )
    queue_bytes_max: int = option(
        "moldau.audit.queue.bytes.max",
        8 * MIB,
        at_least=64 * KIB,
        doc="The maximum number of bytes of events that wait to be written. Denials and failed logins may use half of "
        "it. Permitted reads and writes wait in a second queue of this size.",
    )
    file_bytes_max: int = option(
        "moldau.audit.file.bytes.max",
        64 * MIB,
        at_least=64 * KIB,
        doc="The approximate maximum size of a file of the audit log.",
    )
    bytes_max: int = option(
        "moldau.audit.bytes.max",
        4 * GIB,
        at_least=MIB,
        doc="The maximum size of all files of the audit log together. Above it the oldest are deleted.",
    )
    refusals_per_minute_max: int = option(
        "moldau.audit.refusals.per.minute.max",
        1000,
        at_least=1,
        doc="The maximum number of denials and failed logins that are logged per address and minute. The others are "
        "counted in one event.",
    )

    @property
    def enabled(self) -> bool:
        return bool(self.directory or self.topic)

    def check(self, *, has_authorizer: bool) -> None:
        """Raise ConfigError if reads and writes are to be logged, but other settings prevent that."""
        if self.authorization != ALL:
            return
        if not self.enabled:
            raise ConfigError("moldau.audit.authorization=all needs moldau.audit.dir or moldau.audit.topic")
        if not has_authorizer:
            raise ConfigError(
                "moldau.audit.authorization=all logs the authorizer's decisions: set authorizer.class.name, and "
                "allow.everyone.if.no.acl.found=true if you use no ACLs"
            )
