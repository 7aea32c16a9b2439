"""The `ElasticsearchSink` connector, which sends bulk requests and handles each item's result separately."""

from __future__ import annotations

import logging
import sys
from collections.abc import Sequence
from http import HTTPStatus

from moldau.connect.batching import TargetUnavailable
from moldau.connect.log_records import is_log_record
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.replicas import ReplicaSink
from moldau.connect.runtime.sink.captured_rows import PlaceholderFilter
from moldau.connect.runtime.sink.declarations import is_captured
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.base import Item, Limits, WebSink
from moldau.connect.web.elasticsearch.copied_indices import CopiedIndices
from moldau.connect.web.elasticsearch.copies import Copies
from moldau.connect.web.elasticsearch.documents import Action, Documents
from moldau.connect.web.elasticsearch.indices import Indices
from moldau.connect.web.elasticsearch.responses import (
    Result,
    Verdict,
    bulk_results,
    is_outage,
    request_error,
    setup_advice,
    verdict_of,
)
from moldau.connect.web.elasticsearch.settings import ElasticsearchSettings
from moldau.connect.web.elasticsearch.strict_mappings import StrictMappings
from moldau.connect.web.endpoint import Endpoint, retry_after_s
from moldau.connect.web.settings import secret_text
from moldau.core.net.http_client import HttpResponse
from moldau.serialization.repeated_records import CARRIER
from moldau.serialization.retractions import is_retraction

logger = logging.getLogger("moldau.connect")

_REPLACES = (
    "%s: %s replaces the document of an earlier record with the same key. To keep every record, set key.ignore=true; "
    "if this is intended, set key.ignore=false"
)
_OBJECT_CONFLICTS = ("must be of type object", "non object mapping", "as object, but found a concrete value")


