"""What quotas cost a client for one request: how long it is not read from, and what its response says."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from moldau.core.base.pending import Pending
from moldau.core.config.quota_config import QuotaConfig
from moldau.core.metadata.security.client_quotas import FETCH, PRODUCE
from moldau.core.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from moldau.core.protocol.schema import schema_of
from moldau.core.replication.fetch_sessions import FetchSession, FetchSessionCache
from moldau.core.server.dispatch.api_registry import ApiEndpoint, DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.network.quota_throttling import apply_quotas, bytes_read, throttled_fetch_response
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from tests.support.manual_clock import ManualClock


class Records(bytes):
    """As a Fetch returns them: a slice of a file, to be released."""

    def release(self) -> None:
        pass


class Asking:
    """A client with a rate of 10 bytes a second for reading and for writing."""

    def __init__(self) -> None:
        self.quotas = ClientQuotaManager(QuotaConfig())
        self.quotas.update({frozenset({("user", None)}): {PRODUCE: 10.0, FETCH: 10.0}})
        services = SimpleNamespace(clock=ManualClock(), fetch_sessions=FetchSessionCache(0, 0, bytes))
        self.ctx = RequestContext(cast(Any, services), "PLAINTEXT", "127.0.0.1", ("127.0.0.1", 1))
        self.muted_ms: list[int] = []

    def answered(self, request: Any, size: int, answer: Any) -> Any:
        """What is sent for `answer`, which a handler gave to a request of `size` bytes."""
        begun = self.ctx.client(self.quotas).begin(request, size, 0)
        if begun is None:
            return answer
        return apply_quotas(
            self.ctx, self.quotas, endpoint=endpoint(request), answer=answer, begun=begun, mute=self.muted_ms.append
        )


def endpoint(request: Any) -> ApiEndpoint:
    key = schema_of(type(request)).key
    found = DispatchTable().resolve(key, 12)
    assert found is not None
    return found


def test_a_producer_beyond_its_rate_is_told_and_not_read_from() -> None:
    asking = Asking()
    answer = asking.answered(ProduceRequest(), 1000, ProduceResponse())
    assert answer.throttle_time_ms == 90_000
    assert asking.muted_ms == [90_000]


def test_a_pending_response_carries_the_throttle_time() -> None:
    asking = Asking()
    pending: Pending[ProduceResponse] = Pending()
    pending.weight = 5000
    answer = asking.answered(ProduceRequest(), 1000, pending)
    assert asking.muted_ms == [90_000]
    assert (answer.done, answer.weight) == (False, 5000)
    pending.complete(ProduceResponse())
    assert answer.value.throttle_time_ms == 90_000


def test_fetched_bytes_count_and_the_next_fetch_is_empty() -> None:
    asking = Asking()

    def fetched() -> Any:
        parts = [PartitionData(0, records=Records(b"x" * 1000))]
        return asking.answered(
            FetchRequest(), 50, FetchResponse(responses=[FetchableTopicResponse("t", partitions=parts)])
        )

    first, second = fetched(), fetched()
    assert (first.throttle_time_ms, len(first.responses)) == (0, 1)
    assert second.throttle_time_ms > 0
    assert second.responses == []
    assert asking.muted_ms[-1] == second.throttle_time_ms


class Slice(bytes):
    """Counts who let go of it."""

    released = 0

    def release(self) -> None:
        self.released += 1


def answered(session_id: int = 0) -> tuple[FetchResponse, Slice]:
    records = Slice(b"x" * 150)
    parts = [PartitionData(0, high_watermark=7, records=records), PartitionData(1, high_watermark=3, records=None)]
    return FetchResponse(session_id=session_id, responses=[FetchableTopicResponse("t", partitions=parts)]), records


def sessions_with_one() -> tuple[FetchSessionCache, FetchSession]:
    sessions = FetchSessionCache(10, 10**6, lambda size: b"\x01" * size)
    places = [("t", bytes(16), FetchPartition(partition=index)) for index in range(2)]
    session = sessions.create(places, 0, by_id=False)
    assert session is not None
    return sessions, session


def test_a_throttled_response_releases_its_records() -> None:
    answer, records = answered()
    assert bytes_read(answer) == 150
    assert throttled_fetch_response(answer, FetchSessionCache(0, 0, bytes)) == FetchResponse()
    assert records.released == 1


def test_a_throttled_first_fetch_creates_no_session() -> None:
    sessions, session = sessions_with_one()
    answer, _ = answered(session.id)
    assert throttled_fetch_response(answer, sessions) == FetchResponse()
    assert len(sessions) == 0


def test_a_session_repeats_the_partitions_of_a_throttled_response() -> None:
    sessions, session = sessions_with_one()
    session.epoch = 2
    first, second = session.partitions.values()
    first.high_watermark = second.high_watermark = 7
    session.due.clear()
    answer, _ = answered(session.id)
    assert throttled_fetch_response(answer, sessions) == FetchResponse(session_id=session.id)
    assert (first.high_watermark, second.high_watermark) == (-1, -1)
    assert list(session.due) == [first, second]


def test_an_error_response_is_not_changed_by_throttling() -> None:
    answer = FetchResponse(error_code=70, session_id=5)
    assert throttled_fetch_response(answer, FetchSessionCache(0, 0, bytes)) is answer
