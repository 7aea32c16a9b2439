"""Other threads may ask a membership for its member id at any time."""

from unittest.mock import Mock

from moldau.client.config import Connection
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
