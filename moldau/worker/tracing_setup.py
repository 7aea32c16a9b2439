"""Sets up OpenTelemetry tracing.

It is enabled if the environment names an exporter (`OTEL_EXPORTER_OTLP_ENDPOINT`, `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT`
or `OTEL_TRACES_EXPORTER=console`), and needs the `otel` extra. Otherwise the tracer is None.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping

from moldau.core.base.errors import MoldauError
from moldau.core.base.extras import install_command
from moldau.worker.tracing import Tracer

_ENDPOINTS = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")


class TracingNotInstalled(MoldauError):
    """Tracing is enabled, but its packages are not installed."""


def ambient_tracer() -> Tracer | None:
    """Return a tracer if the application has set up OpenTelemetry itself, or else None."""
    trace = sys.modules.get("opentelemetry.trace")
    provider = None if trace is None else trace.get_tracer_provider()
    return None if trace is None or isinstance(provider, trace.ProxyTracerProvider) else Tracer(provider)


def tracer_from_environment(service: str, environment: Mapping[str, str] = os.environ) -> Tracer | None:
    """Create a tracer from the `OTEL_*` variables. Return None if tracing is off.

    Raise TracingNotInstalled if its packages are missing.
    """
    kind = environment.get("OTEL_TRACES_EXPORTER", "otlp")
    if environment.get("OTEL_SDK_DISABLED", "").lower() == "true" or kind == "none":
        return None
    if kind != "console" and not any(map(environment.get, _ENDPOINTS)):
        return None
    try:
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter, SpanExporter

        exporter: SpanExporter
        if kind == "console":
            exporter = ConsoleSpanExporter()
        else:
            from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

            exporter = OTLPSpanExporter()
    except ImportError as error:
        raise TracingNotInstalled(f"traces need {error.name}: {install_command('otel')}") from None
    named = "OTEL_SERVICE_NAME" in environment or "service.name=" in environment.get("OTEL_RESOURCE_ATTRIBUTES", "")
    provider = TracerProvider(resource=Resource.create({} if named else {"service.name": service}))
    provider.add_span_processor(BatchSpanProcessor(exporter))
    return Tracer(provider)
