"""The judge of transactions sees every bug it is there for, and nothing where there is none."""

from __future__ import annotations

import pytest

from tests.durability.cluster.test_cluster_faults import Fault
from tests.support.faults.fault_cluster import Fencing
from tests.support.workloads.payment_checker import EACH, Payer, problems, value
from tests.support.workloads.transaction_history import Outcome

COMMITTED = Outcome.COMMITTED
ABORTED = Outcome.ABORTED
UNKNOWN = Outcome.UNKNOWN
PAYER = Payer("p", [COMMITTED, ABORTED, UNKNOWN, COMMITTED, UNKNOWN], 4)
FINE = [(number, part) for number in (0, 3) for part in range(EACH)]


def log(records: list[tuple[int, int]]) -> dict[int, list[tuple[int, bytes]]]:
    """Of two partitions."""
    return {
        partition: [(offset, value("p", *each)) for offset, each in enumerate(records) if each[1] % 2 == partition]
        for partition in range(2)
    }


def test_whole_transactions_have_no_problems() -> None:
    assert problems([PAYER], log(FINE)) == []
    assert problems([PAYER._replace(position=5)], log([*FINE, *((4, part) for part in range(EACH))])) == []
    assert problems([Payer("p", [UNKNOWN], -1)], {}) == []


@pytest.mark.parametrize(
    ("bug", "records"),
    [
        ("aborted", [(1, part) for part in range(EACH)] + FINE),
        ("vanished", FINE[:EACH]),
        ("torn", FINE[:-1]),
        ("doubled", [FINE[0], *FINE]),
        ("reordered", [*FINE[EACH:], *FINE[:EACH]]),
        ("invented", [*FINE, *((7, part) for part in range(EACH))]),
        ("position", [*FINE, *((4, part) for part in range(EACH))]),
    ],
)
def test_a_planted_bug_is_seen(bug: str, records: list[tuple[int, int]]) -> None:
    assert bug in {line.partition(":")[0] for line in problems([PAYER], log(records))}


def test_only_a_fault_of_the_same_node_explains_that_it_was_fenced() -> None:
    fault = Fault(node=2, what="leader frozen", begun=100.0, over=112.0)
    assert fault.explains(Fencing(2, 109.0))
    assert fault.explains(Fencing(2, 113.0))  # its first heartbeat had not come yet
    assert not fault.explains(Fencing(1, 109.0))
    assert not fault.explains(Fencing(2, 117.0))
