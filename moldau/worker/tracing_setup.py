"""Chooses the OpenTelemetry tracer provider of a process: the user's, or else one from the `OTEL_*` variables.

This module reads only the variables that select exporters. The SDK and the exporters read all others. Without tracing,
no OpenTelemetry package is imported, and the tracer is None.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
from collections.abc import Mapping
from typing import Any

from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.extras import install_command
from moldau.worker.span_flush import BoundedFlush, flush_timeout_s
from moldau.worker.tracing import Tracer

logger = logging.getLogger("moldau.tracing")

# The entry point of the OTLP exporter for each protocol.
_OTLP_EXPORTERS = {"http/protobuf": "otlp_proto_http", "grpc": "otlp_proto_grpc"}
_DEFAULT_PROTOCOL = "http/protobuf"

_creating = threading.Lock()  # programs in several threads must share one provider


class TracingNotInstalled(MoldauError):
    """Tracing is enabled, but its packages are not installed."""


def ambient_tracer() -> Tracer | None:
    """Return a tracer if the process has a global tracer provider, or else None."""
    if "opentelemetry.trace" not in sys.modules or _is_disabled(os.environ):
        return None
    from opentelemetry import trace

    provider = trace.get_tracer_provider()
    return None if isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider) else Tracer(provider)


def tracer_from_environment(service: str, environment: Mapping[str, str] = os.environ) -> Tracer | None:
    """Return the tracer for a part, or None if tracing is off. Call this after the user's code is imported.

    If the process has no global provider, create one from the `OTEL_*` variables, with `service` as the default service
    name. Raise TracingNotInstalled if the SDK is missing, and ConfigError if it rejects a variable.
    """
    names = _exporter_names(environment)
    if _is_disabled(environment) or "none" in names:
        return None
    flush_timeout_s()  # Reject an invalid value now, and not when the part stops.
    has_endpoint = bool(_otlp_setting(environment, "ENDPOINT"))
    with _creating:
        tracer = ambient_tracer()
        if tracer is not None or not (names or has_endpoint):
            return tracer
        try:
            _install_provider(service, _exporters(names, environment))
        except ImportError as error:
            problem = f"traces need {error.name}: {install_command('otel')}"
            # A job that ran without these packages in an earlier release must keep running.
            if _has_sdk() or not (has_endpoint or "console" in names):
                logger.error("no traces are exported, because %s", problem)
                return None
            raise TracingNotInstalled(problem) from None
        except ValueError as error:
            raise ConfigError(f"tracing cannot start; correct the OTEL_* variables: {error}") from None
        return ambient_tracer()


def _install_provider(service: str, exporters: list[Any]) -> None:
    """Set the global provider, which then also gets the spans of the user's code. It is flushed at exit."""
    if not exporters:
        return
    from opentelemetry import trace
    from opentelemetry.sdk.resources import SERVICE_NAME, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    resource = Resource.create()
    if str(resource.attributes[SERVICE_NAME]).startswith("unknown_service"):
        resource = resource.merge(Resource({SERVICE_NAME: service}))
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    atexit.register(BoundedFlush(provider.shutdown).run)
    for exporter in exporters:
        provider.add_span_processor(BatchSpanProcessor(exporter))
    trace.set_tracer_provider(provider)


def _exporters(names: list[str], environment: Mapping[str, str]) -> list[Any]:
    """Create the named exporters. As the specification demands, an unknown name is logged and ignored."""
    from importlib.metadata import entry_points

    installed = entry_points(group="opentelemetry_traces_exporter")
    known = {"otlp", "console", *installed.names}
    for name in names:
        if name not in known:
            logger.warning("OTEL_TRACES_EXPORTER: %s is ignored; install its package, or use otlp or console", name)
    selected = [name for name in names if name in known]
    if not selected and _otlp_setting(environment, "ENDPOINT"):
        selected = ["otlp"]
    exporters = []
    for name in selected:
        entry = _OTLP_EXPORTERS[_protocol(environment)] if name == "otlp" else name
        if entry not in installed.names:
            raise ImportError(name=f"the exporter {entry}")
        exporters.append(installed[entry].load()())
    return exporters


def _exporter_names(environment: Mapping[str, str]) -> list[str]:
    names = environment.get("OTEL_TRACES_EXPORTER", "").lower().replace(",", " ").split()
    return list(dict.fromkeys(names))


def _protocol(environment: Mapping[str, str]) -> str:
    """Return the OTLP protocol. An unsupported one is logged, and replaced with the default."""
    protocol = _otlp_setting(environment, "PROTOCOL").lower() or _DEFAULT_PROTOCOL
    if protocol in _OTLP_EXPORTERS:
        return protocol
    logger.warning("the OTLP protocol %s is not supported, so %s is used; grpc also works", protocol, _DEFAULT_PROTOCOL)
    return _DEFAULT_PROTOCOL


def _otlp_setting(environment: Mapping[str, str], name: str) -> str:
    """Return an OTLP variable for traces, or else the one for all signals. An empty variable counts as unset."""
    value = environment.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or environment.get(f"OTEL_EXPORTER_OTLP_{name}", "")
    return value.strip()


def _is_disabled(environment: Mapping[str, str]) -> bool:
    return environment.get("OTEL_SDK_DISABLED", "").strip().lower() == "true"


def _has_sdk() -> bool:
    try:
        import opentelemetry.sdk.trace  # noqa: F401
    except ImportError:
        return False
    return True
