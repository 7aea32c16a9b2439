"""A program joins the group of its own name, and other threads may ask for its member id at any time."""

from unittest.mock import Mock

import pytest

from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.streams.runtime.assignors import COOPERATIVE, TaskAssignor
from moldau.streams.runtime.config import StreamsConfig
from moldau.streams.runtime.membership import GroupMembership


def test_a_consumer_that_is_closing_is_not_asked_for_its_member_id(monkeypatch):
    consumer = Mock(**{"memberid.return_value": "m"})
    monkeypatch.setattr(Connection, "consumer", lambda *_: consumer)
    connection = Connection.build("127.0.0.1:1", "")
    assignor = TaskAssignor(COOPERATIVE, {"in": 1})
    group = GroupMembership(Mock(connection=connection, options=StreamsConfig()), Mock(), Mock(), assignor)
    members = [group.member]
    consumer.close.side_effect = lambda: members.append(group.member)
    group.close()
    assert members == ["m", ""]
    assert consumer.memberid.call_count == 1


def test_another_group_id_is_rejected():
    connection = Connection.build("127.0.0.1:1", "", "", {"group.id": "other"})
    worker = Mock(connection=connection, options=StreamsConfig(), **{"plan.app": "pages"})
    with pytest.raises(ConfigError, match=r"remove group\.id=other: .* pages"):
        GroupMembership(worker, Mock(), Mock(), TaskAssignor(COOPERATIVE, {"in": 1}))
