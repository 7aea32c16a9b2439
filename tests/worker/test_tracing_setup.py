"""The choice of a tracer provider and its exporters."""

import importlib.metadata
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.core.base.errors import ConfigError
from moldau.worker.tracing_setup import tracer_from_environment

ENDPOINT = "OTEL_EXPORTER_OTLP_ENDPOINT=unused"


class Exporters(dict):
    """Stands in for the installed exporters, and keeps those that were created."""

    names = ("console", "otlp_proto_http", "otlp_proto_grpc", "zipkin_json")

    def __getitem__(self, name):
        return SimpleNamespace(load=lambda: lambda: self.setdefault(name, InMemorySpanExporter()))


@pytest.fixture
def exporters(monkeypatch):
    """Replace the exporters, and the global provider, which a process can set only once."""
    providers = [trace.ProxyTracerProvider()]
    created = Exporters()
    real = importlib.metadata.entry_points

    def entry_points(**filters):
        return created if filters == {"group": "opentelemetry_traces_exporter"} else real(**filters)

    monkeypatch.setattr(trace, "get_tracer_provider", lambda: providers[-1])
    monkeypatch.setattr(trace, "set_tracer_provider", providers.append)
    monkeypatch.setattr(importlib.metadata, "entry_points", entry_points)
    yield created
    for provider in providers[1:]:
        provider.shutdown()


@pytest.fixture
def start(exporters, monkeypatch):
    def start(variables):
        for variable in variables.split():
            monkeypatch.setenv(*variable.split("=", 1))
        return tracer_from_environment("shop")

    return start


@pytest.mark.parametrize(
    ("variables", "expected", "warning"),
    [
        (f"{ENDPOINT} OTEL_TRACES_EXPORTER= OTEL_EXPORTER_OTLP_PROTOCOL=", ["otlp_proto_http"], ""),
        ("OTEL_TRACES_EXPORTER=otlp OTEL_EXPORTER_OTLP_PROTOCOL=GRPC", ["otlp_proto_grpc"], ""),
        (f"{ENDPOINT} OTEL_EXPORTER_OTLP_PROTOCOL=x OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=grpc", ["otlp_proto_grpc"], ""),
        (f"{ENDPOINT} OTEL_TRACES_EXPORTER=Console,zipkin_json", ["console", "zipkin_json"], ""),
        (f"{ENDPOINT} OTEL_EXPORTER_OTLP_PROTOCOL=http/json", ["otlp_proto_http"], "http/json is not supported"),
        (f"{ENDPOINT} OTEL_TRACES_EXPORTER=oltp", ["otlp_proto_http"], "oltp is ignored"),
        ("OTEL_TRACES_EXPORTER=oltp", [], "oltp is ignored"),
        (f"{ENDPOINT} OTEL_TRACES_EXPORTER=None", [], ""),
    ],
)
def test_the_variables_select_the_exporters(start, exporters, caplog, variables, expected, warning):
    assert (start(variables) is not None) == bool(expected)
    assert list(exporters) == expected
    assert warning in caplog.text if warning else not caplog.text


@pytest.mark.parametrize(
    ("variable", "name"),
    [
        ("OTEL_SERVICE_NAME=", "shop"),
        ("OTEL_SERVICE_NAME=own", "own"),
        ("OTEL_RESOURCE_ATTRIBUTES=service.name=own", "own"),
        ("OTEL_RESOURCE_ATTRIBUTES=k8s.service.name=other", "shop"),
    ],
)
def test_the_part_names_the_service_unless_the_user_does(start, variable, name):
    start(f"{ENDPOINT} {variable}")
    assert trace.get_tracer_provider().resource.attributes["service.name"] == name


def test_a_users_provider_is_flushed_and_stays_open(start, exporters):
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(export.BatchSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    for count, variables in enumerate(["", ENDPOINT], start=1):
        tracer = start(variables)
        tracer.opentelemetry_tracer.start_span("ours").end()
        tracer.close()
        assert len(exporter.get_finished_spans()) == count
    assert not exporters


def test_a_missing_exporter_is_reported_and_does_not_stop_the_job(start, exporters, caplog):
    exporters.names = ("otlp_proto_http",)
    assert start(f"{ENDPOINT} OTEL_EXPORTER_OTLP_PROTOCOL=grpc") is None
    assert "otlp_proto_grpc" in caplog.text
    assert "pip install" in caplog.text


def test_a_value_that_the_sdk_rejects_is_a_config_error(start):
    with pytest.raises(ConfigError, match="OTEL_SPAN_LINK_COUNT_LIMIT"):
        start(f"{ENDPOINT} OTEL_SPAN_LINK_COUNT_LIMIT=many")


def test_an_invalid_flush_timeout_is_rejected_at_the_start(start):
    with pytest.raises(ConfigError, match="MOLDAU_TRACE_FLUSH_TIMEOUT_MS"):
        start(f"{ENDPOINT} MOLDAU_TRACE_FLUSH_TIMEOUT_MS=5s")


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_a_collector_that_never_responds_does_not_keep_a_part_running(protocol):
    program = """
from moldau.worker.tracing_setup import tracer_from_environment
tracer = tracer_from_environment("shop")
for _ in range(2000):
    tracer.opentelemetry_tracer.start_span("ours").end()
tracer.close()
"""
    with socket.create_server(("127.0.0.1", 0)) as collector:
        variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{collector.getsockname()[1]}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": protocol,
            "OTEL_EXPORTER_OTLP_TIMEOUT": "600",
            "MOLDAU_TRACE_FLUSH_TIMEOUT_MS": "100",
            "no_grpc_proxy": "127.0.0.1",
            "no_proxy": "127.0.0.1",
        }
        command = [sys.executable, "-c", program]
        done = subprocess.run(command, env=os.environ | variables, timeout=60, check=True, capture_output=True)
    assert done.stderr.count(b"not exported within 0.1 s") == 2


@pytest.mark.slow
def test_our_spans_and_the_users_reach_a_grpc_collector_at_exit():
    import grpc
    from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

    program = """
import sys
from moldau.worker.tracing_setup import tracer_from_environment
assert tracer_from_environment("shop", {}) is None and "opentelemetry" not in sys.modules
from opentelemetry import trace
users = trace.get_tracer("user")
tracer = tracer_from_environment("shop")
tracer.opentelemetry_tracer.start_span("ours").end()
tracer.close()
users.start_span("users").end()
"""
    received = []

    def receive(request, context):
        team = dict(context.invocation_metadata())["team"]
        for scope in request.resource_spans[0].scope_spans:
            received.extend((team, span.name) for span in scope.spans)
        return trace_service_pb2.ExportTraceServiceResponse()

    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(SimpleNamespace(Export=receive), server)
        variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc",
            "OTEL_EXPORTER_OTLP_HEADERS": "team=a",
            "no_grpc_proxy": "127.0.0.1",
        }
        server.start()
        try:
            subprocess.run([sys.executable, "-c", program], env=os.environ | variables, timeout=60, check=True)
        finally:
            server.stop(None).wait()
    assert received == [("a", "ours"), ("a", "users")]
