"""A request to a broker that the metadata does not have yet."""

from unittest.mock import Mock

from moldau.core.replication.peer_brokers import PeerBrokers


def test_an_unknown_address_is_not_reported_as_an_unsupported_request():
    failures = []
    PeerBrokers.send(Mock(_brokers={}), 2, "tenant-usage", None, failures.append, 1000)
    assert ["address" in failure.value for failure in failures] == [True]
