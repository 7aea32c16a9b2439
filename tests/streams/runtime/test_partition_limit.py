"""A program of version 0.4 starts even if its cluster allows no changelog for its functions' results."""

import json
from unittest.mock import Mock

import msgspec
import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau import streams
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.connect_cluster import committed_records
from tests.support.stored_topics import Sent, Topics

pytestmark = pytest.mark.slow


class Item(msgspec.Struct):
    seller: str
    cents: int


def doubled(item: Item) -> Item:
    return Item(item.seller, 2 * item.cents)


def test_the_program_runs_without_the_changelog_until_it_can_be_created(tmp_path, monkeypatch, caplog):
    app = streams.App("shop")
    items = app.table("items", value=Item).map(doubled)
    items.group_by("seller").aggregate("totals", cents=streams.sum("cents")).to("totals", create=True)
    old_plan = app.plan()
    (changelog,) = old_plan.sent
    old_plan.omit_sent([changelog])

    def total_after(cents, plan):
        topics.append("items", [Sent({"seller": "ann", "cents": cents}, "lamp")])
        StreamWorker(plan, connection.with_settings({"state.dir": str(tmp_path)}), ShutdownFlag(), once=True).run()
        return json.loads(committed_records(connection, "totals")[-1][1])["cents"]

    with ThreadedBroker() as broker:
        topics = Topics(broker.bootstrap_servers)
        connection = Connection.build(broker.bootstrap_servers, "")
        topics.new(name="items")
        assert total_after(1, old_plan) == 2
        with monkeypatch.context() as patch:
            rejection = KafkaException(KafkaError(KafkaError.POLICY_VIOLATION))
            patch.setattr(Admin, "create_topic", Mock(side_effect=rejection))
            assert total_after(2, app.plan()) == 4
        assert f"cannot create {changelog}" in caplog.text
        assert total_after(3, app.plan()) == 6
        assert Admin(connection).has_topic(changelog)
