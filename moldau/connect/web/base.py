"""The base of the HTTP, OTLP and Elasticsearch sinks, which queues records and sends them in requests.

The response decides what happens to a failed request:

- A timeout, a rate limit or a server error is retried.
- An error about the request as a whole, such as 401 or 404, fails the task and skips no record.
- After any other 4xx, the request is halved until the bad records are found. 413 also lowers the size limit.

Only one request is in flight at a time, so records stay in order. The request runs in its own thread. The task can
therefore convert the next records meanwhile, and an unresponsive server never blocks it.

A record leaves the queue only when it is accepted or skipped. Before the task fails, the accepted records are
committed, so that a restart does not repeat them.
"""

from __future__ import annotations

import logging
import math
import re
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from http import HTTPStatus
from typing import Any, ClassVar, NamedTuple

import msgspec

from moldau.connect.batching import BatchingSink, Reject, TargetUnavailable, TopicUnavailable
from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.records import Offsets, Schema, SinkRecord, TopicPartition
from moldau.connect.retries import RetryPolicy
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.settings import Setting
from moldau.connect.traced_sink import TracedSink
from moldau.connect.web.endpoint import Endpoint, NoResponse, retry_after_s
from moldau.connect.web.settings import ConnectionSettings
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.net.http_client import HttpResponse

_TICK_S = 3.0  # The time limit of one `tick`, so that a slow server cannot keep the task from pausing.
_SLICE_S = 0.1  # how often to check for an interrupt while waiting
_DRAIN_MAX_S = 120.0  # the time limit for sending the queue at a stop; well below max.poll.interval.ms
_LOGIN = "check the credentials and their rights"
_URL = "check the URL"
# Each of these statuses fails the task with the given advice. They are not caused by a bad record, so skipping the
# rejected records would drop all data.
_ADVICE = {
    **dict.fromkeys((401, 402, 403, 407, 440, 498), _LOGIN),
    **dict.fromkeys((404, 410, 414, 421, 426), _URL),
    **dict.fromkeys((405, 406, 411, 415, 417, 428, 431), "check the method, the format and the headers"),
    # These statuses are specific to nginx.
    **dict.fromkeys((494, 495, 496, 497), "check the headers, the client certificate and the scheme"),
    **dict.fromkeys(range(300, 400), "redirects are not followed, so configure the final URL"),
}
# Matches the 400 responses that a web server or proxy sends before the request reaches the application.
_PROXY_ERROR = re.compile(
    rb"plain HTTP request was sent|speaking plain HTTP|sent an HTTP request to an HTTPS server"
    rb"|required SSL certificate|SSL certificate error|Invalid Hostname|Cookie Too Large|header field exceeds"
)
# After this many consecutive retries, the sink reports its topic as unavailable, so that other topics can continue.
_TOPIC_RETRIES = 6
_SUSPICIOUS_REJECTIONS = 10  # warn after this many consecutive rejected records


class Invalid(Exception):
    """A record cannot be encoded for this target."""


class Item(msgspec.Struct, gc=False):
    """An encoded record in the queue. `route` is its destination, in a form that the subclass defines."""

    payload: bytes
    route: Any
    record: SinkRecord
    index: int  # the record's index in the list that was passed to `put`
    reject: Reject
    # Why the record was rejected. The task fails once this item reaches the front of the queue.
    error: str | None = None


class Limits(NamedTuple):
    """The maximum size of one request."""

    records: int
    bytes: int


def json_line(value: Any, schema: Schema | None) -> bytes:
    """Encode a value as one line of JSON, or raise ConversionFailed."""
    # Line breaks can occur only as whitespace in JSON that was already encoded, so replacing them is safe.
    return to_json(value, True, schema).replace(b"\n", b" ")


def is_web_page(response: HttpResponse) -> bool:
    return bool(response.body) and response.headers.get("Content-Type", "").lower().startswith("text/html")


def _is_deferral(response: HttpResponse) -> bool:
    """Return whether the response is a 4xx with Retry-After, so that the same request can succeed later.

    Gateways send such a response for an exhausted quota. The statuses in `_ADVICE` do not count.
    """
    status = response.status
    return status // 100 == 4 and status not in _ADVICE and retry_after_s(response) is not None


