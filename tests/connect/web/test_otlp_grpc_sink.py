"""OtlpSink over gRPC, against a grpcio server with OpenTelemetry's service, and against OtlpSource."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceResponse
from opentelemetry.proto.collector.logs.v1.logs_service_pb2_grpc import add_LogsServiceServicer_to_server

from moldau.connect import BadSettings
from moldau.connect.listeners.otlp import OtlpSource
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.otlp_sink import OtlpSink
from tests.support.apps.listener_rig import listening
from tests.support.apps.web_server import Delivery, records_of
from tests.support.security.certificates import Site

pytestmark = pytest.mark.slow


def sink(url: str, **settings: str) -> OtlpSink:
    given = {name.replace("_", "."): value for name, value in settings.items()}
    return OtlpSink("out", {"otlp.endpoint": url, "otlp.protocol": "grpc", "retry.backoff.ms": "1", **given})


@contextmanager
def collector(check: Callable[[list[str], Any], None]) -> Iterator[tuple[str, list[str]]]:
    """Yield the URL and the stored messages. `check` may abort a call."""
    stored: list[str] = []

    def export(request: Any, context: Any) -> Any:
        messages = [record.body.string_value for record in request.resource_logs[0].scope_logs[0].log_records]
        check(messages, context)
        stored.extend(messages)
        return ExportLogsServiceResponse()

    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, options=[("grpc.max_receive_message_length", 2000)])
        add_LogsServiceServicer_to_server(SimpleNamespace(Export=export), server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"http://127.0.0.1:{port}", stored
        finally:
            server.stop(0).wait()


def test_only_invalid_and_oversized_records_are_skipped() -> None:
    def check(messages: list[str], context: Any) -> None:
        if "bad" in messages:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no")

    with collector(check) as (url, stored):
        delivery = Delivery(sink(url)).run(records_of("a", "bad", "b", "x" * 3000, "c"))
    assert (stored, sorted(delivery.rejected)) == (["a", "b", "c"], [1, 3])


def test_an_outage_and_a_quota_are_retried() -> None:
    codes = [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.DEADLINE_EXCEEDED]
    with collector(lambda _, context: codes and context.abort(codes.pop(), "later")) as (url, stored):
        delivery = Delivery(sink(url)).run(records_of("a"))
    assert (stored, delivery.sink.counts["retried_requests"]) == (["a"], 3)


def test_retry_info_sets_the_delay() -> None:
    def check(_: list[str], context: Any) -> None:
        status = Status()
        status.details.add().Pack(RetryInfo(retry_delay={"seconds": 7}))
        context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
        context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "the rate is too large")

    with collector(check) as (url, _), closing(sink(url).connect()[0]) as endpoint:
        response = endpoint.request("POST", sink(url).target, b"\x0a\x02\x12\x00")
    assert (response.status, response.headers["Retry-After"]) == (429, "7")


def test_sink_and_source_use_tls_client_certificates_and_tokens(tmp_path: Path) -> None:
    site = Site(tmp_path)
    keys = {"ssl_keystore_location": site.broker, "ssl_truststore_location": site.ca, "ssl_client_auth": "required"}
    trust = {"ssl_truststore_location": site.ca}
    client = trust | {"ssl_keystore_location": site.client("web")}
    with listening(OtlpSource, "grpcs", tokens="secret", **keys) as listener:
        url = f"https://127.0.0.1:{listener.port}"
        for settings, why in (({}, "add its CA"), (trust, "UNAVAILABLE"), (client, "UNAUTHENTICATED.*credentials")):
            with pytest.raises(ConnectorTaskFailed, match=why):
                Delivery(sink(url, max_retries="0", **settings)).run(records_of("no"))
        Delivery(sink(url, bearer_token="secret", compression_type="gzip", **client)).run(records_of("a", "b"))
    assert listener.messages(2) == ["a", "b"]


@pytest.mark.parametrize(("scheme", "protocol"), [("http", "grpc"), ("grpc", "http/protobuf")])
def test_the_wrong_protocol_skips_no_record(scheme: str, protocol: str) -> None:
    with listening(OtlpSource, scheme) as listener:
        wrong = sink(f"http://127.0.0.1:{listener.port}", otlp_protocol=protocol, max_retries="0")
        with pytest.raises(ConnectorTaskFailed, match=r"port (for|expects) gRPC"):
            Delivery(wrong).run(records_of("a"))


def test_settings_that_grpc_cannot_apply_are_rejected() -> None:
    with pytest.raises(BadSettings) as raised:
        sink("https://collector.invalid/v1/logs", ssl_enabled_protocols="TLSv1.3")
    assert set(raised.value.problems) == {"otlp.endpoint", "ssl.enabled.protocols"}
