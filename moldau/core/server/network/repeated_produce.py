"""Fast path for a connection that keeps sending single batches to one topic, one request at a time.

Such Produce requests differ only in their correlation id, partition and records. Once the general path has accepted a
request, that request becomes a template. Later requests are compared with the template's bytes instead of being decoded
and dispatched, which halves the interpreter's work.

This path only appends. The general path handles any request that differs or would be rejected. The template becomes
invalid when the dispatch table, the authorizer or the principal changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter_ns
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.log.partition_log import DirectoryWriter
from moldau.core.log.write_path.inline_sync import RequestCounter
from moldau.core.protocol.batch import CODEC_MASK
from moldau.core.protocol.produce_fast_path import (
    NO_TAGS,
    RECORDS_MAX,
    ZSTD,
    ZSTD_SINCE,
    SingleBatchProduce,
    read_tags,
    repeated_layout,
)
from moldau.core.replication.delayed_operations import SHORTEST_MS, DelayedSingleProduce
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica_manager import LedPartition
from moldau.core.server.dispatch.api_registry import ApiEndpoint, DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.network.quota_throttling import apply_quotas
from moldau.core.server.network.response_queue import ResponseQueue
from moldau.core.server.tenant_limits.account import SMALL_BYTES


class RepeatedProduce(DelayedSingleProduce):
    """Handles Produce requests that match a connection's earlier request, without decoding them.

    The same object also serves as the pending response of each request that it handles.
    """

    __slots__ = (
        "_authorizer",
        "_client_id",
        "_counter",
        "_ctx",
        "_endpoint",
        "_frame",
        "_frame_max",
        "_handle",
        "_layout",
        "_mute",
        "_principal",
        "_request",
        "_responses",
        "_timeout_ms",
        "_topic",
        "_topics",
        "_wait",
        "_writer",
        "outdated",
        "request_number",
    )

    def __init__(
        self,
        ctx: RequestContext,
        endpoint: ApiEndpoint,
        request: SingleBatchProduce,
        header: bytes,
        *,
        counter: RequestCounter,
        responses: ResponseQueue,
        mute: Callable[[int], None],
    ) -> None:
        """Build the template from a Produce request that was just accepted, and from its encoded `header`.

        `request.topic` is already the stored name, including any tenant prefix.
        """
        super().__init__(b"", 0)
        self.weight = 0  # not charged to the memory budget: a connection has only one such object
        self.outdated = False  # set once the template is unlikely to match later requests
        self._counter = counter
        self.request_number = -1  # the node's request count right after the last request handled here
        self._writer: DirectoryWriter  # the writer for the partition of the last request
        services = ctx.services
        self._ctx = ctx
        self._responses = responses
        self._mute = mute
        self._endpoint = endpoint
        self._handle = endpoint.handle
        self._authorizer = services.authorizer
        self._principal = ctx.principal
        self._client_id = ctx.client_id
        self._request = request.without_records()
        self._layout = repeated_layout(header, request, endpoint.version)
        self._frame_max = services.config.socket_request_max_bytes
        self._topics: dict[Any, list[LedPartition]] = (
            services.replicas.by_name if request.topic else services.replicas.by_id
        )
        self._topic = request.topic or request.key
        self._timeout_ms = max(request.timeout_ms, SHORTEST_MS)
        self._wait = Partition.wait_committed if request.acks < 0 else Partition.wait_written
        self._frame = b""  # the response, if all goes well

    def take(self, view: memoryview, end: int, table: DispatchTable) -> bool:
        """Append the batch in `view[:end]` if it matches the template, and return whether it was handled.

        The range must hold exactly one request, with its size prefix. The response queue must be empty.
        """
        ctx = self._ctx
        endpoint = self._endpoint
        account = ctx.account
        # Measure the handling time that is charged to the tenant. An estimate would be too high, because estimates come
        # from the slower general path.
        began_ns = 0 if account is None else perf_counter_ns()
        read, at, template, pack_response, response_size, head, tail = self._layout
        frame_size, api, correlation, common, index, size, more = read(view)
        if endpoint.request_flexible:
            if size > 127:
                size += (more - 1) << 7
                at += 1
            stop = at + size - 1
            usual = more < 128 and stop + 3 == end and read_tags(view, stop) == NO_TAGS
        else:
            stop = at + size
            usual = (
                stop == end and size <= RECORDS_MAX and (endpoint.version >= ZSTD_SINCE or more & CODEC_MASK != ZSTD)
            )
        services = ctx.services
        partitions = self._topics.get(self._topic)
        if (
            common != template
            or frame_size != end - 4
            or not usual
            or frame_size > self._frame_max
            or table.ready.get(api) is not endpoint
            or endpoint.handle is not self._handle
            or services.authorizer is not self._authorizer
            or ctx.principal is not self._principal
            or partitions is None
            or index >= len(partitions)
            or (partition := partitions[index]) is None
            or partition.gate is not None
        ):
            self.outdated = True
            return False
        replicas = services.replicas
        shared = endpoint.shared
        quotas = services.quotas
        if partition.guarded or replicas.refused or shared.sampling or (quotas is not None and quotas.timing):
            return False
        records = view[at:stop]
        if account is not None and not (account.untimed and frame_size <= SMALL_BYTES and account.admits(records)):
            return False
        log = partition.log
        offset = log.append(records, partition.leader_epoch)
        if type(offset) is not int:
            return False  # a duplicate, invalid or transactional batch: the log is unchanged
        shared.requests += 1
        self.request_number = self._counter.requests = self._counter.requests + 1
        self._writer = log.writer
        self._frame = pack_response(
            response_size, correlation, head, index, offset, log.append_time, log.earliest_offset, tail
        )
        self.deadline_ms = replicas.now_ms + self._timeout_ms
        if account is not None:
            account.count_timed(frame_size, perf_counter_ns() - began_ns)
        if quotas is not None:
            ctx.client_id = self._client_id
            begun = ctx.client(quotas).begin(self._request, frame_size, replicas.now_ms)
            if begun is not None:
                pending = self._ordinary_response()
                self._wait(partition, log.end_offset, pending, endpoint.version)
                throttled = apply_quotas(ctx, quotas, endpoint, pending, begun, self._mute)
                self._responses.wait(throttled, correlation, endpoint)
                return True
        self._responses.queue.append((self, correlation, endpoint))
        self._wait(partition, log.end_offset, self, None)
        return True

    def take_and_write(self, view: memoryview, end: int, table: DispatchTable) -> bool:
        """Handle a request with `take`, and write its batch at once instead of after the loop iteration.

        Use this when no other client is active, because there is then no other batch to combine the write with.
        """
        return self._writer.write_at_once(partial(self.take, view, end, table))

    def settled(self, part: Any, code: ErrorCode) -> None:  # noqa: ARG002 - required by the protocol
        """Send the prepared response. If the write failed or other responses are queued, use the general path."""
        if (code or not self._responses.send_only(self._frame)) and not self.done:
            pending = self._ordinary_response()
            self._responses.replace_first(pending)
            pending.settled(self._endpoint.version, code)

    def _ordinary_response(self) -> DelayedSingleProduce:
        """Return the pending response that the general path would have created for the current request."""
        body_at = 9 if self._endpoint.response_flexible else 8  # after the size, the correlation id and any tags
        pending = DelayedSingleProduce(self._frame[body_at:], self.deadline_ms)
        pending.remaining = 1
        return pending
