"""Spans of batches, by OpenTelemetry's own SDK; off costs nothing."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.worker.tracing import Tracer
from moldau.worker.tracing_setup import TracingNotInstalled, tracer_from_environment

FIRST = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
SECOND = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-00"


def test_one_trace_is_the_parent_and_several_become_links() -> None:
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    tracer = Tracer(provider)
    child = tracer.start("process views", [FIRST, None, FIRST.encode()], messaging__destination__name="views")
    assert child.traceparent.startswith("00-0af7651916cd43dd8448eb211c80319c-")
    child.add(messaging__batch__message_count=3)
    child.end()
    tracer.start("process views", [FIRST, SECOND, b"\xff", "00-0-0-0", "nonsense"]).end(ValueError("no"))
    first, second = exporter.get_finished_spans()
    assert first.parent is not None
    assert f"{first.parent.span_id:x}" == "b7ad6b7169203331"
    assert dict(first.attributes or {}) == {
        "messaging.system": "kafka",
        "messaging.destination.name": "views",
        "messaging.batch.message_count": 3,
    }
    assert second.parent is None
    assert [f"{link.context.span_id:016x}" for link in second.links] == ["b7ad6b7169203331", "00f067aa0ba902b7"]
    assert second.status.description == "no"


def test_tracing_is_off_unless_it_is_configured(monkeypatch: pytest.MonkeyPatch) -> None:
    assert tracer_from_environment("app", {}) is None
    assert (
        tracer_from_environment(
            "app", {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:1", "OTEL_SDK_DISABLED": "true"}
        )
        is None
    )
    assert tracer_from_environment("app", {"OTEL_TRACES_EXPORTER": "none"}) is None
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    with pytest.raises(TracingNotInstalled, match=r"-m pip install .*opentelemetry-sdk>="):
        tracer_from_environment("app", {"OTEL_TRACES_EXPORTER": "console"})


def test_a_process_prints_its_spans() -> None:
    program = """
from moldau.worker.tracing_setup import tracer_from_environment as tracer_of
tracer = tracer_of("top-pages")
tracer.start("process views", []).end()
tracer.close()
"""
    environment = {**os.environ, "OTEL_TRACES_EXPORTER": "console"}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60)
    assert '"service.name": "top-pages"' in done.stdout, done.stderr


def test_a_library_uses_the_tracer_of_its_program() -> None:
    program = """
import sys
from moldau.worker.tracing_setup import ambient_tracer
assert ambient_tracer() is None and "opentelemetry" not in sys.modules
from opentelemetry import trace
assert ambient_tracer() is None
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
assert ambient_tracer() is not None
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 0
