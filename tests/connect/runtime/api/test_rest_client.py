"""The client of Connect's REST API against a worker of ours."""

from __future__ import annotations

import pytest

from moldau.client.connect_rest import ConnectClient, ConnectRejected
from moldau.connect.runtime.api.rest import RestApi
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_rig import ConnectRig
from tests.support.waiting import wait_until


def test_the_client_creates_controls_and_deletes_a_connector(rig: ConnectRig) -> None:
    config = rig.source()
    with rig.worker() as worker:
        listener: RestServer
        listener = RestServer("127.0.0.1", 0, RestApi(worker, lambda: listener.address).routes())
        listener.start()
        client = ConnectClient(listener.address)
        without_topic = {name: value for name, value in config.items() if name != "topic"}
        wrong = {each.name: each for each in client.validate(without_topic)}
        assert wrong["topic"].required
        assert wrong["topic"].errors
        assert not [each for each in client.validate(config) if each.errors]
        client.change("lines", config)
        wait_until(lambda: client.connector("lines").state == "RUNNING")
        client.pause("lines")
        wait_until(lambda: client.connectors()[0].tasks[0].state == "PAUSED")
        client.resume("lines")
        client.restart("lines")
        client.restart_task("lines", 0)
        assert any(each.kind == "source" for each in client.plugins())
        assert isinstance(client.offsets("lines"), list)
        client.stop("lines")
        client.delete("lines")
        with pytest.raises(ConnectRejected, match="lines"):
            client.connector("lines")
        assert client.connectors() == []
        listener.close()
