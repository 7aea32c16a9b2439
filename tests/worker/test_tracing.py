"""Spans of records and batches, by OpenTelemetry's own SDK; off costs nothing."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from moldau.client.trace_headers import trace_of
from moldau.worker.tracing_setup import TracingNotInstalled, tracer_from_environment
from tests.support.traces import Recording, current_request, linked, request_headers

FIRST, SECOND, THIRD = (trace_of(request_headers(number).items()) for number in (1, 2, 3))


def test_one_trace_is_the_parent_and_several_become_links() -> None:
    recording = Recording()
    with recording.tracer.start("one", [FIRST, "", FIRST], messaging__destination__name="views") as one, one.current():
        assert current_request() == 1
        recording.tracer.start("several", [FIRST, SECOND]).end(ValueError("no"))
    several, child = recording.spans()
    assert child.parent.span_id == 1
    assert dict(child.attributes) == {"messaging.system": "kafka", "messaging.destination.name": "views"}
    assert (several.parent, linked(several), several.status.description) == (None, {1, 2}, "no")


def test_each_trace_links_to_its_batch_even_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SPAN_LINK_COUNT_LIMIT", "2")
    recording = Recording()
    with pytest.raises(ValueError, match="secret"), recording.tracer.batch("write", [FIRST, SECOND, "", THIRD]):
        raise ValueError("secret")
    *members, batch = recording.spans()
    assert (batch.parent, linked(batch), batch.status.description) == (None, {1, 2}, "secret")
    assert {span.context.trace_id for span in members if linked(span) == {batch.context.trace_id}} == {1, 2, 3}
    assert {span.status.description for span in members} == {"ValueError"}


@pytest.mark.parametrize("value", [None, b"\xff", 7, "00-0-0-0", f"00-{0:032}-{1:016}-01", f"00-{1:032}-{1:016}-01-x"])
def test_an_invalid_traceparent_is_no_trace(value: object) -> None:
    assert trace_of([("traceparent", value), ("baggage", "a=b")]) == ""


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
