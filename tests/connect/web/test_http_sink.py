"""HttpSink, and with it the queue, retries and TLS that the HTTP sinks share."""

from __future__ import annotations

import json
import random
import ssl
import subprocess
import threading
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import TopicPartition as KafkaPartition
from confluent_kafka.admin import AdminClient
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from moldau.connect import BadSettings, TargetUnavailable, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed, TaskState
from moldau.connect.testing import SinkContract
from moldau.connect.web import base
from moldau.connect.web.http_sink import HttpSink
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.web_server import Delivery, Reply, Request, WebServer, records_of
from tests.support.requirements import need
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

LOGS = TopicPartition("logs", 0)


def sink(server: WebServer, path: str = "", **more: str) -> HttpSink:
    given = {name.replace("_", "."): value for name, value in more.items()}
    return HttpSink("out", {"http.api.url": server.url + path, "retry.backoff.ms": "1", **given})


def values(server: WebServer) -> list[Any]:
    return [value for request in server.accepted for value in json.loads(request.body)]


def reject_negatives(request: Request) -> Reply:
    return Reply(422, b"negative") if b"-" in request.body else Reply()


class TestContract(SinkContract):
    connector = HttpSink

    @pytest.fixture(autouse=True)
    def _server(self, server: WebServer) -> None:
        self.server = server

    def settings(self) -> dict[str, str]:
        return {"http.api.url": self.server.url}

    def stored(self) -> list[int]:
        return [each["id"] for each in values(self.server)]


def test_by_default_it_posts_a_plain_json_array(server: WebServer) -> None:
    Delivery(sink(server, "/in/?a=b")).run(records_of({"a": Decimal("1.10")}, None, "é"))
    ((method, path, headers, body),) = server.requests
    assert (method, path, body.decode()) == ("POST", "/in/?a=b", '[{"a":1.10},"é"]')
    assert (headers["Content-Type"], headers["Content-Encoding"]) == ("application/json", None)


@pytest.mark.parametrize(
    ("more", "bodies"),
    [
        ({"request_body_format": "ndjson", "compression_type": "gzip"}, [b'"a"\n[1]\n']),
        ({"request_body_format": "string"}, [b"a\n[1]\n"]),
        ({"batch_json_as_array": "false"}, [b'"a"', b"[1]"]),
        ({"batch_max_size": "1"}, [b'["a"]', b"[[1]]"]),
        ({"batch_max_bytes": "8"}, [b'["a"]', b"[[1]]"]),
    ],
)
def test_request_bodies_follow_the_format_and_size_settings(
    server: WebServer, more: dict[str, str], bodies: list[bytes]
) -> None:
    Delivery(sink(server, **more)).run(records_of("a", [1]))
    assert [each.body for each in server.requests] == bodies
    assert server.requests[0].headers["Content-Encoding"] == more.get("compression_type")


def test_requests_use_the_configured_method_headers_and_url_variables(server: WebServer) -> None:
    more = {"request_method": "put", "headers": "content-type: a/b|X-Key:c:d", "bearer_token": "t"}
    done = Delivery(sink(server, "/${topic}/${key}", **more)).run(records_of(1, 2, 3, 4, keys=["a/b", "a/b", "..", 5]))
    assert [(each.method, each.path, each.body) for each in server.requests] == [
        ("PUT", "/logs/a%2Fb", b"[1,2]"),
        ("PUT", "/logs/5", b"[4]"),
    ]
    sent = [server.requests[0].headers.get_all(name) for name in ("Content-Type", "X-Key", "Authorization")]
    assert (sent, list(done.rejected)) == ([["a/b"], ["c:d"], ["Bearer t"]], [2])


def test_each_record_is_accepted_or_rejected_once_and_in_order(server: WebServer) -> None:
    dice = random.Random(2)

    def respond(request: Request) -> Reply:
        if dice.random() < 0.3:
            return Reply(dice.choice([0, 408, 429, 500, 503]))
        return Reply(413) if len(request.body) > 100 else reject_negatives(request)

    server.respond = respond
    numbers = [-number if dice.random() < 0.04 else number for number in range(1, 150)]
    done = Delivery(sink(server, retry_backoff_max_ms="2")).run(records_of(*numbers))
    assert values(server) == [each for each in numbers if each > 0]
    assert list(done.rejected) == [offset for offset, each in enumerate(numbers) if each < 0] != []


@pytest.mark.parametrize("header", ["3000", "Fri, 01 Jan 2100 00:00:00 GMT"])
def test_retry_after_holds_even_at_a_stop(server: WebServer, header: str) -> None:
    server.script = [Reply(429, headers={"Retry-After": header})]
    made = sink(server)
    made.start()
    made.put(records_of(1))
    made.draining = True
    assert [made.flush({LOGS: 1}) for _ in range(2)] == [{LOGS: 0}] * 2
    with pytest.raises(TargetUnavailable, match="status 429") as raised:
        made.tick()
    made.stop()
    assert ((raised.value.retry_after_s or 0) > 2000, len(server.requests)) == (True, 1)


