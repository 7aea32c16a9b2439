"""A group member leaves without applying an assignment while it closes."""

from __future__ import annotations

from pathlib import Path

from confluent_kafka import Consumer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.leaving import leave_group
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.group_members import wait_until


class WatchedConsumer(Consumer):
    is_closing = False

    def close(self) -> None:
        self.is_closing = True
        super().close()


def test_an_assignment_that_was_not_polled_is_not_applied_during_the_close(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, {"group.initial.rebalance.delay.ms": "0"}) as broker:
        bootstrap = f"127.0.0.1:{broker.port}"
        admin = Admin(Connection.build(bootstrap, ""))
        admin.create_topic("t", 1, 1, {})
        consumer = WatchedConsumer({"bootstrap.servers": bootstrap, "group.id": "g", "enable.auto.commit": False})
        assigned_while_closing: list[bool] = []
        consumer.subscribe(["t"], on_assign=lambda *_: assigned_while_closing.append(consumer.is_closing))

        def states() -> list[str]:
            return [group.state.lower() for group in admin.groups()]

        wait_until("the member has its assignment", lambda: states() == ["stable"])
        leave_group(consumer)
        assert not any(assigned_while_closing)
        wait_until("the member has left", lambda: states() == ["empty"])
