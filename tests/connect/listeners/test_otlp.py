"""OtlpSource, with the OpenTelemetry SDK as the sender and its protobuf classes as the oracle."""

from __future__ import annotations

import json
import random
import urllib.request
from contextlib import suppress
from typing import Any

import pytest
from google.protobuf.json_format import MessageToJson, ParseDict
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from moldau.connect.listeners.http_protocol import Request
from moldau.connect.listeners.limits import Malformed
from moldau.connect.listeners.otlp import OtlpSource
from tests.support.apps.listener_rig import listening

PROTOBUF = "application/x-protobuf"
JSON = "application/json"
ATTRIBUTES = {
    "int": {"intValue": "-9223372036854775808"},
    "false": {"boolValue": False},
    "nan": {"doubleValue": "NaN"},
    "half": {"doubleValue": 0.5},
    "bytes": {"bytesValue": "/wA="},
    "list": {"arrayValue": {"values": [{"intValue": 0}, {}, {"stringValue": ""}]}},
    "message": {"kvlistValue": {"values": [{"key": "k", "value": {"stringValue": "ž"}}]}},
}


def request_of(*records: dict[str, Any], resource: str = "shop") -> dict[str, Any]:
    scope = {"name": "orders", "version": "2", "attributes": [{"key": "name", "value": {"boolValue": True}}]}
    of_resource = {"attributes": [{"key": "service.name", "value": {"stringValue": resource}}]}
    return {"resourceLogs": [{"resource": of_resource, "scopeLogs": [{"scope": scope, "logRecords": list(records)}]}]}


def protobuf(request: dict[str, Any]) -> bytes:
    return bytes(ParseDict(request, ExportLogsServiceRequest(), max_recursion_depth=500).SerializeToString())


def test_a_body_of_bytes_is_text() -> None:
    with listening(OtlpSource, "http") as listener:
        body = protobuf(request_of({"body": {"bytesValue": "YW5u/w=="}}))
        request = urllib.request.Request(f"http://127.0.0.1:{listener.port}/v1/logs", body, {"Content-Type": PROTOBUF})
        urllib.request.urlopen(request, timeout=60).close()
    assert [each["message"] for each in listener.values] == ["ann\\xff"]


RECORD = {
    "observedTimeUnixNano": "1795531741123456789",
    "severityNumber": 14,
    "body": {"kvlistValue": {"values": [{"key": "a", "value": {"intValue": 1}}]}},
    "attributes": [{"key": key, "value": value} for key, value in ATTRIBUTES.items()],
    "eventName": "paid",
    "droppedAttributesCount": 300,
}


@pytest.mark.slow
def test_logs_from_the_opentelemetry_sdk_are_received() -> None:
    from opentelemetry.exporter.otlp.proto.http import Compression
    from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
    from opentelemetry.logs import SeverityNumber
    from opentelemetry.sdk.logs import LoggerProvider
    from opentelemetry.sdk.logs.export import SimpleLogRecordProcessor
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider

    with listening(OtlpSource, "http", tokens="secret") as listener:
        url = f"http://127.0.0.1:{listener.port}/v1/logs"
        exporter = OTLPLogExporter(url, headers={"authorization": "Bearer secret"}, compression=Compression.Gzip)
        provider = LoggerProvider(Resource({"service.name": "shop"}), shutdown_on_exit=False)
        provider.add_log_record_processor(SimpleLogRecordProcessor(exporter))
        with TracerProvider(shutdown_on_exit=False).get_tracer("t").start_as_current_span("pay") as span:
            provider.get_logger("orders", "2").emit(
                timestamp=1795531741123456789, severity_number=SeverityNumber.ERROR, body="no", attributes={"id": 7}
            )
        provider.shutdown()
    context = span.get_span_context()
    assert listener.values == [
        {"timestamp": 1795531741123, "severity": "error", "message": "no", "sender": "127.0.0.1", "id": 7}
        | {"trace_id": f"{context.trace_id:032x}", "span_id": f"{context.span_id:016x}", "severity_number": 17}
        | {"trace_flags": context.trace_flags, "resource.service.name": "shop"}
        | {"scope.name": "orders", "scope.version": "2", "time_unix_nano": 1795531741123456789}
    ]


