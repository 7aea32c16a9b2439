"""A topic's Produce tab, and the route that resends an existing record.

With a schema registry, the user types JSON, which is encoded with a subject's latest schema or with a schema id.
"""

from __future__ import annotations

import time
from contextlib import suppress

from starlette.responses import JSONResponse, Response

from moldau.client.admin.metadata import describe_topic
from moldau.client.model import TopicDescription
from moldau.console.errors import PageError, describe_error
from moldau.console.forms import produce_form
from moldau.console.forms.produce_form import RecordField
from moldau.console.forms.schema_encoding import encode, example
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.schemas import subjects
from moldau.console.pages.topics.record import MASKED
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.display import BINARY_FORMATS, DisplayContent, DisplayRecord, pretty
from moldau.console.records.record_lookup import read_record, requested_place
from moldau.console.records.record_query import int_field
from moldau.console.records.record_view import format_titles
from moldau.console.records.subject_names import topic_of
from moldau.console.services import registry
from moldau.core.base.errors import MoldauError
from moldau.serialization.copy_origin import OriginMarker
from moldau.serialization.schemas import exact_json
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.wire_format import frame, header_name, without_origin

PAGE = ConsolePage("/topics")
SUGGESTED_MAX = 500
EXAMPLE = "This is an example made from the schema. Edit it before you produce it."


@PAGE.get("/topics/{topic}/produce")
def show(context: PageContext) -> Response:
    """Show the Produce form.

    It is prefilled with the record selected in the URL, or with an example from the schemas.
    """
    topic, _ = find(context)
    if "offset" in context.query:
        record = _given(context, topic.name)
        headers = produce_form.headers_text([(name, content.raw) for name, content in record.headers])
        return _form(context, topic, _field(record.key), _field(record.value), headers)
    key = _usual(context, topic.name, "key", RecordField(produce_form.NONE, ""))
    value = _usual(context, topic.name, "value", RecordField(produce_form.TEXT, ""))
    return _form(context, topic, key, value, "")


@PAGE.get("/schemas/example")
def show_example(context: PageContext) -> Response:
    """Return an example value for the schema in the query, as JSON for the Produce form's script."""
    text, note = _example(context, context.query.get("schema", ""))
    return JSONResponse({"text": text, "note": note})


