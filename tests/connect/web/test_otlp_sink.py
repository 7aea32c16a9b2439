"""OtlpSink, whose requests are read back with OpenTelemetry's own messages."""

from __future__ import annotations

import base64
import json
import math
import sys
from collections.abc import Callable
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse
from opentelemetry.proto.logs.v1 import logs_pb2

from moldau.connect import BadSettings
from moldau.connect.listeners.otlp import OtlpSource
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.otlp_sink import OtlpSink
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.listener_rig import listening
from tests.support.apps.web_server import Delivery, Reply, Request, WebServer, records_of

PROTOCOLS = pytest.mark.parametrize("protocol", ["http/protobuf", "http/json"])


def sink(server: WebServer, protocol: str = "http/protobuf") -> OtlpSink:
    more = {"otlp.protocol": protocol, "otlp.resource.attributes": "service.name=shop", "retry.backoff.ms": "1"}
    return OtlpSink("out", {"otlp.endpoint": server.url, **more})


def decoded(request: Request) -> Any:
    if request.headers["Content-Type"] == "application/x-protobuf":
        return ExportLogsServiceRequest.FromString(request.body)

    def with_base64(fields: dict[str, Any]) -> dict[str, Any]:  # OTLP's JSON differs from protobuf's in its ids
        ids = fields.keys() & {"traceId", "spanId"}
        return fields | {name: base64.b64encode(bytes.fromhex(fields[name])).decode() for name in ids}

    return json_format.ParseDict(json.loads(request.body, object_hook=with_base64), ExportLogsServiceRequest())


def plain(value: Any) -> Any:
    kind = value.WhichOneof("value")
    if kind == "kvlist_value":
        return attributes(value.kvlist_value.values)
    return (
        [plain(each) for each in value.array_value.values] if kind == "array_value" else kind and getattr(value, kind)
    )


def attributes(pairs: Any) -> dict[str, Any]:
    return {pair.key: plain(pair.value) for pair in pairs}


@PROTOCOLS
def test_record_fields_map_to_otlp_fields_and_attributes(server: WebServer, protocol: str) -> None:
    others = {"n": -5, "x": math.inf, "b": b"\xff", "no": None, "deep": {"a": [True, 1.5, "x" * 300]}, "span_id": "x"}
    log = {"timestamp": 1_700_000_000_123, "severity": "error", "message": "no", "trace_id": "ab" * 16, **others}
    relayed = {"resource.host": "a", "scope.name": "lib", "scope.kind": "b", "trace_flags": 1, "big": 1 << 70}
    deep: Any = 1
    for _ in range(40):
        deep = [deep]
    assert list(Delivery(sink(server, protocol)).run(records_of(log, "a line", relayed, deep)).rejected) == [3]
    (request,) = server.requests
    ours, theirs = decoded(request).resource_logs
    first, second = ours.scope_logs[0].log_records
    assert (request.path, attributes(ours.resource.attributes)) == ("/v1/logs", {"service.name": "shop"})
    assert (first.time_unix_nano, first.observed_time_unix_nano) == (1_700_000_000_123 * 10**6, 1_709_251_200 * 10**9)
    assert (first.severity_number, first.severity_text, first.trace_id) == (17, "error", b"\xab" * 16)
    assert (plain(first.body), attributes(first.attributes)) == ("no", others)
    assert (plain(second.body), second.time_unix_nano, second.severity_number) == ("a line", 1_709_251_200 * 10**9, 0)
    assert attributes(theirs.resource.attributes) == {"service.name": "shop", "host": "a"}
    (scope,) = theirs.scope_logs
    assert (attributes(scope.scope.attributes), scope.log_records[0].flags) == ({"kind": "b"}, 1)
    assert (scope.scope.name, attributes(scope.log_records[0].attributes)) == ("lib", {"big": str(1 << 70)})


@PROTOCOLS
@pytest.mark.parametrize("rejected", [1, 2])
def test_a_partial_success_is_reported_and_not_retried(
    server: WebServer, protocol: str, rejected: int, caplog: pytest.LogCaptureFixture
) -> None:
    response = ExportLogsServiceResponse()
    response.partial_success.rejected_log_records = rejected
    response.partial_success.error_message = "too old"
    is_json = protocol == "http/json"
    server.script = [
        Reply(200, json_format.MessageToJson(response).encode() if is_json else response.SerializeToString())
    ]
    done = Delivery(sink(server, protocol)).run(records_of("a", "b"))
    assert (len(server.requests), done.sink.counts["rejected_log_records"]) == (1, rejected)
    assert list(done.rejected) == ([0, 1] if rejected == 2 else [])
    assert "too old" in caplog.text + "".join(done.rejected.values())