def test_both_encodings_give_the_same_record() -> None:
    with listening(OtlpSource, "http") as listener:
        as_json = listener.post(json.dumps(request_of(RECORD | {"new": 1, "flags": None})), JSON, "/v1/logs")
        as_protobuf = listener.post(protobuf(request_of(RECORD)), PROTOBUF, "/v1/logs")
        assert listener.post(b"", PROTOBUF, "/v1/logs").status == 200
        listener.post(json.dumps(request_of({"traceId": "AB" * 16, "spanId": "0" * 16})), JSON, "/v1/logs")
    assert (as_json.status, as_json.headers["content-type"], as_json.body) == (200, JSON, b"{}")
    assert (as_protobuf.status, as_protobuf.headers["content-type"], as_protobuf.body) == (200, PROTOBUF, b"")
    first, second, bare = listener.values
    assert first == second
    assert first == (
        {"timestamp": 1795531741123, "severity": "warning", "message": '{"a":1}', "sender": "127.0.0.1"}
        | {"severity_number": 14, "event_name": "paid", "resource.service.name": "shop"}
        | {"time_unix_nano": 1795531741123456789, "otlp_body": "json", "otlp_bytes": ["/bytes"]}
        | {"scope.name": "orders", "scope.version": "2", "scope.name_": True, "int": -(1 << 63), "false": False}
        | {"nan": "NaN", "half": 0.5, "bytes": "/wA=", "list": [0, None, ""], "message_": {"k": "ž"}}
    )
    assert (bare["trace_id"], "span_id" in bare, bare["timestamp_missing"]) == ("ab" * 16, False, True)


def test_errors_are_status_messages() -> None:
    with listening(OtlpSource, "http", request_max_bytes="200000", queue_max_bytes="1000000") as listener:
        for body, path, status, why in (
            (b"", "/v1/traces", 404, "only logs"),
            (b"\x0a\x05a", "/v1/logs", 400, "ends within a field"),
            (b"\x0a\x00" * 50_000, "/v1/logs", 413, "values"),
            (protobuf(request_of(*[{}] * 5000, resource="x" * 100_000)), "/v1/logs", 413, "queue.max.bytes"),
        ):
            response = listener.post(body, PROTOBUF, path)
            assert (response.status, why in Status.FromString(response.body).message) == (status, True), response
        for body, why in ((b'{"resourceLogs":[', "ends within"), (b'{"resourceLogs":1}', "must be arrays")):
            response = listener.post(body, JSON, "/v1/logs")
            assert (response.status, why in json.loads(response.body)["message"]) == (400, True), response
        assert listener.post(b"", "text/plain", "/v1/logs").status == 415
    assert listener.values == []


@pytest.mark.slow
@pytest.mark.parametrize("media_type", [PROTOBUF, JSON])
def test_a_mutated_request_is_read_or_rejected(media_type: str) -> None:
    rng = random.Random(4)
    read = 0
    valid = protobuf(request_of(RECORD)) if media_type == PROTOBUF else json.dumps(request_of(RECORD)).encode()
    otlp = OtlpSource("logs", {"topic": "logs"})._format()
    for _ in range(400):
        body = bytearray(valid)
        for _ in range(rng.randint(1, 3)):
            body[rng.randrange(len(body))] = rng.choice([rng.randrange(256), *b'09-e"'])
        with suppress(Malformed):
            items = otlp.items_of(Request("/v1/logs", media_type, "x"), bytes(body))
            read += len(list(map(json.loads, items.accepted)))
    assert 20 < read < 380


def test_json_may_have_the_names_of_the_proto_file() -> None:
    record = {"timeUnixNano": "1795531741000000000", "body": {"stringValue": '{"log_records": 1}'}}
    record["attributes"] = [{"key": "int_value", "value": {"arrayValue": {"values": [{"intValue": 7}]}}}]
    request = ParseDict(request_of(record), ExportLogsServiceRequest())
    with listening(OtlpSource, "http") as listener:
        for keeps_names in (False, True):
            body = MessageToJson(request, preserving_proto_field_name=keeps_names).encode()
            assert listener.post(body, JSON, "/v1/logs").status == 200
    assert listener.values == [listener.values[0]] * 2
    assert (listener.values[1]["message"], listener.values[1]["int_value"]) == ('{"log_records": 1}', [7])


def test_json_with_unknown_fields_instead_of_log_records_is_rejected() -> None:
    statuses = {
        b'{"message": "x"}': 400,
        b'{"resourceLogs": [{"instrumentationLibraryLogs": [{"logs": [{}]}]}]}': 400,
        b'{"resourceLogs": [{"scopeLogs": [{"logs": [{}]}]}]}': 400,
        b' {"resourceLogs": [{"schemaUrl": "", "scopeLogs": null}]}': 200,
        json.dumps(request_of()).encode(): 200,
        json.dumps(request_of({}) | {"new": 1}).encode(): 200,
        b"": 200,
    }
    with listening(OtlpSource, "http") as listener:
        assert {body: listener.post(body, JSON, "/v1/logs").status for body in statuses} == statuses