def test_a_lingering_batch_is_not_committed_until_it_drains(server: WebServer) -> None:
    made = sink(server, linger_ms="3600000")
    made.start()
    for number in range(2):
        made.put(records_of(number, start=number))
        made.tick()
    assert (made.flush({LOGS: 2}), server.requests) == ({LOGS: 0}, [])
    made.draining = True
    assert (made.flush({LOGS: 2}), [each.body for each in server.requests]) == ({LOGS: 2}, [b"[0,1]"])
    made.stop()


@pytest.mark.parametrize("status", [301, 401, 403, 404, 415, 440, 498])
def test_a_wrong_setup_skips_nothing_and_shows_no_secret(server: WebServer, status: int) -> None:
    server.script = [Reply()]
    server.respond = lambda request: Reply(status, f"{request.path} {request.headers}".encode())
    more = {"connection_user": "ann", "connection_password": "hidden-1", "headers": "X-Key: hidden-2"}
    delivery = Delivery(sink(server, "/hidden-3?k=hidden-4", batch_max_size="2", **more))
    with pytest.raises(ConnectorTaskFailed, match=f"status {status}.*No record was skipped") as raised:
        delivery.run(records_of(1, 2, 3, 4))
    assert (delivery.rejected, delivery.committed) == ({}, {LOGS: 2})
    assert "hidden-" not in str(raised.value)
    assert server.requests[0].headers["Authorization"].split()[1] not in str(raised.value)


@pytest.mark.parametrize("reply", [Reply(423), Reply(499), Reply(400, b"quota", {"Retry-After": "0"})])
def test_a_4xx_that_reports_an_outage_skips_nothing(server: WebServer, reply: Reply) -> None:
    server.script = [reply]
    assert (Delivery(sink(server)).run(records_of(1)).rejected, values(server)) == ({}, [1])


def test_a_key_that_is_too_long_for_the_url_is_a_bad_record(server: WebServer) -> None:
    server.respond = lambda request: Reply(414 if len(request.path) > 10 else 200)
    done = Delivery(sink(server, "/${key}")).run(records_of(1, 2, keys=["k" * 20, "k"]))
    assert (list(done.rejected), values(server)) == ([0], [2])


def test_a_multi_status_is_reported(server: WebServer, caplog: pytest.LogCaptureFixture) -> None:
    server.script = [Reply(207)]
    assert Delivery(sink(server)).run(records_of(1, 2)).sink.counts["multi_status_responses"] == 1
    assert "may have rejected some of 2 records" in caplog.text


HTML = {"Content-Type": "text/html; charset=utf-8"}


def test_a_login_page_acknowledges_nothing(server: WebServer) -> None:
    server.script = [Reply(200, b'<html><form><input name="p" type="password"></form></html>', HTML)]
    with pytest.raises(ConnectorTaskFailed, match="responds with a login page"):
        Delivery(sink(server)).run(records_of(1, 2))


@pytest.mark.parametrize(("body", "reported"), [(b"<!DOCTYPE html><title>Portal</title>", 1), (b"ok", 0)])
def test_another_web_page_is_reported(server: WebServer, body: bytes, reported: int) -> None:
    server.script = [Reply(200, body, HTML)]
    assert Delivery(sink(server)).run(records_of(1, 2)).sink.counts.get("web_page_responses", 0) == reported


def test_the_task_fails_after_max_retries(server: WebServer) -> None:
    server.respond = lambda _: Reply(500)
    with pytest.raises(ConnectorTaskFailed, match=r"max\.retries=2"):
        Delivery(sink(server, max_retries="2")).run(records_of(1))
    assert len(server.requests) == 3


@pytest.mark.parametrize(
    "given",
    [
        {"http.api.url": "127.0.0.1/hidden"},
        {"http.api.url": "http://ann:hidden@127.0.0.1:port"},
        {"http.api.url": "http://127.0.0.1/${hidden}"},
        {"headers": "hidden"},
        {"headers": "A: hidden\r\nB: c"},
        {"auth.type": "BASIC"},
        {"oauth2.client.id": "a"},
    ],
)
def test_a_bad_setting_is_rejected_by_name(given: dict[str, str]) -> None:
    with pytest.raises(BadSettings) as raised:
        HttpSink("out", {"http.api.url": "http://127.0.0.1:1", **given})
    assert list(raised.value.problems) == list(given)
    assert "hidden" not in str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["PEM", "PKCS12", pytest.param("JKS", marks=pytest.mark.external)])
