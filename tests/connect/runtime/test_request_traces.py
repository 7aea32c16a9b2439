"""Concurrent requests keep their own traces on their way to a sink."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from moldau.client.consumer.bulk_reader import BulkReader
from moldau.connect import SourceBatch, SourceConnector, SourceRecord
from moldau.connect.runtime import task_control
from moldau.eventstore import Projection, Store, Subscription
from moldau.worker.tracing import Tracer
from tests.support.apps.subscription_shop import Noted
from tests.support.traces import Recording, in_request, request_headers

pytestmark = pytest.mark.slow

REQUESTS = range(1, 101)
PROGRAM = """
from opentelemetry import baggage, trace
from moldau.streams import App, count

def check(note):
    with trace.get_tracer("shop").start_as_current_span(f"check {note['text']}"):
        return baggage.get_baggage("request") == note["text"]

app = App("notes")
app.stream("shop").filter(check).group_by("text").aggregate("counts", n=count()).to("lines")
"""


class Receiver(BaseHTTPRequestHandler):
    """Receives spans over OTLP, and accepts the requests of an HTTP sink."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/v1/traces":
            for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                self.server.spans.extend([span for scope in resource.scope_spans for span in scope.spans])
        self.send_response(200)
        self.end_headers()


@pytest.fixture
def receiver():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.spans = []
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


async def serve_requests(address: str, tracer: Tracer, database: str) -> None:
    store = Store("shop", [Noted], bootstrap_servers=address, partitions=4)
    store.tracer = tracer
    span = tracer.opentelemetry_tracer.start_span
    mails = Subscription("mails")
    mails.on(Noted)(lambda recorded: span(f"mail {recorded.event.text}").end())
    view = Projection("view", [])
    view.on(Noted)(lambda _, recorded: span(f"insert {recorded.event.text}").end())

    async def request(number: int) -> None:
        with in_request(number):
            await store.append(f"note-{number}", [Noted(str(number))])

    async with store:
        await asyncio.gather(*map(request, REQUESTS))
        await mails.run(store, once=True)
        await view.run(store, database, once=True)


def test_each_of_100_requests_can_be_followed_to_the_sink(rig, receiver, tmp_path, monkeypatch) -> None:
    url = f"http://127.0.0.1:{receiver.server_port}"
    address = rig.connection.settings["bootstrap.servers"]
    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(f"{url}/v1/traces")))
    monkeypatch.setattr(task_control, "tracer_from_environment", lambda _: Tracer(provider))
    (tmp_path / "notes.py").write_text(PROGRAM)

    asyncio.run(serve_requests(address, Tracer(provider), f"sqlite:///{tmp_path}/view.db"))
    command = f"-m moldau streams run notes:app -b {address} --once --processes 2 -X state.dir=state"
    environment = {**os.environ, "OTEL_EXPORTER_OTLP_ENDPOINT": url}
    subprocess.run([sys.executable, *command.split()], cwd=tmp_path, env=environment, check=True, timeout=300)
    rig.once({"name": "out", "connector.class": "HttpSink", "topics": "lines", "http.api.url": f"{url}/sink"})
    provider.shutdown()

    by_id = {span.span_id: span for span in receiver.spans}
    for number in REQUESTS:
        spans = [span for span in receiver.spans if int.from_bytes(span.trace_id) == number]
        parents = {span.name: by_id[span.parent_span_id].name for span in spans if span.name != "append shop"}
        parents.pop("request out", None)  # It is in this trace only if the record was sent alone.
        assert parents == {
            "process mails": "append shop",
            f"mail {number}": "process mails",
            "project view": "append shop",
            f"insert {number}": "project view",
            "process notes": "append shop",
            f"check {number}": "process notes",
            "process out": "process notes",
        }
        assert {span.trace_state for span in spans} == {f"vendor={number}"}
    for name in "commit notes", "project view", "process out", "request out":
        spans = [span for span in receiver.spans if span.name == name]
        links = [link for span in spans if not span.parent_span_id for link in span.links]
        alone = [span for span in spans if span.parent_span_id and not span.links]
        assert links, name
        assert {int.from_bytes(each.trace_id) for each in links + alone} == set(REQUESTS), name


class Requests(SourceConnector):
    """Gives one batch with the records of three requests. The second has no value."""

    def start(self, positions) -> None:
        self.is_done = False

    def poll(self, *_):
        if self.is_done:
            return None
        self.is_done = True
        headers = [[(name, text.encode()) for name, text in request_headers(n).items()] for n in (1, 2, 3)]
        records = [SourceRecord("lines", value, headers=own) for value, own in zip([1, None, 3], headers, strict=True)]
        return SourceBatch(records=records, partition={"source": "requests"}, position={"at": 1})


def test_a_dead_letter_is_in_the_trace_that_its_source_gave_it(rig, monkeypatch) -> None:
    recording = Recording()
    monkeypatch.setattr(task_control, "tracer_from_environment", lambda _: recording.tracer)
    assert not rig.once({"name": "requests", "connector.class": f"{__name__}:Requests"}).trace
    rig.once(rig.sink(**{"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}))
    with BulkReader(rig.connection) as reader:
        reader.seek({("dead", 0): 0})
        (letter,) = (record for part in reader.read(30) for record in part.records())
    assert recording.origin(letter.headers) == 2
    assert dict(letter.headers)["baggage"] == b"request=2"
    assert [span.context.trace_id for span in recording.spans("reject out")] == [2]