def rejecting_old(stored: list[str]) -> Callable[[Request], Reply]:
    """A receiver that keeps what is not "old", and reports the rest as a partial success."""

    def respond(request: Request) -> Reply:
        scopes = [scope for resource in decoded(request).resource_logs for scope in resource.scope_logs]
        bodies = [plain(log.body) for scope in scopes for log in scope.log_records]
        stored.extend(body for body in bodies if body != "old")
        response = ExportLogsServiceResponse()
        response.partial_success.rejected_log_records = bodies.count("old")
        return Reply(200, response.SerializeToString())

    return respond


def test_a_partial_success_keeps_its_request_as_dead_letters(server: WebServer) -> None:
    stored: list[str] = []
    server.respond, delivery = rejecting_old(stored), Delivery(sink(server))
    delivery.sink.has_dead_letter_topic = True
    delivery.run(records_of("a", "old", "b"))
    assert (stored, list(delivery.rejected)) == (["a", "b"], [0, 1, 2])
    assert "rejects 1 of 3 log records" in delivery.rejected[0]


def test_without_tolerance_a_partial_success_fails_the_task_and_repeats_nothing(server: WebServer) -> None:
    stored: list[str] = []
    server.respond, delivery = rejecting_old(stored), Delivery(sink(server), tolerates=False)
    with pytest.raises(ConnectorTaskFailed, match=r"rejects 1 of 5 .* offsets 0 to 4"):
        delivery.run(records_of("a", "b", "old", "c", "d"))
    assert (stored, list(delivery.committed.values())) == (["a", "b", "c", "d"], [5])
    assert delivery.sink.counts["rejected_log_records"] == 1


@pytest.mark.slow
def test_a_single_run_fails_after_it_has_committed_a_partial_success(rig: ConnectRig, server: WebServer) -> None:
    stored: list[str] = []
    server.respond = rejecting_old(stored)
    for value in (b'"a"', b'"old"', b'"b"'):
        rig.produce(value)
    config = {"name": "out", "connector.class": "OtlpSink", "topics": "lines", "otlp.endpoint": server.url}
    config |= {"linger.ms": "600000"}  # one request, at the end of the run
    assert "lines-0 offsets 0 to 2" in rig.once(config).trace
    assert (rig.once(config).failure, stored) == (None, ["a", "b"])


def test_without_tolerance_restarts_stay_at_a_record_that_is_known_to_be_rejected(server: WebServer) -> None:
    stored: list[str] = []
    server.respond, records = rejecting_old(stored), records_of("old", "old", "a")
    first, restarted = (Delivery(sink(server), tolerates=False) for _ in range(2))
    with pytest.raises(ConnectorTaskFailed, match="offset 0"):
        first.run(records[:2])
    restarted.sink.counts = first.sink.counts
    with pytest.raises(ConnectorTaskFailed, match="offset 0"):
        restarted.run(records)
    assert not stored


def test_only_the_specifications_statuses_are_retried(server: WebServer) -> None:
    server.script = [Reply(status) for status in (429, 502, 503, 504, 500)]
    with pytest.raises(ConnectorTaskFailed, match=r"status 500.*No record was skipped"):
        Delivery(sink(server)).run(records_of("a"))
    assert len(server.requests) == 5


