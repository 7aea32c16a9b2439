"""Only a transaction that stays open beyond every timeout is late."""

from types import SimpleNamespace

from moldau.core.log.producer_state.late_transaction import PADDING_MS
from moldau.core.server.metrics.late_transactions import LateTransactions

TIMEOUT_MS = 1000
LIMIT_MS = TIMEOUT_MS + PADDING_MS


def test_a_partition_is_counted_while_the_same_transaction_stays_open():
    late = LateTransactions()

    def count(now_ms, *first_offsets, mirror=""):
        config = SimpleNamespace(mirror=mirror)
        logs = [
            SimpleNamespace(config=config, producers=SimpleNamespace(first_open=lambda n=n: n)) for n in first_offsets
        ]
        led = [SimpleNamespace(topic_id=b"id", index=index, log=log) for index, log in enumerate(logs)]
        return int("".join(late.pieces(led, TIMEOUT_MS, now_ms)).split()[-1])

    assert count(0, 0, 5, None) == 0
    assert count(LIMIT_MS, 0, 9, None) == 0
    assert count(LIMIT_MS + 1, 0, 9, None) == 1
    assert count(2 * LIMIT_MS + 1, 0, 9, 3) == 2
    assert count(2 * LIMIT_MS + 2, None, 20, 3) == 0
    assert count(9 * LIMIT_MS, None, 20, 3, mirror="old") == 0
