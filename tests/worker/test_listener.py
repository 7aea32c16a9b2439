"""A listener's warnings and errors, and the guard in front of its routes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.config import Connection, split_address
from moldau.client.connect_rest import ConnectClient, ConnectRejected
from moldau.client.permissions import ALL_PERMISSIONS
from moldau.client.pipeline.model import PipelineError, RecordPosition
from moldau.core.base.errors import ConfigError
from moldau.core.base.prometheus import Gauges, Sample, gauge
from moldau.core.net.http_client import HttpClient
from moldau.worker.access import guarded, metrics_route
from moldau.worker.failures import readable_errors
from moldau.worker.listener import ListenerSecurity, open_listener
from moldau.worker.rest import RestError, RestRequest, route
from tests.support.security.certificates import Site

SASL = Connection("127.0.0.1:1", {"security.protocol": "SASL_PLAINTEXT"})
LOGGED_IN = RestRequest({}, {}, b"", headers={"Authorization": "Basic x"})


@pytest.mark.parametrize(
    ("host", "login", "tls", "warning"),
    [
        ("127.0.0.1", False, False, ""),
        ("localhost", True, False, ""),
        ("0.0.0.0", False, True, "has no login: anyone who reaches it can read it. Add --login"),
        ("0.0.0.0", True, False, "receives passwords without encryption. Add --certificate PATH"),
        ("0.0.0.0", True, True, ""),
    ],
)
def test_a_public_listener_warns_without_login_or_tls(
    host: str, login: bool, tls: bool, warning: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    security = ListenerSecurity(Site(tmp_path).broker if tls else "", login)
    listener = open_listener(host, 0, [], SASL, security, exposure="read it")
    listener.close()
    assert caplog.messages == ([f"warning: {listener.url} {warning}"] if warning else [])


def test_logins_need_sasl() -> None:
    with pytest.raises(ConfigError, match="this process connects without SASL"):
        open_listener("127.0.0.1", 0, [], Connection("127.0.0.1:1", {}), ListenerSecurity(login=True), exposure="")


def test_a_route_without_a_rule_is_denied() -> None:
    (new,) = guarded([route("GET", "/new", lambda _: "secret")], lambda _: ALL_PERMISSIONS)
    with pytest.raises(RestError) as denied:
        new.handler(LOGGED_IN)
    assert denied.value.status == 403


def test_metrics_without_a_login_have_no_labels() -> None:
    def samples() -> Iterator[Sample]:
        return (Sample({"topic": name}, number) for name, number in (("a", 1), ("b", 2)))

    gauges = Gauges()
    gauges.add(gauge("records", "Records.", ("topic",)), samples)
    (metrics,) = guarded([metrics_route(gauges)], lambda _: ALL_PERMISSIONS)
    assert metrics.handler(RestRequest({}, {}, b"")).body.endswith(b"gauge\nrecords 3\n")
    assert metrics.handler(LOGGED_IN).body.endswith(b'records{topic="a"} 1\nrecords{topic="b"} 2\n')


def test_a_password_is_not_sent_over_plain_http() -> None:
    login: dict[str, Any] = {"sasl.username": "alice", "sasl.password": "secret"}
    listener = open_listener(
        "127.0.0.2", 0, [route("GET", "/connectors", list)], SASL, ListenerSecurity(login=True), exposure=""
    )
    listener.start()
    with pytest.raises(ConnectRejected, match="logins are sent only over https or to this machine"):
        ConnectClient(listener.url, login).connectors()
    listener.close()


def test_without_a_login_only_the_allowed_host_names_are_served() -> None:
    security = ListenerSecurity(names=["flag.example"]).over(ListenerSecurity(names=["Setting.example"]))
    listener = open_listener("127.0.0.1", 0, [route("GET", "/", lambda _: {})], SASL, security, exposure="")
    listener.start()
    client = HttpClient(*split_address(listener.address), timeout_s=30, response_max=1000)
    names = ("flag.example", "setting.example", "other.example")
    assert [client.request("GET", "/", None, {"Host": name}).status for name in names] == [200, 200, 403]
    listener.close()


def test_an_error_after_a_join_needs_read_on_both_topics() -> None:
    reads_orders: Any = SimpleNamespace(allowed_topics=lambda _, names: {"orders"} & set(names))
    errors = [PipelineError("no city Ulm", record=RecordPosition("orders", 0, 1))]
    assert readable_errors(errors, ["orders"], reads_orders) == errors
    assert "Ulm" not in readable_errors(errors, ["orders"], reads_orders, ["cities"])[0].message
