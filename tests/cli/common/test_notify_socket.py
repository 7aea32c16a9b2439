"""What a child says of its start arrives."""

from __future__ import annotations

import pytest

from moldau.cli.common.notify_socket import NotifyListener
from moldau.core.server.process.systemd_notify import READY, SystemdNotifier


@pytest.mark.parametrize("needs_file", [False, True])
def test_notifications_are_received_in_order(needs_file: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if needs_file:
        monkeypatch.setattr("moldau.cli.common.notify_socket.has_abstract_addresses", lambda: False)
    with NotifyListener() as manager:
        child = SystemdNotifier(manager.address)
        child.send(READY, "STATUS=serving a=b")
        child.send("ERRNO=11")
        assert manager.receive(20.0) == {"READY": "1", "STATUS": "serving a=b"}
        assert manager.receive(0.0) == {"ERRNO": "11"}
        assert manager.receive(0.0) == {}
        child.close()