class WebSink(TracedSink, ConnectionSettings, BatchingSink, ABC):
    """A sink that sends batches over HTTP. Subclasses encode records, send requests and read responses."""

    linger_ms = Setting(
        "linger.ms", int, 0, least=0, doc="How long a batch that is not full waits for more records, to within 250 ms."
    )
    max_retries = Setting(
        "max.retries",
        int,
        None,
        least=0,
        doc="The retries in a row after which the task fails and restarts. By default there is no limit.",
    )
    backoff_ms = Setting(
        "retry.backoff.ms", int, 100, least=0, doc="The wait before the first retry. It then doubles, with jitter."
    )
    backoff_max_ms = Setting("retry.backoff.max.ms", int, 10_000, least=1, doc="The longest wait between retries.")
    flush_ms = Setting(
        "flush.timeout.ms",
        int,
        10_000,
        least=0,
        doc="How long to keep sending at a stop, pause or rebalance, up to two minutes. The rest stays in the topic.",
    )

    exact_numbers = True
    omits_placeholders = True
    # Some of these statuses are nonstandard. 420 is a rate limit, and proxies use 444, 460 and 499 for a closed
    # connection.
    retryable: ClassVar[frozenset[int]] = frozenset({408, 420, 423, 425, 429, 444, 460, 499, *range(500, 600)})
    mixes_routes: ClassVar[bool] = True  # whether one request may have items of several routes
    sends_web_pages: ClassVar[bool] = False  # whether the target itself may reject a record with an HTML page
    endpoint: Endpoint
    has_topic_urls = False  # whether topics have their own URLs, which can fail separately
    _fatal: ConnectorTaskFailed | TopicUnavailable | None
    _is_started = False

    @abstractmethod
    def connect(self) -> tuple[Endpoint, Limits]:
        """Create the endpoint and the request limits when the task starts, without sending anything."""

    @abstractmethod
    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, Any] | None:
        """Return a record's payload and destination, or None to leave the record out.

        Transforms may turn one Kafka message into several records. `part` is this record's index among them. Raise
        Invalid or ConversionFailed for a bad record.
        """

    @abstractmethod
    def send(self, items: Sequence[Item]) -> HttpResponse:
        """Send the items in one request, or raise TargetUnavailable or ConnectorTaskFailed.

        This method runs in the request's own thread.
        """

    def accepted(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        """Process a 2xx response, and return (items that stay queued, error message or None).

        If there is an error message, the retry waits for the backoff time.
        """
        del items, response
        return [], None

    def skips(self, item: Item, why: str, *, was_sent: bool) -> bool:
        """Skip a bad record if the settings allow that, and return whether it was skipped."""
        del was_sent
        if self.skips_bad_records:
            item.reject(item.index, why)
        return self.skips_bad_records

    def blames_records(self, response: HttpResponse) -> bool:
        """Return whether the response rejects some record in the request, rather than the request itself."""
        status = response.status
        if self._is_from_proxy(response):
            return False
        return status // 100 == 4 and not (status in WebSink.retryable or status in _ADVICE or _is_deferral(response))

    def start(self) -> None:
        self.reminders = LogLimiter(logging.getLogger("moldau.connect"), interval_ms=60_000)
        self.endpoint, self._limits = self.connect()
        self._interrupted = threading.Event()
        self._reset()
        self._is_started = True

    def put(self, records: Sequence[SinkRecord]) -> None:
        """Encode the records, and queue them for the sink's next HTTP requests."""
        if not self._queue:
            self._linger_until_s = time.monotonic() + self.linger_ms / 1000
        for item in self._items(records):
            self._queue.append(item)
            self._queued_bytes += len(item.payload)

    def tick(self) -> bool:
        """Send the requests that are due. Return True to ask for a commit before the task fails."""
        self._fail_if_committed()
        self._pump(_TICK_S, draining=False)
        self.gauges["queued_records"] = len(self._queue) + len(self._sent)
        if self._is_failing():
            return True  # Commit the accepted records before failing, or each restart would send them again.
        self._report_waiting(self._is_full())
        return False

    def flush(self, written: Offsets) -> Offsets:
        """Return the offsets that are safe to commit. When the task is draining, first try to send the queue."""
        self._fail_if_committed()
        if self.draining:
            self._pump(min(self.flush_ms / 1000, _DRAIN_MAX_S), draining=True)
        self._is_committed = self._is_failing()
        if self.draining and self.once and not self._is_committed:
            self._report_waiting(bool(self._queue or self._sent))
        safe = dict(written)
        for item in (*self._sent, *self._queue):
            place = item.record.origin
            safe[place] = min(safe[place], item.record.offset)
        return safe

    def finish(self) -> None:
        self._fail_if_committed()

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        del partitions  # a rebalance always revokes all partitions
        self._disconnect()
        self._reset()

    def interrupt(self) -> None:
        if self._is_started:
            self._interrupted.set()

    def stop(self) -> None:
        if self._is_started:
            self._disconnect()

    def leftover(self, item: Item, why: str, *, was_sent: bool = True) -> list[Item]:
        """Handle a bad record, and return the items that must stay in the queue.

        If the record may be skipped, the result is empty. Otherwise it has the item, marked with the error that will
        fail the task.
        """
        if self.skips(item, why, was_sent=was_sent):
            return []
        item.error = why
        return [item]

    def split(self, items: Sequence[Item]) -> None:
        """Arrange for these items to be sent again in two halves. The caller must keep them queued."""
        self._sizes += [len(items) - len(items) // 2, len(items) // 2]

    def fail_after_commit(self, why: str) -> None:
        """Stop sending. Fail the task once the offsets of all accepted and skipped records are committed."""
        self._fatal = ConnectorTaskFailed(why)

    def send_next_alone(self) -> None:
        """Limit the next request to one item."""
        self._sizes.append(1)

    def require_success(self, response: HttpResponse) -> None:
        """Check for a 2xx status. Raise TargetUnavailable if a retry may help, or else ConnectorTaskFailed."""
        if response.status // 100 == 2:
            return
        why = self.endpoint.describe(response)
        if response.status in self.retryable or _is_deferral(response):
            self.endpoint.rotate()
            raise TargetUnavailable(why, retry_after_s(response))
        advice = "check the URL, its scheme and any proxy" if self._is_from_proxy(response) else "check the server"
        raise ConnectorTaskFailed(f"{why}; {_ADVICE.get(response.status, advice)}. No record was skipped")

    def _is_from_proxy(self, response: HttpResponse) -> bool:
        """Return whether a 400 response comes from a proxy or web server, rather than from the target."""
        if response.status != HTTPStatus.BAD_REQUEST or "json" in response.headers.get("Content-Type", ""):
            return False
        return _PROXY_ERROR.search(response.body, 0, 512) is not None or (
            is_web_page(response) and not self.sends_web_pages
        )

    def _disconnect(self) -> None:
        self.endpoint.close()
        if self._response is not None:  # the running request is abandoned, and its records are read again
            self._response.add_done_callback(lambda _: self.endpoint.close())

    def _reset(self) -> None:
        """Clear the HTTP sink's queue, its current request and its retry state."""
        self._queue: deque[Item] = deque()
        self._queued_bytes = 0
        self._linger_until_s = 0.0
        # The number of items for each of the next requests, after a request was split or must be retried. The last
        # entry is used first.
        self._sizes: list[int] = []
        self._sent: list[Item] = []
        self._response: Future[HttpResponse] | None = None
        self._retries = RetryPolicy(max(self.backoff_ms, 1), self.backoff_max_ms, self.max_retries)
        self._rejections = 0  # the number of records that were rejected since the last successful request
        self._fatal = None
        # Whether the records before a failure have been committed. The task fails only after that commit.
        self._is_committed = False

    def _items(self, records: Sequence[SinkRecord]) -> Iterator[Item]:
        """Encode the records and yield their queue items. A bad record is skipped or yielded with its error."""
        part = 0
        last = None
        for index, record in enumerate(records):
            is_same = last is not None and record.offset == last.offset and record.origin == last.origin
            part = part + 1 if is_same else 0
            last = record
            try:
                encoded = self.encode(record, part)
            except (Invalid, ConversionFailed, UnicodeEncodeError, RecursionError) as error:
                why = "it is nested too deeply" if isinstance(error, RecursionError) else str(error)
                yield from self.leftover(Item(b"", None, record, index, self.reject), why, was_sent=False)
                continue
            if encoded is not None:
                yield Item(*encoded, record, index, self.reject)

    def _is_full(self) -> bool:
        return len(self._queue) >= self._limits.records or self._queued_bytes >= self._limits.bytes

    def _is_failing(self) -> bool:
        """Return whether the task must fail, because of a fatal error or a bad record at the head of the queue."""
        return self._fatal is not None or (not self._sent and bool(self._queue) and self._queue[0].error is not None)

    def _fail_if_committed(self) -> None:
        """Raise the pending failure once all records before it have been committed."""
        if self._is_committed:
            if self._fatal is not None:
                raise self._fatal
            item = self._queue[0]
            item.reject(item.index, item.error or "")

    def _report_waiting(self, has_backlog: bool) -> None:
        """Raise TargetUnavailable if a retry is pending or records are piling up, so that the worker reads no more."""
        if self._retries.error:
            raise TargetUnavailable(str(self._retries.error), max(self._retries.left_s, _SLICE_S))
        if has_backlog:
            raise TargetUnavailable(f"{self.endpoint.name} takes records more slowly than they come", 0)

    def _pump(self, longest_s: float, *, draining: bool) -> None:
        """Send due requests and process their responses, for up to `longest_s` seconds or until one fails.

        Wait for a response only if the sink is draining or retrying, or if the queue holds another full request.
        """
        deadline = time.monotonic() + longest_s
        if draining:
            # When stopping, skip the backoff, but still respect the server's Retry-After.
            self._retries.due_s = self._retries.allowed_s
        while not self._is_failing():
            now_s = time.monotonic()
            is_urgent = draining or bool(self._retries.error or self._sizes) or self._is_full()
            is_due = is_urgent or now_s >= self._linger_until_s
            if self._response is not None:
                if not self._await(self._response, deadline if is_urgent else now_s):
                    return
                self._finish(self._response)
            elif self._queue and is_due and not self._retries.left_s and now_s <= deadline:
                self._begin()
            else:
                return

    def _await(self, response: Future[HttpResponse], deadline: float) -> bool:
        """Wait for the response until the deadline or an interrupt, and return whether it has arrived."""
        while not response.done() and (left_s := deadline - time.monotonic()) > 0 and not self._interrupted.is_set():
            wait([response], min(left_s, _SLICE_S))
        return response.done()

    def _begin(self) -> None:
        """Take as many items from the queue as fit in one request, and send them in a new thread."""
        most = self._sizes.pop() if self._sizes else self._limits.records
        queue = self._queue
        route = self._queue[0].route
        items: list[Item] = []
        size = 0
        while queue and len(items) < most and queue[0].error is None:
            more = len(queue[0].payload) + 1  # with a separator
            if items and (size + more >= self._limits.bytes or not (self.mixes_routes or queue[0].route == route)):
                break
            items.append(queue.popleft())
            size += more
        self._queued_bytes -= size - len(items)
        response: Future[HttpResponse] = Future()

        def run() -> None:
            try:
                with self.request_span(self.name, (item.record for item in items)):
                    result = self.send(items)
                response.set_result(result)
            except BaseException as error:  # noqa: BLE001 - raised again in the task's thread
                response.set_exception(error)

        self._sent = items
        self._response = response
        threading.Thread(target=run, name=f"{self.name}-request", daemon=True).start()

    def _finish(self, future: Future[HttpResponse]) -> None:
        """Process a finished request, and put the items that need another attempt back at the front of the queue."""
        items = left = self._sent
        self.counts["requests"] += 1
        try:
            left, why = self._read(items, future.result())
            if why is None or len(left) < len(items):
                self._retries.reset()
            if why is not None:
                self._wait(TargetUnavailable(why), is_partial=True)
        except TargetUnavailable as error:
            if isinstance(error, NoResponse) and self._retries.error and len(items) > 1:
                self.split(items)
            else:
                self._sizes.append(len(items))  # repeat the same request, so that a server can deduplicate it
            self._wait(error, is_partial=self.has_topic_urls and future.exception() is None)
        except ConnectorTaskFailed as error:
            self._fatal = error
        self._sent = []
        self._response = None
        self._queue.extendleft(reversed(left))
        self._queued_bytes += sum(len(item.payload) for item in left)
        if not self._queue:
            self._sizes.clear()

    def _read(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        """Interpret a response, and return (items that stay queued, error message or None).

        An error message makes the retry wait for the backoff time. If the server rejects a record without saying which,
        the next requests are made smaller to find it.
        """
        if not self.blames_records(response):
            self.require_success(response)
            self._rejections = 0
            return self.accepted(items, response)
        if len(items) == 1:
            why = self.endpoint.describe(response)
            self._rejections = self._rejections + 1
            if self._rejections >= _SUSPICIOUS_REJECTIONS:
                message = "%s: the last %d records were all rejected, so the cause may be in the server: %s"
                self.reminders.warn(message, self.name, self._rejections, why)
            return self.leftover(items[0], why), None
        if response.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:  # keep below the server's limit from now on
            half = math.ceil(sum(len(item.payload) + 1 for item in items) / 2)
            self._limits = Limits(self._limits.records, min(self._limits.bytes, half))
        else:
            self.split(items)
        return items, None

    def _wait(self, error: TargetUnavailable, *, is_partial: bool) -> None:
        """Schedule a retry, or prepare to fail if the retries are used up.

        `is_partial` says that the server is up and only some records fail, so it may still accept other topics.
        """
        may_hold = is_partial and self.has_several_topics and self.max_retries is None and not error.retry_after_s
        if may_hold and self._retries.tries >= _TOPIC_RETRIES:
            self._fatal = TopicUnavailable(str(error))
        elif self._retries.failed(error):
            self.counts["retried_requests"] += 1
        else:
            advice = "remove that setting to retry without a limit"
            self.fail_after_commit(f"{error}, after max.retries={self.max_retries}; {advice}")
