"""The options of the audit log."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import GIB, KIB, MIB, option

OFF = "off"
ALL = "all"
FAILURES = "failures"
DENIED = "denied"
CHANGES = "changes"
DROP, REFUSE = "drop", "refuse"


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
        choices=(OFF, DENIED),
        doc="Whether denied requests are in the audit log.",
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
        "it.",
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
