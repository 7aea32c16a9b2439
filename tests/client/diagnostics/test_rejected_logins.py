"""A login is tried on every broker."""

from contextlib import ExitStack

import pytest

from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import rejected_logins
from moldau.client.net.broker_pool import BrokerPool
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port

LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "ann", "sasl.password": "a"}


def accepting(user):
    jaas = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{user}="a";'
    return {
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config": jaas,
    }


@pytest.mark.slow
def test_brokers_with_other_users_or_without_logins_are_named_but_not_a_stopped_one(tmp_path, monkeypatch):
    monkeypatch.setattr("moldau.client.diagnostics.connectivity.PROBE_TIMEOUT_S", 60)
    with ExitStack() as stack:
        ports = {0: stack.enter_context(refusing_port())}
        for node, settings in {1: accepting("ann"), 2: accepting("bob"), 3: {}}.items():
            ports[node] = stack.enter_context(InProcessBroker(tmp_path / str(node), settings)).port
        monkeypatch.setattr(BrokerPool, "nodes", lambda _: {node: ("127.0.0.1", port) for node, port in ports.items()})
        assert list(rejected_logins(Connection.build(f"127.0.0.1:{ports[1]}", "", "", LOGIN))) == [2, 3]