def test_protobuf_needs_its_extra(server: WebServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry.proto.logs.v1.logs_pb2", None)
    with pytest.raises(BadSettings, match="use http/json, or install"):
        sink(server)


@PROTOCOLS
def test_a_web_page_is_no_acknowledgement(server: WebServer, protocol: str) -> None:
    server.script = [Reply(200, b"<html>Sign in</html>", {"Content-Type": "text/html; charset=utf-8"})]
    delivery = Delivery(sink(server, protocol))
    with pytest.raises(ConnectorTaskFailed, match=r"Sign in.*check otlp\.endpoint"):
        delivery.run(records_of("a"))
    assert not any(delivery.committed.values())


def test_an_event_name_is_sent_with_a_library_that_lacks_the_field(
    server: WebServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool = descriptor_pool.DescriptorPool()
    for file in (*logs_pb2.DESCRIPTOR.dependencies, logs_pb2.DESCRIPTOR):
        definition = descriptor_pb2.FileDescriptorProto.FromString(file.serialized_pb)
        for message in definition.message_type:
            for field in [field for field in message.field if field.name == "event_name"]:
                message.field.remove(field)
        pool.Add(definition)
    without_field = pool.FindMessageTypeByName(logs_pb2.LogRecord.DESCRIPTOR.full_name)
    monkeypatch.setattr(logs_pb2, "LogRecord", message_factory.GetMessageClass(without_field))
    assert not Delivery(sink(server)).run(records_of({"message": "m", "event_name": "paid"})).rejected
    (log,) = decoded(server.requests[0]).resource_logs[0].scope_logs[0].log_records
    assert (log.event_name, plain(log.body), attributes(log.attributes)) == ("paid", "m", {})


@PROTOCOLS
@pytest.mark.parametrize("has_namesakes", [False, True])
def test_attributes_keep_their_places_from_the_source_to_the_sink(
    server: WebServer, protocol: str, has_namesakes: bool
) -> None:
    def pairs(*names: str, value: str = "ab" * 16) -> list[dict[str, Any]]:
        return [{"key": name, "value": {"stringValue": value}} for name in names]

    names = ["resource.type", "scope.name", "scope.id", "event_name", "trace_id", "severity_text", "otlp_attributes"]
    names += ["otlp_bytes", "otlp_body"]
    record = {"attributes": pairs(*names, "scope.x_", "id")} | ({"eventName": "paid"} if has_namesakes else {})
    of_resource = pairs(*["type"][:has_namesakes], value="vm")
    request = {"resourceLogs": [{"resource": {"attributes": of_resource}, "scopeLogs": [{"logRecords": [record]}]}]}
    with listening(OtlpSource, "http") as listener:
        listener.post(json.dumps(request), path="/v1/logs")
    Delivery(sink(server, protocol)).run(records_of(*listener.values))
    (logs,) = decoded(server.requests[0]).resource_logs
    scope = logs.scope_logs[0].scope
    (log,) = logs.scope_logs[0].log_records
    assert attributes(logs.resource.attributes) == {"service.name": "shop"} | ({"type": "vm"} if has_namesakes else {})
    assert (scope.ByteSize(), log.trace_id, log.severity_text) == (0, b"", "")
    assert attributes(log.attributes).keys() - {"sender", "timestamp_missing"} == {*names, "scope.x_", "id"}


@PROTOCOLS
def test_a_relayed_record_keeps_its_precise_time_and_the_type_of_its_body(server: WebServer, protocol: str) -> None:
    bodies = [{"kvlistValue": {"values": [{"key": "a", "value": {"intValue": "1"}}]}}, {"stringValue": '{"a":1}'}]
    times = [1_700_000_000_123_456_789, 1_700_000_000_123_999_000]
    records = [{"timeUnixNano": str(time), "body": body} for time, body in zip(times, bodies, strict=True)]
    with listening(OtlpSource, "http") as listener:
        listener.post(json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}), path="/v1/logs")
    changed = listener.values[0] | {"timestamp": 1_800_000_000_000, "message": "replaced"}
    Delivery(sink(server, protocol)).run(records_of(*listener.values, changed))
    logs = decoded(server.requests[0]).resource_logs[0].scope_logs[0].log_records
    assert [log.time_unix_nano for log in logs] == [*times, 1_800_000_000 * 10**9]
    assert [plain(log.body) for log in logs] == [{"a": 1}, '{"a":1}', "replaced"]
    assert list(attributes(logs[0].attributes)) == ["sender"]


@PROTOCOLS
def test_relayed_bytes_stay_bytes(server: WebServer, protocol: str) -> None:
    def of_bytes(data: bytes) -> dict[str, str]:
        return {"bytesValue": base64.b64encode(data).decode()}

    texts = ["ž \\xff".encode(), b"\xff \\xff \\x5c \\\xfe", b""]
    pairs = [{"key": name, "value": of_bytes(b"\0\xff")} for name in ("a/b", "sender", "trace_id")]
    nested = {"arrayValue": {"values": [{"stringValue": "AP8="}, {"kvlistValue": {"values": pairs[:1]}}]}}
    records = [{"body": body, "attributes": pairs} for body in (*map(of_bytes, texts), nested)]
    request = {"resourceLogs": [{"resource": {"attributes": pairs[:1]}, "scopeLogs": [{"logRecords": records}]}]}
    with listening(OtlpSource, "http") as listener:
        listener.post(json.dumps(request), path="/v1/logs")
    masked = listener.values[0] | {"a/b": "[REDACTED]"}
    Delivery(sink(server, protocol)).run(records_of(*listener.values, masked))
    (of_resource,) = decoded(server.requests[0]).resource_logs
    *logs, masked_log = of_resource.scope_logs[0].log_records
    assert [plain(log.body) for log in logs] == [*texts, ["AP8=", {"a/b": b"\0\xff"}]]
    sent = {name: value for name, value in attributes(logs[0].attributes).items() if name != "timestamp_missing"}
    assert sent == {"sender": "127.0.0.1"} | dict.fromkeys(("a/b", "sender_", "trace_id"), b"\0\xff")
    assert attributes(of_resource.resource.attributes)["a/b"] == b"\0\xff"
    assert attributes(masked_log.attributes)["a/b"] == "[REDACTED]"


def test_the_severity_text_agrees_with_a_trace_number(server: WebServer) -> None:
    Delivery(sink(server)).run(records_of({"severity": "debug", "severity_number": 1, "message": "a"}))
    (log,) = decoded(server.requests[0]).resource_logs[0].scope_logs[0].log_records
    assert (log.severity_number, log.severity_text) == (1, "trace")
