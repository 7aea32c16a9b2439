"""Records are processed exactly once, whoever is killed when: the broker, the clients, both; frozen clients come back.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.transformer import INPUT, OUTPUT, OUTPUT_PARTITIONS
from tests.support.clients.transformer_processes import (
    StableReader,
    Transformer,
    programs,
    read_outputs,
    wait_for_the_end,
)
from tests.support.scale import amount
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import IdempotentProducer, read_all
from tests.support.workloads.transaction_history import History, Outcome, problems

pytestmark = pytest.mark.external

PARTITIONS = 4
CONFIGS = {"offsets.topic.num.partitions": "4", "transaction.state.log.num.partitions": "4"}


def strike(moments: random.Random, broker: BrokerProcess, clients: Sequence[Transformer]) -> int:
    """Somebody is killed, or frozen until a successor has done something; how many processes died."""
    client = moments.choice(clients)
    what = moments.choice(["broker", "client", "both", "frozen"])
    if what in ("broker", "both"):
        broker.kill()
    if what in ("client", "both"):
        client.kill()
    if what in ("broker", "both"):
        time.sleep(moments.uniform(0, 0.2))
        broker.start()
    if what == "frozen":
        client.freeze()
        client.wait_for_more(client.committed())  # by its successor: only then somebody else has the id
        client.thaw()
    return {"both": 2, "frozen": 0}.get(what, 1)


def all_at_work(clients: Sequence[Transformer]) -> None:
    """Until each commits again: one that is frozen, or told to end, while it takes its id over is another story."""
    before = [client.committed() for client in clients]
    for client, count in zip(clients, before, strict=True):
        client.wait_for_more(count)


@pytest.mark.timeout(7200)
def test_each_record_is_processed_once_whoever_is_killed(tmp_path: Path, result: Result) -> None:
    kills = amount("transaction_kills", test=4, prove=200)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    with ExitStack() as stack:
        broker = stack.enter_context(chosen(tmp_path, CONFIGS))
        make_topic(broker.bootstrap, INPUT, PARTITIONS)
        make_topic(broker.bootstrap, OUTPUT, OUTPUT_PARTITIONS)
        feeder = IdempotentProducer(broker, INPUT, PARTITIONS, "feeder", pause_s=0.004)
        reader = StableReader(broker)
        feeder.start()
        reader.start()
        clients = [
            Transformer(broker, program, f"transformer-{number}", [2 * number, 2 * number + 1])
            for number, program in enumerate(programs())
        ]
        for client in clients:
            stack.callback(client.close)
        all_at_work(clients)
        killed = 0
        while killed < kills:
            time.sleep(moments.uniform(0, 0.3))
            killed += strike(moments, broker, clients)
            all_at_work(clients)
        feeder.stop()
        inputs = read_all(broker.bootstrap, INPUT, PARTITIONS)
        ends = {partition: len(log) for partition, log in inputs.items()}
        positions = wait_for_the_end(broker.bootstrap, clients, ends)
        attempts = [attempt for client in clients for attempt in client.stop()]
        outputs = read_outputs(broker.bootstrap)
        reader.stop()
    broken = problems(History(inputs, attempts, outputs, positions, [reader.reads]))
    outcomes = {f"transactions_{kind.value}": sum(each.outcome is kind for each in attempts) for kind in Outcome}
    given_up = sum(client.given_up for client in clients)
    result(kills=killed, records=sum(positions.values()), given_up=given_up, **outcomes)
    assert given_up <= killed // 10 + 1, "transactions end that nobody ended"
    assert broken[:20] == [], f"{len(broken)} problems, moments from seed {seed}"
    assert reader.reads