class ElasticsearchSink(ElasticsearchSettings, WebSink, ReplicaSink):
    """Indexes records in Elasticsearch or OpenSearch, without duplicates."""

    reads_log_keys = True
    reads_history_epochs = True

    _copies: Copies | None = None
    _has_copies = False  # whether the current batch has records for a copy

    def connect(self) -> tuple[Endpoint, Limits]:
        endpoint = self._new_endpoint()
        self._indices = Indices(self, endpoint, self.require_success)
        return endpoint, Limits(self.batch_size, self.batch_bytes if self.batch_bytes >= 0 else sys.maxsize)

    def _new_endpoint(self) -> Endpoint:
        return Endpoint(
            self.servers,
            self.login() | self.headers(),
            self.tls_context,
            compresses=self.compresses,
            timeouts_ms=(self.connect_ms, self.read_ms),
            idle_ms=self.idle_ms,
            secrets=[secret_text(self.password), secret_text(self.api_key)],
        )

    def start(self) -> None:
        self._documents = Documents(self)
        self._strict = StrictMappings(self.name, self.counts)
        super().start()
        if self.keeps_replicas:
            self._start_copies()

    def _start_copies(self) -> None:
        """Ask the worker for the views, truncates and placeholders that copies need."""
        self.views = {}
        self.takes_truncates = True
        self.omits_placeholders = False
        self._placeholders = PlaceholderFilter(self.name, self.counts, in_envelopes=True)
        self._copied = CopiedIndices(self._indices)
        # The task's thread has its own connection, because a bulk request may be running in another thread.
        lookups = CopiedIndices(Indices(self, self._new_endpoint(), self.require_success), self._copied.states)
        self._copies = Copies(sink=self, settings=self, indices=lookups)

    def stop(self) -> None:
        super().stop()
        if self._copies is not None:
            self._copies.indices.close()

    @property
    def keeps_replicas(self) -> bool:
        return self.follows_declarations and self.allows_copies

    def replica_for(self, record: SinkRecord) -> str | None:
        return self._copies.index_for(record) if self._copies and is_captured(record) else None

    def replica_of(self, topic: str, *, is_declared: bool) -> str | None:
        return self._copies.index_of_empty(topic) if self._copies and is_declared else None

    def mark_incomplete(self, replica: str, partition: int, snapshot: int) -> None:
        del partition
        assert self._copies is not None
        self._copies.indices.mark_incomplete(replica, snapshot)

    def differences(self) -> str:
        return self._copies.differences() if self._copies else ""

    def put(self, records: Sequence[SinkRecord]) -> None:
        # Look up all indices first, so that an outage leaves none of the records queued.
        self._has_copies = self._copies is not None and self._copies.look_up(records)
        if self._copies is not None and not self._has_copies:
            records = self._placeholders.filtered(records)
        super().put(records)

    def takes_repeated_rows(self, topic: str) -> bool:
        """Return whether a row that is sent again replaces its document, instead of adding a duplicate."""
        appends = self.is_stream or self.generates_ids or "${timestamp}" in self.name_format
        return not (appends or self.ignores_keys or topic in self.keyless_topics)

    def keeps_history(self, topic: str) -> bool:
        return self.ignores_keys is not False and not self.takes_repeated_rows(topic)

    def applies_revision(self, record: SinkRecord) -> bool:
        """Return whether a correction reaches the document of its result, because both have the key as their id."""
        return self.takes_repeated_rows(record.topic) and self._documents.is_keyed(record)

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        self._documents.use_topic_ids(self.topic_ids)
        return super().open(partitions)

    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, Action] | None:
        """Encode a record as an Elasticsearch bulk action. Return None for an ignored tombstone."""
        epoch = self.history_epochs.get((*record.origin, record.offset), 0) if self.history_epochs else 0
        if self._copies is not None and self._has_copies:
            if self._copies.index_for(record) is not None:
                return self._copies.encode(record, epoch)
            (record,) = self._placeholders.filtered([record])
        if record.headers and CARRIER in record.headers:
            return None
        if (
            record.headers
            and self.handles_revisions
            and is_retraction(record.headers)
            and self.applies_revision(record)
        ):
            return self._documents.deletion(record, epoch)
        encoded = self._documents.encode(record, part, epoch)
        if encoded is None:
            self.counts["ignored_tombstones"] += 1
        elif self._strict.unmapped and self._may_omit_fields(record):
            return self._strict.fitted(*encoded), encoded[1]
        return encoded

    def send(self, items: Sequence[Item]) -> HttpResponse:
        for item in items:
            if not item.route.is_copy:
                self._indices.prepare(item.route)
        if self._copies is not None:
            self._copied.prepare(item.route for item in items if item.route.is_copy)
        body = b"\n".join([item.payload for item in items]) + b"\n"
        response = self.endpoint.request("POST", "/_bulk", body, "application/x-ndjson")
        error = request_error(response)
        if is_outage(error):
            raise TargetUnavailable(self.endpoint.describe(response), retry_after_s(response))
        if advice := setup_advice(error):
            raise ConnectorTaskFailed(f"{self.endpoint.describe(response)}; {advice}. No record was skipped")
        if self._copies is not None and response.status == HTTPStatus.OK:
            self._copied.remove_gone_rows(item.route for item in items)
        return response

    def accepted(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        """Process the result of each item in a bulk response.

        Return the items that stay queued, and an error message or None. With a message, the caller waits for the
        backoff time before it retries. Raise ConnectorTaskFailed for a wrong setup.
        """
        results = bulk_results(response)
        if len(results) != len(items):
            raise ConnectorTaskFailed(f"{self.endpoint.describe(response)}; expected a bulk response: check the URL")
        verdicts = [verdict_of(item.route.kind, result) for item, result in zip(items, results, strict=True)]
        if Verdict.SETUP in verdicts:
            first = verdicts.index(Verdict.SETUP)
            text = self._describe(items[first], results[first])
            advice = setup_advice(results[first]) or "check the index and the rights"
            raise ConnectorTaskFailed(f"{text}; {advice}. No record was skipped")
        self._warn_of_replacements(items, results)
        left: list[Item] = []
        again: set[tuple[str, str | None]] = set()
        why = None
        for item, result, verdict in zip(items, results, verdicts, strict=True):
            action: Action = item.route
            # If a document is retried, its later changes are sent again too, to keep their order.
            is_retried = verdict is Verdict.RETRY or (again and action.id and (action.index, action.id) in again)
            if is_retried or (verdict is Verdict.MALFORMED and self._omit_unmapped_field(item, result)):
                again.add((action.index, action.id))
                left.append(item)
                why = why or (self._describe(item, result) if verdict is Verdict.RETRY else None)
            elif verdict is Verdict.MALFORMED:
                left += self.leftover(item, self._describe(item, result))
            elif verdict is Verdict.CONFLICT:
                self._count_conflict(item)
            elif verdict is Verdict.FAILURE_STORE:
                self._count_failure_store(item)
        return left, why

    def skips(self, item: Item, why: str, *, was_sent: bool) -> bool:
        """Skip a bad record if `errors.tolerance` or this sink's settings allow it. Return whether it was skipped."""
        if super().skips(item, why, was_sent=was_sent):
            return True
        if not (self.malformed != "fail" if was_sent else self.drops_invalid):
            return False
        self.counts["dropped_records"] += 1
        if self.malformed == "warn" and was_sent:
            logger.warning("%s drops %s: %s", self.name, _place(item), why)
        else:
            self._remind("%s drops %s; errors.tolerance=all and a dead letter queue would keep such records", item)
        return True

    def _may_omit_fields(self, record: SinkRecord) -> bool:
        return not self.requires_log_fields and record.value is not None and is_log_record(record)

    def _omit_unmapped_field(self, item: Item, result: Result) -> bool:
        """Remove or rename the log field that the mapping rejected. Return whether to send the item again.

        This cannot loop forever, because each field is renamed at most once and removed at most once.
        """
        shorter = self._strict.learn(item.payload, item.route, result) if self._may_omit_fields(item.record) else None
        item.payload = shorter or item.payload
        return shorter is not None

    def _describe(self, item: Item, result: Result) -> str:
        text = str(result.error)
        why = f"status {result.status} for {item.route.index}: {self.endpoint.excerpt(text)}"
        if self.dot_replacement is None and any(phrase in text for phrase in _OBJECT_CONFLICTS):
            return f"{why}; if a field name has dots, set field.name.dot.replacement=_"
        return why

    def _warn_of_replacements(self, items: Sequence[Item], results: Sequence[Result]) -> None:
        """Warn once if a record has overwritten a document with the same key and `key.ignore` is not set.

        A producer may use a file's name as the key, and then all the file's lines would become one document.
        """
        if self.ignores_keys is not None or _REPLACES in self.reminders.logged:
            return
        for item, result in zip(items, results, strict=True):
            action: Action = item.route
            if result.result == "updated" and action.is_keyed and action.kind == "index" and not action.is_copy:
                self._remind(_REPLACES, item)
                return

    def _count_failure_store(self, item: Item) -> None:
        """Count and report a document that the cluster has put into its failure store.

        The task does not fail, because the document is not lost. If the task failed, it would send the document again
        after its restart, and add a duplicate to the failure store.
        """
        self.counts["failure_store_documents"] += 1
        self._remind(
            "%s: the cluster rejects %s, and keeps it in the failure store; search STREAM::failures for the reason",
            item,
        )
        if self.skips_bad_records:
            item.reject(item.index, f"the document is in the failure store of {item.route.index}; see the reason there")

    def _count_conflict(self, item: Item) -> None:
        self.counts["version_conflicts"] += 1
        if item.route.kind != "create" and not self.version_header:
            self._remind(
                "%s: the index has a higher version than %s, so the record is skipped. This is normal after a "
                "restart. If the topic was recreated or got more partitions, set external.version.enable=false and "
                "reset the offsets",
                item,
            )

    def _remind(self, message: str, item: Item) -> None:
        """Log a warning about an item, at most once a minute for each message."""
        self.reminders.warn(message, self.name, _place(item))


def _place(item: Item) -> str:
    topic, partition = item.record.origin
    return f"{topic}-{partition}, offset {item.record.offset}"
