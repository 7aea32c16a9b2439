"""A client at work the whole time while others do their worst: what it writes it reads back, and it takes the time."""

from __future__ import annotations

import threading
import time

from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.produce import ProduceResponse
from tests.support import scale
from tests.support.brokers.process import BrokerProcess
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.workloads.producer_load import produce_request

MIB = 1 << 20
# The long proofs have the machine for themselves; elsewhere it may stand still for a moment itself.
HUNG_S = 5.0 if scale.proving() else 30.0


class BackgroundClient:
    """Another client at work the whole time: each record it writes it reads back. Also watches the broker's memory."""

    def __init__(self, broker: BrokerProcess, topic: str, *, hung_s: float = HUNG_S) -> None:
        self.rounds = 0
        self.slowest_s = 0.0
        self.peak_bytes = 0
        self.failure: BaseException | None = None
        self._broker = broker
        self._topic = topic
        self._hung_s = hung_s
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(30)
        if self.failure is not None:
            raise self.failure

    def _run(self) -> None:
        try:
            with Wire(self._broker.host, self._broker.port, timeout_s=self._hung_s) as connection:
                while not self._stopping.is_set():
                    self._round(connection)
        except BaseException as error:
            self.failure = error

    def _round(self, connection: Wire) -> None:
        value = b"neighbour %d" % self.rounds
        begun = time.monotonic()
        made = connection.call(produce_request(self._topic, 0, [value]), ProduceResponse, 9)
        part = made.responses[0].partition_responses[0]
        assert part.error_code == 0
        wanted = FetchPartition(partition=0, fetch_offset=part.base_offset, partition_max_bytes=MIB)
        topics = [FetchTopic(topic=self._topic, partitions=[wanted])]
        request = FetchRequest(max_wait_ms=500, min_bytes=1, max_bytes=MIB, topics=topics)
        answer = connection.call(request, FetchResponse, 11)
        read = list(batches.read(bytes(answer.responses[0].partitions[0].records or b"")))
        assert [record.value for record in read] == [value]
        self.slowest_s = max(self.slowest_s, time.monotonic() - begun)
        self.peak_bytes = max(self.peak_bytes, self._broker.rss_bytes())
        self.rounds += 1
        time.sleep(0.02)
