"""The proxy that gives the benchmark's object store its latency."""

from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from bench.delaying_proxy import HOST, delaying_proxy
from tests.support.apps.web_server import Reply, WebServer


def test_each_request_of_a_connection_is_delayed_once_and_its_response_is_unchanged():
    body = bytes(range(256)) * 20_000
    delays = []
    with (
        WebServer(lambda _: Reply(200, body)) as server,
        delaying_proxy(urlsplit(server.url).port, 0.03, delays.append) as port,
        closing(HTTPConnection(HOST, port)) as connection,
    ):
        for _ in range(3):
            connection.request("GET", "/")
            assert connection.getresponse().read() == body
    assert delays == [0.03] * 3