def _example(context: PageContext, schema: str) -> tuple[str, str]:
    """Return an example value for a schema, and a note. On failure the example is empty and the note says why."""
    try:
        with registry(context) as client:
            return example(client, schema, time.time_ns() // 1_000_000), EXAMPLE
    except (MoldauError, PageError, SchemaError) as error:
        return "", f"There is no example: {error}"


def _form(
    context: PageContext,
    topic: TopicDescription,
    key: RecordField,
    value: RecordField,
    headers: str,
    *,
    status: int = 200,
    problem: str = "",
) -> Response:
    """Render the Produce form with the given key, value and headers, and an optional error message."""
    return topic_page(
        context,
        "topic_produce.html",
        "produce",
        topic=topic,
        key=key,
        value=value,
        headers=headers,
        partition=context.form.get("partition", ""),
        forms={
            **({produce_form.SCHEMA: "Avro, Protobuf or JSON Schema"} if context.registry else {}),
            **format_titles(with_schemas=False),
            produce_form.NONE: "None (null)",
        },
        subjects=_subjects(context, topic.name),
        status=status,
        problem=problem,
    )


def _field(content: DisplayContent) -> RecordField:
    """Return a form field that reproduces a key or value. Schema-encoded data becomes JSON with its schema id."""
    # Use the schema only if its id is at the start of the data. The form always writes the id there, so it could not
    # reproduce a record that has the id in a header.
    framed = frame(content.raw or b"")
    if framed is not None and content.schema.isdigit() and framed.schema == int(content.schema) and not content.problem:
        text = pretty(content) if content.structured else exact_json.dumps(content.value).decode()
        return RecordField(produce_form.SCHEMA, text, content.schema)
    if content.kind in BINARY_FORMATS or content.kind == "hex":
        with suppress(PageError):  # fails for MessagePack with binary data, which JSON cannot express
            if produce_form.from_field("", content.kind, pretty(content)) == content.raw:
                return RecordField(content.kind, pretty(content))
    return produce_form.as_field(content.raw)


def _usual(context: PageContext, topic: str, part: str, usual: RecordField) -> RecordField:
    """Return the initial form field for a key or value.

    If the URL's query names a schema subject, or the topic has one, the field holds an example value for that schema.
    Otherwise the argument `usual` is returned.
    """
    requested = context.query.get(f"{part}_schema", "")
    subject = requested or f"{topic}-{part}"
    if requested or subject in _subjects(context, topic):
        text, note = _example(context, subject)
        return RecordField(produce_form.SCHEMA, text, subject, note)
    return usual._replace(schema=subject)


def _subjects(context: PageContext, topic: str) -> list[str]:
    """Return the subjects to suggest in the form, with the topic's own subjects first."""
    with suppress(MoldauError, PageError):
        names = subjects(context).value.subjects if context.registry else []
        return sorted(names, key=lambda name: not (named := topic_of(name)) or named.topic != topic)[:SUGGESTED_MAX]
    return []


def _given(context: PageContext, topic: str) -> DisplayRecord:
    """Read the record that the request names, in order to resend it. Raise PageError if it is masked."""
    record = read_record(context, topic, *requested_place(context)).record
    if record.masked:
        raise PageError(MASKED, 403)
    return record


@PAGE.post("/topics/{topic}/produce")
def produce(context: PageContext) -> Response:
    """Produce the form's record. After an error, the form is shown again with its input."""
    topic, _ = find(context)
    form = context.form
    key, value = (
        RecordField(
            form.get(f"{name}_form", produce_form.TEXT), form.get(name, ""), form.get(f"{name}_schema", "").strip()
        )
        for name in ("key", "value")
    )
    headers = form.get("headers", "")
    try:
        partition = int_field(form, "partition", -1, 1 << 31)
        if partition >= len(topic.partitions):
            raise PageError(f"{topic.name} has no partition {partition}, only 0 to {len(topic.partitions) - 1}.")
        record = _data(context, "key", key), _data(context, "value", value), _headers(headers, key, value)
        sent = produce_form.send(context.login.connection, topic.name, *record, partition)
    except Exception as error:
        known = (400, str(error)) if isinstance(error, SchemaError) else describe_error(error)
        if known is None or known[0] == 401:
            raise
        return _form(context, topic, key, value, headers, status=known[0], problem=known[1])
    # Pass binary formats on to the record's page, because it cannot detect them from the bytes.
    formats = {
        f"{name}_format": field.form for name, field in (("key", key), ("value", value)) if field.form in BINARY_FORMATS
    }
    return _done(context, topic.name, sent, **formats)


def _data(context: PageContext, name: str, field: RecordField) -> bytes | None:
    """Convert the form's key or value to bytes, using the schema registry if the field names a schema."""
    if field.form != produce_form.SCHEMA:
        return produce_form.from_field(name, field.form, field.text)
    with registry(context) as client:
        return encode(client, field.schema, field.text, context.params["topic"])


def _headers(text: str, key: RecordField, value: RecordField) -> produce_form.Headers:
    """Parse the form's headers.

    If the key or value is about to be encoded with a schema, the headers that refer to its previous schema are dropped.
    """
    fields = ((True, key), (False, value))
    stale = {header_name(is_key=is_key) for is_key, field in fields if field.form == produce_form.SCHEMA}
    headers = [header for header in produce_form.headers_from(text) if header[0] not in stale]
    for is_key, field in fields:
        if field.form == produce_form.SCHEMA:
            headers = without_origin(headers, is_key=is_key)
    return headers


@PAGE.post("/topics/{topic}/resend")
def resend(context: PageContext) -> Response:
    """Produce a record's exact bytes to the same topic or another."""
    record = _given(context, context.params["topic"])
    topic = context.form.get("to", "").strip() or record.topic
    with context.login.brokers() as brokers:
        describe_topic(brokers, topic)  # fail for a missing topic, because the producer would otherwise create it
    headers = [(name, content.raw) for name, content in record.headers]
    connection = context.login.connection
    key = record.key.raw
    value = record.value.raw
    if topic != record.topic:
        headers += OriginMarker(connection).added_headers(record.topic, key, value, headers)
    sent = produce_form.send(connection, topic, key, value, headers)
    return _done(context, topic, sent)


def _done(context: PageContext, topic: str, sent: produce_form.ProducedAt, **formats: str) -> Response:
    return context.done(
        f"The record was written to {topic}, partition {sent.partition}, offset {sent.offset}.",
        context.url("topics", topic, "record", partition=str(sent.partition), offset=str(sent.offset), **formats),
    )
