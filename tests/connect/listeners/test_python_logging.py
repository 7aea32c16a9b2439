"""What the network handlers of Python's `logging` send is read, or rejected with advice."""

from __future__ import annotations

import logging
from contextlib import closing
from decimal import Decimal
from logging.handlers import DatagramHandler, HTTPHandler, SocketHandler, SysLogHandler
from typing import Any
from urllib.parse import urlencode

import pytest

from moldau.connect.listeners.forward import ForwardSource
from moldau.connect.listeners.http import HttpSource
from moldau.connect.listeners.python_logging import form_event
from moldau.connect.listeners.syslog import SyslogSource
from tests.support.apps.listener_rig import listening
from tests.support.waiting import wait_until


def record_of(template: str, *arguments: Any, level: int = logging.WARNING) -> logging.LogRecord:
    return logging.LogRecord("shop", level, "shop.py", 7, template, arguments, None)


def event_of(record: logging.LogRecord) -> Any:
    return form_event(urlencode(vars(record)).encode())


@pytest.mark.parametrize(
    "call", [("100% & más",), ("",), ("%s paid %8.2f", "Zoë", 1.5), ("%(id)r", {"id": [1, None]}), ("%s", {"a": 1})]
)
def test_the_message_is_formatted_as_by_python(call: tuple[Any, ...]) -> None:
    event = event_of(record := record_of(*call))
    assert (event.message, "args" in event.fields) == (record.getMessage(), False)


@pytest.mark.parametrize("call", [("%s", Decimal(1)), ("%d", "x"), ("%99999d", 1), ("%*d", 99999, 1), ("%.9999f", 1)])
def test_other_arguments_are_kept_beside_the_message(call: tuple[Any, ...]) -> None:
    event = event_of(record_of(*call))
    assert (event.message, event.fields["args"]) == (call[0], repr(call[1:]))


def test_a_formatted_record_keeps_its_message_and_trace() -> None:
    record = record_of("%s", Decimal(1), level=45)
    record.exc_info = (ValueError, ValueError("no"), None)
    text = logging.Formatter().format(record)
    assert (event_of(record).message, event_of(record).severity) == (text, "error")


def test_another_form_is_not_a_log_record() -> None:
    assert form_event(b"name=ann&msg=hello") is None


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # HTTPHandler never closes its connection.
def test_the_http_handler_must_post(caplog: pytest.LogCaptureFixture) -> None:
    record = record_of("order %d", 7)
    with listening(HttpSource, "http") as listener:
        for method in ("GET", "POST"):
            HTTPHandler(f"127.0.0.1:{listener.port}", "/", method).emit(record)
    (value,) = listener.values
    expected = {"message": "order 7", "severity": "warning", "timestamp": int(record.created * 1000), "lineno": 7}
    assert value.items() >= expected.items()
    assert "HTTPHandler needs method='POST'" in caplog.text


@pytest.mark.slow
def test_the_syslog_handler_is_read() -> None:
    with listening(SyslogSource, "udp") as listener, closing(SysLogHandler(("127.0.0.1", listener.port))) as handler:
        handler.emit(record_of("order 7: Zoë\nwaits"))
        (value,) = listener.awaited(1)
    assert (value["message"], value["severity"]) == ("order 7: Zoë\nwaits", "warning")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "scheme"), [(SyslogSource, "tcp"), (SyslogSource, "udp"), (HttpSource, "http"), (ForwardSource, "tcp")]
)
def test_pickles_are_rejected_with_advice(kind: Any, scheme: str, caplog: pytest.LogCaptureFixture) -> None:
    handler_class = DatagramHandler if scheme == "udp" else SocketHandler
    with listening(kind, scheme) as listener, closing(handler_class("127.0.0.1", listener.port)) as handler:
        handler.emit(record_of("hello"))
        wait_until(lambda: "use SysLogHandler" in caplog.text)
    assert (listener.values, listener.counts["rejected_requests"]) == ([], 1)
