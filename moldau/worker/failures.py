"""Errors as a part reports them: with the record that caused them, bounded, and across a restart."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Generic, TypeVar

from msgspec import structs

from moldau.client.permissions import Permissions
from moldau.client.pipeline.last_report import LastReportFile
from moldau.client.pipeline.model import NodeState, PipelineError, RecordPosition
from moldau.client.pipeline.reports import ProgramReport, ProjectionReport, without_message
from moldau.core.base.errors import MoldauError
from moldau.security.acl import AclOperation
from moldau.security.redaction import Redactor

E = TypeVar("E", bound=BaseException)
R = TypeVar("R", ProgramReport, ProjectionReport)

RECENT_MAX = 10  # errors that are kept as examples, by task or by reason
MESSAGE_MAX = 1000  # characters

_CAUSE = "_moldau_cause"
_without_passwords = Redactor(())


def caused_by(error: E, record: RecordPosition | None, origin: str = "") -> E:
    """Attach the record to any exception, also to one of a user's function, whose type must stay as it is."""
    vars(error)[_CAUSE] = record, origin
    return error


def record_of(error: BaseException) -> RecordPosition | None:
    record: RecordPosition | None = vars(error).get(_CAUSE, (None, ""))[0]
    return record


def reported_error(message: str, record: RecordPosition | None = None, origin: str = "") -> PipelineError:
    """An error that occurs now."""
    return PipelineError(printable(message), time.time_ns() // 1_000_000, record, printable(origin))


def printable(text: str) -> str:
    """Bounded, and without lone surrogates, which JSON cannot hold."""
    return text[:MESSAGE_MAX].encode(errors="replace").decode()


def fatal_error(error: BaseException, message: str = "") -> PipelineError:
    """The error that stopped a task or a process."""
    record, origin = vars(error).get(_CAUSE, (None, ""))
    return replace(reported_error(message or _message(error), record, origin), fatal=True)


def _message(error: BaseException) -> str:
    if isinstance(error, MoldauError) or hasattr(error, "hint"):  # the latter is the command line's own
        return str(error)
    if error.args and hasattr(error.args[0], "str"):  # a KafkaException
        return str(error.args[0].str())
    return f"{type(error).__name__}: {error}"


def readable_errors(
    errors: list[PipelineError], inputs: list[str], caller: Permissions, joined: Sequence[str] = ()
) -> list[PipelineError]:
    """A message may quote a record, so it needs READ on its topic, or on all `inputs` if the record is not known.

    It needs READ on the `joined` topics too, because a join adds their fields to a record.
    """
    if not errors:
        return errors
    topics = {*inputs, *joined, *(error.record.topic for error in errors if error.record)}
    readable = set(caller.allowed_topics(AclOperation.READ, topics))
    return [
        _redacted(error)
        if readable.issuperset([*joined, *([error.record.topic] if error.record else inputs)])
        else without_message(error)
        for error in errors
    ]


def _redacted(error: PipelineError) -> PipelineError:
    return replace(error, message=_without_passwords(error.message))


class LastFailure(Generic[R]):
    """The error that ended the previous process on this HTTP port. See `moldau.client.pipeline`."""

    def __init__(self, port: int, kind: type[R]) -> None:
        self._file = LastReportFile(port)
        self.report: R = self._file.read(kind) or kind()
        self._error = next((error for error in self.report.errors if error.fatal), None)
        self._has_failed = False  # this process too: a request while it exits must not remove the new report

    def added_to(self, report: R, is_past: Callable[[RecordPosition | None], bool]) -> R:
        """The report, FAILED with the previous error until `is_past` says that its record is processed."""
        if (error := self._error) is None:
            return report
        if not self._has_failed and is_past(error.record):
            self.forget()
            return report
        return structs.replace(report, state=NodeState.FAILED, errors=[error, *report.errors])

    def forget(self) -> None:
        self._error = None
        self._file.remove()

    @contextmanager
    def recording(self, report: Callable[[], R] | None = None) -> Iterator[None]:
        """Store the report if the block raises. Without `report`, the previous process's is kept with the new error."""
        try:
            yield
        except Exception as error:
            self._has_failed = True
            last: R = self.report if report is None else report()
            self._error = fatal_error(error)
            errors = [self._error, *(each for each in last.errors if not each.fatal)]
            self._file.write(structs.replace(last, state=NodeState.FAILED, errors=list(map(_redacted, errors))))
            raise
