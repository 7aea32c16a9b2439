"""Keeps the `moldau.` headers of captured records correct as the records pass through transforms.

A sink may delete the rows that are missing from a snapshot, but only if ordinary deletes reach that sink. A record's
snapshot header therefore lists the forms in which deletes arrive: as events, as tombstones, or both. If a transform may
drop one of these forms, that form is removed from the list. If no form is left, the header says `kept`, and the sink
keeps the rows.

Each transform declares what it does to deletes. Testing a transform with an artificial delete would not work: user code
may have side effects, and a filter may pass one delete and drop the next.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import cache, partial
from operator import attrgetter

import msgspec

from moldau.connect.source_texts import Texts, find_texts
from moldau.connect.transforms.base import Outcome, Record
from moldau.connect.transforms.kafka.predicates import RecordIsTombstone, TopicNameMatches
from moldau.connect.transforms.kafka.routing import Filter
from moldau.connect.transforms.line_decisions import Apply, records_of
from moldau.connect.transforms.renamed_fields import RenamedFields
from moldau.connect.transforms.step import Step
from moldau.serialization.changes.headers import TEXTS_HEADER
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import (
    READS_CASCADES,
    RENAMES_HEADER,
    SNAPSHOT_HEADER,
    Deletes,
    SnapshotMark,
    SnapshotState,
    find_mark,
    with_deletes,
)
from moldau.serialization.repeated_records import REPEATED_HEADER, REPEATED_TABLE

logger = logging.getLogger("moldau.connect")

_HEADERS = attrgetter("headers")
_NAMES = (SNAPSHOT_HEADER, REPEATED_HEADER, READS_CASCADES[0], TEXTS_HEADER, RENAMES_HEADER)


def has_marks(records: Iterable[Record]) -> bool:
    """Return whether any record has a change data capture header that the transforms must keep correct."""
    lists = (headers for headers in filter(None, map(_HEADERS, records)) if not isinstance(headers, dict))
    return any(name in _NAMES for headers in lists for name, _ in headers)


def deletes_after(step: Step, topic: str, forms: Deletes) -> Deletes | None:
    """Return the forms (events, tombstones) that a topic's deletes have after a transform step.

    `forms` are their forms before the step. Return None if the result may differ from one delete to the next.
    """
    transform = step.transform
    predicate = step.predicate
    is_by_topic = isinstance(predicate, TopicNameMatches)
    if step.passes_deletes or (is_by_topic and not step.applies_to(Record(topic, None))):
        return forms
    if step.is_user_code:
        return None
    if predicate is None or is_by_topic:
        return transform.deletes_after(forms)
    if isinstance(predicate, RecordIsTombstone) and (isinstance(transform, Filter) or not transform.filters):
        selected = forms & (Deletes.EVENT if step.negate else Deletes.TOMBSTONE)
        after = transform.deletes_after(selected)
        return None if after is None else after | (forms & ~selected)
    after = None if transform.filters else transform.deletes_after(forms)
    return None if after is None else after & forms or None


class MarkedStep:
    """Applies one transform step to change data capture records, and keeps their `moldau.` headers correct."""

    def __init__(self, step: Step) -> None:
        self._step = step
        self._keeps_values = not step.is_user_code and (step.transform.keeps_values or step.transform.on_key)
        self._renamed = RenamedFields(step)
        self._lost_texts: set[tuple[str, str]] = set()  # the (topic, field) pairs that have already caused a warning
        self._repeated_topics: set[str] = set()
        self._deletes_after = cache(partial(deletes_after, step))
        # Ensures one warning per snapshot. Maps each topic to the id of the last reported snapshot.
        self._warned: dict[str, int] = {}

    def apply(self, apply: Apply, record: Record) -> Outcome:
        """Transform a change data capture record with `apply`, and keep its `moldau.` headers correct.

        `apply` checks the transform's predicate itself. A capture connector sometimes sends a row a second time. Such a
        row is dropped if the transform would make it look like a new event.
        """
        step = self._step
        mark = find_mark(record.headers)
        repeated = next((header for header in record.headers if header[0] == REPEATED_HEADER), None)
        if repeated is not None and not step.transform.takes_repeated_rows and step.applies_to(record):
            step.transform.counts["skipped_repeated_rows"] += mark is None or not mark.carrier
            if repeated == REPEATED_TABLE and record.topic not in self._repeated_topics:
                self._repeated_topics.add(record.topic)
                logger.warning(
                    "The transform %s skips the rows of %s that are captured again. If some rows never produced an "
                    "event, insert them into the source again. Avoid %s: it would send every row",
                    step.name,
                    record.topic,
                    snapshot_command(),
                )
            return None
        if not self._keeps_values and (texts := find_texts(record.headers)) and step.applies_to(record):
            self._filter_texts(record, texts)
        if READS_CASCADES in record.headers and not self._deletes_after(record.topic, Deletes.BOTH):
            # The header READS_CASCADES tells the sink not to cascade a delete, because a snapshot will remove the child
            # rows. But snapshots remove no rows if a transform may drop deletes. Remove the header, so that the target
            # database cascades the delete.
            record.headers = [header for header in record.headers if header != READS_CASCADES]
        if mark is not None and mark.state is not SnapshotState.KEPT:
            forms = self._deletes_after(record.topic, mark.deletes)
            if not forms:
                self._warn(mark, is_certain=forms is not None)
            if forms != mark.deletes:
                record.headers = with_deletes(record.headers, forms or Deletes.NONE)
            if mark.carrier:
                return self._carried(apply, record) if forms else None
        self._renamed.check(record)
        outcome = apply(record)
        if repeated is not None and step.is_user_code:  # restore the header, which user code may have dropped
            for result in records_of(outcome):
                if repeated not in result.headers:
                    result.headers = [*result.headers, repeated]
        return outcome

    def _filter_texts(self, record: Record, texts: Texts) -> None:
        """Update the header `moldau.texts`, which holds the database's original values of some fields.

        Remove every field that the step may change. Otherwise, the header would still carry data that the step removes.
        """
        step = self._step
        kept = {
            name: text
            for name, text in texts.items()
            if not step.is_user_code and step.transform.keeps_field(record, name)
        }
        others = [header for header in record.headers if header[0] != TEXTS_HEADER]
        record.headers = [*others, (TEXTS_HEADER, msgspec.json.encode(kept))] if kept else others
        for name in texts.keys() - kept.keys() - {*step.transform.removed_by_name}:
            if (record.topic, name) not in self._lost_texts:
                self._lost_texts.add((record.topic, name))
                logger.warning(
                    "The field %s in %s cannot hold a value of its source, such as a zero date or an interval of "
                    "months. Sinks will not get the original value, because the transform %s may change that field",
                    name,
                    record.topic,
                    step.name,
                )

    def _carried(self, apply: Apply, carrier: Record) -> Outcome:
        """Transform the artificial delete that tells sinks that a table is empty. Warn if the step drops it.

        If the step drops only tombstones, and this delete is a tombstone, the step is bypassed. Such a step passes
        ordinary delete events, so the user does want the sinks to delete rows.
        """
        if carrier.value is None and self._deletes_after(carrier.topic, Deletes.TOMBSTONE) == Deletes.NONE:
            return carrier
        topic = carrier.topic
        has_key = carrier.key is not None
        try:
            outcome = apply(carrier)
        except Exception:  # noqa: BLE001 - an artificial delete must not fail the task
            outcome = None
        if not outcome and has_key:
            logger.warning(
                "The transform %s drops or rejects the delete event that marks the source of %s as empty. Target "
                "tables keep their rows until the source table changes again",
                self._step.name,
                topic,
            )
        return outcome

    def _warn(self, mark: SnapshotMark, *, is_certain: bool) -> None:
        """Warn once per snapshot that the step may drop deletes. Target tables would then keep deleted rows."""
        if not (mark.is_counted or mark.carrier) or self._warned.get(mark.topic) == mark.id:
            return
        self._warned[mark.topic] = mark.id
        if is_certain:
            logger.warning(
                "The transform %s drops or rewrites deletes, so sinks of %s cannot delete or mark rows that were "
                "removed without a delete event. Run `moldau connect verify` to list such rows",
                self._step.name,
                mark.topic,
            )
        else:
            logger.warning(
                "The transform %s may drop deletes, so copies of %s keep the rows that are gone from the source. If "
                "it passes all deletes on, set transforms.%s.passes.deletes=true, and run %s",
                self._step.name,
                mark.topic,
                self._step.name,
                snapshot_command(table=mark.topic),
            )
