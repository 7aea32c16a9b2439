"""A join by foreign key and the aggregation of its results end up equal to a model through kill -9."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import pytest

from moldau.client.config import Connection
from tests.support.apps.shop_totals import Item
from tests.support.apps.stream_processes import BROKER, PARTITIONS, Outputs, Program
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.scale import amount
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

SMALL = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
CITIES = ("Brno", "Graz")


def test_regrouped_joins_equal_the_model(tmp_path: Path) -> None:
    dice = random.Random(1)
    items: dict[str, Item | None] = {}
    cities: dict[str, str] = {}
    with MoldauBroker(tmp_path / "broker", BROKER | SMALL) as broker:
        connection = Connection.build(broker.bootstrap, "")
        for topic in ("items", "cities", "totals"):
            make_topic(broker.bootstrap, topic, PARTITIONS)
        producer, outputs = connection.producer({}), Outputs(connection, ["totals"])

        def change() -> None:
            for _ in range(2000):
                key, shop = str(dice.randrange(500)), str(dice.randrange(20))
                items[key] = None if dice.random() < 0.2 else Item(shop, dice.randrange(10**6))
                producer.produce("items", items[key] and msgspec.json.encode(items[key]), key)
            for number in range(20):  # the first two stay, so that no city becomes empty
                cities[str(number)] = CITIES[number] if number < 2 else dice.choice(CITIES)
                producer.produce("cities", cities[str(number)], str(number))
            assert producer.flush(PATIENCE_S) == 0

        def is_done() -> bool:
            found = {row["value"]: (row["n"], row["total"], row["most"]) for row in outputs.rows["totals"]}
            prices = {
                city: [each.price for each in items.values() if each and cities[each.shop] == city] for city in CITIES
            }
            return found == {city: (len(each), sum(each), max(each)) for city, each in prices.items()}

        change()
        (program,) = outputs.programs = [
            Program("tests.support.apps.shop_totals:app", broker.bootstrap, tmp_path / "log")
        ]
        try:
            for _ in range(amount("table_kills", test=1, prove=20)):
                outputs.until(is_done)
                change()
                program.kill()
                program.start()
            outputs.until(is_done)
        finally:
            program.end()
            outputs.close()