def test_a_client_certificate_is_loaded_from_each_store_format(tmp_path: Path, form: str) -> None:
    site = Site(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=site.ca)
    context.load_cert_chain(site.broker)
    context.verify_mode = ssl.CERT_REQUIRED
    trust = site.ca
    key = site.client("ann")
    password = "changeit"
    if form != "PEM":
        pem = Path(key).read_bytes()
        locked = serialization.BestAvailableEncryption(password.encode())
        private: Any = serialization.load_pem_private_key(pem, None)
        ca = x509.load_pem_x509_certificate(Path(trust).read_bytes())
        trust = str(tmp_path / "trust")
        key = str(tmp_path / "key")
        Path(trust).write_bytes(pkcs12.serialize_key_and_certificates(None, None, None, [ca], locked))
        own = x509.load_pem_x509_certificate(pem)
        Path(key).write_bytes(pkcs12.serialize_key_and_certificates(b"ann", private, own, None, locked))
    if form == "JKS":
        trust = f"{trust}.jks"
        source = key
        key = f"{key}.jks"
        for command in (
            f"-importcert -file {site.ca} -keystore {trust} -storetype JKS -storepass {password}",
            f"-importkeystore -srckeystore {source} -srcstorepass {password} -destkeystore {key} -deststoretype JKS "
            f"-deststorepass {password}",
        ):
            subprocess.run([need("keytool"), *command.split(), "-noprompt"], check=True, capture_output=True)
    stores = {"https_ssl_truststore_location": trust, "ssl_truststore_password": password}
    stores |= {"ssl_keystore_location": key, "ssl_keystore_password": password}
    with WebServer(tls=context) as server:
        Delivery(sink(server, **stores)).run(records_of(1))
        assert values(server) == [1]
        if form == "PEM":
            with pytest.raises(ConnectorTaskFailed, match=r"add its CA to ssl\.truststore\.location"):
                Delivery(sink(server)).run(records_of(1))
        else:
            with pytest.raises(BadSettings, match="password is wrong"):
                sink(server, **stores | {"ssl_keystore_password": "wrong"}).start()


def in_a_worker(server: WebServer, **more: str) -> dict[str, str]:
    return {"name": "out", "connector.class": "HttpSink", "topics": "lines", "http.api.url": server.url, **more}


@pytest.mark.slow
def test_restarts_for_a_bad_record_do_not_repeat_the_records_before_it(rig: ConnectRig, server: WebServer) -> None:
    server.respond = reject_negatives
    for value in (b"1", b"2", b"-3", b"4"):
        rig.produce(value)
    for _ in range(2):
        assert "lines-0, offset 2: the target rejects it" in rig.once(in_a_worker(server)).trace
    rig.once(in_a_worker(server, **{"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}))
    assert (values(server), rig.values("dead")) == ([1, 2, 4], [b"-3"])


@pytest.mark.slow
def test_a_silent_server_stops_the_reading_but_not_a_pause(
    rig: ConnectRig, server: WebServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(base, "_TICK_S", 0.1)
    released = threading.Event()
    server.respond = lambda _: Reply(200 if released.wait(100) else 500)
    producer = rig.connection.producer({})
    for number in range(100):
        producer.produce("lines", b"%d" % number)
    producer.flush()
    more = {"batch.max.size": "5", "consumer.override.max.poll.records": "10", "flush.timeout.ms": "50"}
    with rig.worker() as worker:
        (task,) = worker.create(in_a_worker(server, **more, **{"http.request.timeout.ms": "600000"})).tasks
        wait_until(lambda: "more slowly" in task.trace)
        task.is_paused = True
        wait_until(lambda: task.state is TaskState.PAUSED)
        assert task.gauges["queued_records"] < 20
        released.set()
        task.is_paused = False
        wait_until(lambda: task.records == 100 and len(values(server)) == 100)
    assert (values(server), task.restarts) == (list(range(100)), 0)


@pytest.mark.parametrize(
    "text",
    ["<title>400 The plain HTTP request was sent to HTTPS port", "Client sent an HTTP request to an HTTPS server."],
)
def test_a_proxys_own_400_skips_nothing(server: WebServer, text: str) -> None:
    server.respond = lambda _: Reply(400, text.encode())
    with pytest.raises(ConnectorTaskFailed, match=r"its scheme and any proxy\. No record was skipped"):
        Delivery(sink(server)).run(records_of(1, 2))


def test_an_applications_error_page_means_a_bad_record_and_many_in_a_row_warn(
    server: WebServer, caplog: pytest.LogCaptureFixture
) -> None:
    server.respond = lambda _: Reply(400, b"<p>no customer", {"Content-Type": "text/html"})
    assert (len(Delivery(sink(server)).run(records_of(*range(9))).rejected), caplog.text) == (9, "")
    Delivery(sink(server)).run(records_of(*range(10)))
    assert "the last 10 records were all rejected" in caplog.text
    assert "no customer" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("start", "lost"), [(2, 0), (5, 3)])
def test_records_that_are_deleted_before_a_sink_reads_them_are_reported(
    rig: ConnectRig, server: WebServer, caplog: pytest.LogCaptureFixture, start: int, lost: int
) -> None:
    for number in range(6):
        rig.produce(b"%d" % number)
        if number == 1:
            rig.once(in_a_worker(server))
    admin = AdminClient({"bootstrap.servers": rig.connection.bootstrap})
    for future in admin.delete_records([KafkaPartition("lines", 0, start)]).values():
        future.result(60)
    assert rig.once(in_a_worker(server)).counts["deleted_before_read"] == lost
    assert ("offsets 2 to 4 of lines-0 were deleted" in caplog.text) == bool(lost)
    assert ("moldau connector snapshot" in caplog.text) == bool(lost)
