"""ElasticsearchSink: sends bulk requests, and decides for each item of the response what becomes of its record."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Sequence
from enum import Enum, auto
from http import HTTPStatus

import msgspec

from moldau.client.net.http_client import HttpResponse
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.base import Item, Limits, WebSink
from moldau.connect.web.elasticsearch.documents import Action, Documents
from moldau.connect.web.elasticsearch.indices import Indices
from moldau.connect.web.elasticsearch.settings import ElasticsearchSettings
from moldau.connect.web.endpoint import Endpoint
from moldau.connect.web.settings import secret_text

logger = logging.getLogger("moldau.connect")

_REMINDER_S = 60.0
# These have status 400 or 403, but say nothing about the document.
_PASSING = ("cluster_block_exception", "index_closed_exception", "maximum shards open", "maximum normal shards open")
_SETUP = {
    "only write ops with an op_type of create": "set data.stream.type, or external.resource.usage=DATASTREAM",
    "no write index is defined": "give the alias a write index",
    "pipeline with id": "create the ingest pipeline",
}
_REPLACES = (
    "%s: %s replaces the document of an earlier record with the same key. To keep every record, set key.ignore=true; "
    "if this is intended, set key.ignore=false"
)
_OBJECT_CONFLICTS = ("must be of type object", "non object mapping", "as object, but found a concrete value")


class _Cause(msgspec.Struct, gc=False):
    type: str = ""
    reason: str | None = None
    caused_by: _Cause | None = None

    def __str__(self) -> str:
        return f"{self.type}: {self.reason}" + (f" ({self.caused_by})" if self.caused_by else "")


class _Result(msgspec.Struct, gc=False):
    status: int
    error: _Cause | str | None = None


class _BulkResponse(msgspec.Struct):
    items: list[dict[str, _Result]]


class _Verdict(Enum):
    DONE = auto()
    CONFLICT = auto()  # the same or a newer document is there
    RETRY = auto()
    MALFORMED = auto()
    SETUP = auto()  # of the cluster or the connector: every document would fail


def _verdict(kind: str, result: _Result) -> _Verdict:
    status = result.status
    if status < HTTPStatus.MULTIPLE_CHOICES or (kind == "delete" and status == HTTPStatus.NOT_FOUND):
        return _Verdict.DONE
    if status == HTTPStatus.CONFLICT:
        return _Verdict.RETRY if kind == "update" else _Verdict.CONFLICT
    text = str(result.error)
    if "pars" in text.partition(":")[0]:  # such an error quotes the document, which may contain any of the words below
        return _Verdict.MALFORMED
    if status in WebSink.retryable or any(each in text for each in _PASSING):
        return _Verdict.RETRY
    if status in (401, 403, 404) or any(each in text for each in _SETUP):
        return _Verdict.SETUP
    return _Verdict.MALFORMED


class ElasticsearchSink(ElasticsearchSettings, WebSink):
    """Indexes records in Elasticsearch or OpenSearch, each of them once."""

    reads_log_keys = True

    def connect(self) -> tuple[Endpoint, Limits]:
        endpoint = Endpoint(
            self.servers,
            self.login() | self.headers(),
            self.tls_context,
            compresses=self.compresses,
            timeouts_ms=(self.connect_ms, self.read_ms),
            idle_ms=self.idle_ms,
            secrets=[secret_text(self.password), secret_text(self.api_key)],
        )
        self._indices = Indices(self, endpoint, self.require_success)
        return endpoint, Limits(self.batch_size, self.batch_bytes if self.batch_bytes >= 0 else sys.maxsize)

    def start(self) -> None:
        self._documents = Documents(self)
        self._warned_s: dict[str, float] = {}
        super().start()

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        self._documents.use_topic_ids(self.topic_ids)
        return super().open(partitions)

    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, Action] | None:
        encoded = self._documents.encode(record, part)
        if encoded is None:
            self.counts["ignored_tombstones"] += 1
        return encoded

    def send(self, items: Sequence[Item]) -> HttpResponse:
        for item in items:
            self._indices.prepare(item.route)
        body = b"\n".join([item.payload for item in items]) + b"\n"
        return self.endpoint.request("POST", "/_bulk", body, "application/x-ndjson")

    def accepted(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        results = self._results(response, len(items))
        verdicts = [_verdict(item.route.kind, result) for item, result in zip(items, results, strict=True)]
        if _Verdict.SETUP in verdicts:
            first = verdicts.index(_Verdict.SETUP)
            text = self._describe(items[first], results[first])
            advice = next((what for words, what in _SETUP.items() if words in text), "check the index and the rights")
            raise ConnectorTaskFailed(f"{text}; {advice}. No record was skipped")
        self._warn_of_replacements(items)
        left: list[Item] = []
        again: set[tuple[str, str | None]] = set()
        why = None
        for item, result, verdict in zip(items, results, verdicts, strict=True):
            action: Action = item.route
            # A later change of a document that is retried is repeated too, so that it stays the last one.
            if verdict is _Verdict.RETRY or (again and action.id and (action.index, action.id) in again):
                again.add((action.index, action.id))
                left.append(item)
                why = why or self._describe(item, result)
            elif verdict is _Verdict.MALFORMED:
                left += self.leftover(item, self._describe(item, result))
            elif verdict is _Verdict.CONFLICT:
                self._count_conflict(item)
        return left, why

    def skips(self, item: Item, why: str, *, was_sent: bool) -> bool:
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

    def _results(self, response: HttpResponse, number: int) -> list[_Result]:
        try:
            items = msgspec.json.decode(response.body, type=_BulkResponse).items
        except (msgspec.DecodeError, RecursionError):
            items = []
        results = [result for item in items for result in item.values()]
        if len(results) != number:
            raise ConnectorTaskFailed(f"{self.endpoint.describe(response)}; that is no bulk response: check the URL")
        return results

    def _describe(self, item: Item, result: _Result) -> str:
        text = str(result.error)
        why = f"status {result.status} for {item.route.index}: {self.endpoint.excerpt(text)}"
        if self.dot_replacement is None and any(each in text for each in _OBJECT_CONFLICTS):
            return f"{why}; if a field name has dots, set field.name.dot.replacement=_"
        return why

    def _warn_of_replacements(self, items: Sequence[Item]) -> None:
        """Once. A key may be only a file's name, and then all its lines would silently become one document."""
        if self.ignores_keys is not None or _REPLACES in self._warned_s:
            return
        seen: set[tuple[str, str]] = set()
        for item in items:
            action: Action = item.route
            if action.kind == "index" and action.id is not None:
                if (action.index, action.id) in seen:
                    self._remind(_REPLACES, item)
                    return
                seen.add((action.index, action.id))

    def _count_conflict(self, item: Item) -> None:
        self.counts["version_conflicts"] += 1
        if item.route.kind != "create" and not self.version_header:
            self._remind(
                "%s: the index has a higher version than %s and keeps it. That is normal after a restart. If the topic "
                "was created again or got more partitions, set external.version.enable=false and reset the offsets",
                item,
            )

    def _remind(self, message: str, item: Item) -> None:
        if time.monotonic() - self._warned_s.get(message, -math.inf) >= _REMINDER_S:
            self._warned_s[message] = time.monotonic()
            logger.warning(message, self.name, _place(item))


def _place(item: Item) -> str:
    topic, partition = item.record.origin
    return f"{topic}-{partition}, offset {item.record.offset}"
