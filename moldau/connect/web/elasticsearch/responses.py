"""The sink tells an outage from a wrong setup and from a bad document, by each item's status and error type.

- **An outage** is retried, together with later changes of the same document. The task's `trace` has the reason. Outages
  are 429, 5xx, a blocked or closed index, a blocked cluster, no shards left, a cancelled task, and too many script
  compilations.
- **A wrong setup** fails the task and skips nothing. That covers 401, 403, 404, an index that is a data stream, a
  missing pipeline or write index, an invalid index template, a full shard and required routing. It also covers a
  cluster that takes no index names in bulk requests, or is older than version 7.
- **409** means that the same or a newer document exists, and is counted as `version_conflicts`. An upsert is retried.
- **201 with `failure_store: used`** means that the cluster keeps the document in its failure store. The task warns,
  counts `failure_store_documents` and continues. With `errors.tolerance=all`, the record also goes to the dead letters.
- **A bad record** is any other failure, such as a mapping conflict, or an error of an ingest processor or script even
  with 500. Bad records that are skipped without `errors.tolerance=all` are counted as `dropped_records`.

Implementation:
The status alone does not: a full cluster responds with 400, and an ingest pipeline rejects a document with 500. A
reason may quote the document, so rules match only the types of errors and the beginnings of their reasons.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from http import HTTPStatus
from typing import Any

import msgspec

from moldau.client.net.http_client import HttpResponse
from moldau.connect.web.base import WebSink
from moldau.core.base.decoding import prepared

_OUTAGE_TYPES = frozenset(
    {
        *("cluster_block_exception", "index_create_block_exception", "index_closed_exception"),
        *("circuit_breaking_exception", "es_rejected_execution_exception", "rejected_execution_exception"),
        *("node_not_connected_exception", "node_disconnected_exception", "node_closed_exception"),
        *("connect_transport_exception", "receive_timeout_transport_exception", "no_shard_available_action_exception"),
        "task_cancelled_exception",
    }
)
_LIMIT_REACHED = re.compile(
    r"Validation Failed: \d+: this action would add \[\d+\] [\w ]*shards"
    r"|\[script\] Too many dynamic script compilations"
)
# Errors of ingest processors and scripts, which repeat for the same document although their status is 500.
_DOCUMENT_TYPES = frozenset(
    {
        *("fail_processor_exception", "ingest_processor_exception", "script_exception"),
        *("class_cast_exception", "null_pointer_exception", "arithmetic_exception", "date_time_exception"),
        *("illegal_argument_exception", "number_format_exception", "json_parse_exception"),
    }
)
# The next step, by the beginning of "TYPE: REASON". Every document of the index would get these errors.
_SETUP = {
    re.compile(pattern): advice
    for pattern, advice in {
        r"\w+: only write ops with an op_type of create": "set data.stream.type, or external.resource.usage=DATASTREAM",
        r"\w+: no write index is defined": "give the alias a write index",
        r"\w+: (Pipeline processor configured for non-existent|pipeline with id)": "create the ingest pipeline",
        r"\w+: Cycle detected for pipeline": "correct the ingest pipeline",
        r"\w+: Failed to parse mapping": "correct the index template",
        r"\w+: Number of documents in the (shard|index) cannot exceed": "roll over to a new index",
        r"\w+: Action/metadata line \[\d+\] contains an unknown parameter": "check the cluster's version",
        r"\w+: Validation Failed: 1: type is missing": "the sink needs Elasticsearch 7 or later, or OpenSearch",
        r"\w+: explicit index in bulk is not allowed": "set the cluster's rest.action.multi.allow_explicit_index",
        r"(illegal_argument|settings)_exception: (unknown setting \[|(?i:failed to parse) value \[[^]]*\] for setting "
        r"|Custom Analyzer \[|analyzer \[)": "correct the index template",
        r"validation_exception: ": "correct the index template or the cluster's settings",
        r"routing_missing_exception: ": "the sink sets no routing, so use an index that requires none",
    }.items()
}


class Cause(msgspec.Struct, gc=False):
    """An error of the cluster. The `header` of an ingest pipeline's error names the processor."""

    type: str = ""
    reason: str | None = None
    caused_by: Cause | None = None
    header: dict[str, Any] | None = None

    def __str__(self) -> str:
        return f"{self.type}: {self.reason}" + (f" ({self.caused_by})" if self.caused_by else "")


class Result(msgspec.Struct, gc=False):
    """An item of a bulk response, or the body of a request that failed."""

    status: int
    error: Cause | str | None = None
    result: str | None = None
    failure_store: str | None = None

    def causes(self) -> Iterator[Cause]:
        """The error and what caused it, from the outermost."""
        cause = Cause("error", self.error) if isinstance(self.error, str) else self.error
        while cause is not None:
            yield cause
            cause = cause.caused_by


class _BulkResponse(msgspec.Struct):
    items: list[dict[str, Result]]


class Verdict(Enum):
    """What becomes of the record of an item."""

    DONE = auto()
    FAILURE_STORE = auto()  # it is rejected, but the cluster keeps it beside the data stream
    CONFLICT = auto()  # the same or a newer document is there
    RETRY = auto()
    MALFORMED = auto()
    SETUP = auto()  # of the cluster or the connector: every document would fail


def bulk_results(response: HttpResponse) -> list[Result]:
    """Return the items of a bulk response, or none if it is another response."""
    try:
        items = msgspec.json.decode(response.body, type=prepared(_BulkResponse)).items
    except (msgspec.DecodeError, RecursionError):
        return []
    return [result for item in items for result in item.values()]


def request_error(response: HttpResponse) -> Result:
    """Return the error of a whole request. It has only the status if the response is not the cluster's own."""
    try:
        if response.status >= HTTPStatus.BAD_REQUEST:
            return msgspec.json.decode(response.body, type=prepared(Result))
    except (msgspec.DecodeError, RecursionError):
        pass
    return Result(response.status)


def is_outage(result: Result) -> bool:
    """Return whether the cluster takes no writes for now, whatever the status says."""
    return any(cause.type in _OUTAGE_TYPES or _LIMIT_REACHED.match(cause.reason or "") for cause in result.causes())


def setup_advice(result: Result) -> str | None:
    """Return the next step if the error is one of the setup."""
    texts = [f"{cause.type}: {cause.reason}" for cause in result.causes()]
    return next((advice for start, advice in _SETUP.items() if any(map(start.match, texts))), None)


def verdict_of(kind: str, result: Result) -> Verdict:
    """Decide about an item of a bulk response. `kind` is its action, such as "index"."""
    status = result.status
    if status < HTTPStatus.MULTIPLE_CHOICES:
        return Verdict.FAILURE_STORE if result.failure_store == "used" else Verdict.DONE
    if kind == "delete" and status == HTTPStatus.NOT_FOUND:
        return Verdict.DONE
    if status == HTTPStatus.CONFLICT:
        return Verdict.RETRY if kind == "update" else Verdict.CONFLICT
    if is_outage(result):
        return Verdict.RETRY
    if status in (401, 403, 404) or setup_advice(result):
        return Verdict.SETUP
    if status == HTTPStatus.INTERNAL_SERVER_ERROR and _blames_document(result):
        return Verdict.MALFORMED
    return Verdict.RETRY if status in WebSink.retryable else Verdict.MALFORMED


def _blames_document(result: Result) -> bool:
    """Only the outermost error counts: a failed shard or node may have any cause."""
    error = result.error
    return isinstance(error, Cause) and (
        error.type in _DOCUMENT_TYPES or "pars" in error.type or "processor_type" in (error.header or ())
    )
