"""A topic's produce tab: produce a new or edited record, or resend one unchanged."""

from __future__ import annotations

from contextlib import suppress

from starlette.responses import Response

from moldau.client.admin.metadata import describe_topic
from moldau.client.model import TopicDescription
from moldau.console.errors import PageError, describe_error
from moldau.console.forms import produce_form
from moldau.console.forms.produce_form import RecordField
from moldau.console.forms.schema_encoding import encode
from moldau.console.page import ConsolePage, PageContext, get, post
from moldau.console.pages.messages import MASKED
from moldau.console.pages.schemas import subjects
from moldau.console.pages.topic import find, topic_page
from moldau.console.records.display import DisplayContent, DisplayRecord, pretty
from moldau.console.records.record_query import int_field, read_record
from moldau.console.services import registry
from moldau.core.base.errors import MoldauError
from moldau.serialization.schemas import exact_json
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.wire_format import frame

FORMS = (
    (produce_form.TEXT, "Text or JSON"),
    (produce_form.SCHEMA, "JSON, written with a schema"),
    (produce_form.BASE64, "Bytes as Base64"),
    (produce_form.NONE, "None (null)"),
)


def show(context: PageContext) -> Response:
    """The form: empty, or filled with the record that the query selects."""
    topic, _, _, _ = find(context)
    key, value, headers = RecordField(produce_form.NONE, ""), RecordField(produce_form.TEXT, ""), ""
    if "offset" in context.query:
        record = _given(context, topic.name)
        key, value = _field(record.key), _field(record.value)
        headers = produce_form.headers_text([(name, _bytes(content)) for name, content in record.headers])
    elif context.registry:
        key, value = (
            _usual(context, f"{topic.name}-{part}", usual) for part, usual in (("key", key), ("value", value))
        )
    return _form(context, topic, key, value, headers)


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
    return topic_page(
        context,
        "topic_produce.html",
        "produce",
        topic=topic,
        key=key,
        value=value,
        headers=headers,
        partition=context.form.get("partition", ""),
        forms=[each for each in FORMS if context.registry or each[0] != produce_form.SCHEMA],
        status=status,
        problem=problem,
    )


def _field(content: DisplayContent) -> RecordField:
    """A form field that reproduces the content. Schema-encoded data becomes JSON with the schema's id."""
    # The form writes the id before the data, so it cannot reproduce a record that has the id in a header.
    framed = frame(content.raw or b"")
    if framed is not None and content.schema.isdigit() and framed.schema == int(content.schema) and not content.problem:
        text = pretty(content) if content.structured else exact_json.dumps(content.value).decode()
        return RecordField(produce_form.SCHEMA, text, content.schema)
    return produce_form.as_field(_bytes(content))


def _usual(context: PageContext, subject: str, usual: RecordField) -> RecordField:
    """Preselect the topic's subject if the registry has it."""
    with suppress(MoldauError):
        if subject in subjects(context).value.subjects:
            return RecordField(produce_form.SCHEMA, "", subject)
    return usual._replace(schema=subject)


def _given(context: PageContext, topic: str) -> DisplayRecord:
    fields = {**context.query, **context.form}
    record = read_record(
        context, topic, int_field(fields, "partition", 0, 1 << 31), int_field(fields, "offset", 0, 1 << 63)
    )
    if record.masked:
        raise PageError(MASKED, 403)
    return record


def _bytes(content: DisplayContent) -> bytes | None:
    return None if content.kind == "null" else content.raw


def produce(context: PageContext) -> Response:
    """Produce the form's record. After an error, the form is shown again with its input."""
    topic, _, _, _ = find(context)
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
        sent = produce_form.send(
            context.login.connection,
            topic.name,
            _data(context, "key", key),
            _data(context, "value", value),
            produce_form.headers_from(headers),
            partition,
        )
    except Exception as error:
        known = (400, str(error)) if isinstance(error, SchemaError) else describe_error(error)
        if known is None or known[0] == 401:
            raise
        return _form(context, topic, key, value, headers, status=known[0], problem=known[1])
    return _done(context, topic.name, sent)


def _data(context: PageContext, name: str, field: RecordField) -> bytes | None:
    if field.form != produce_form.SCHEMA:
        return produce_form.from_field(name, field.form, field.text)
    with registry(context) as client:
        return encode(client, field.schema, field.text)


def resend(context: PageContext) -> Response:
    """Produce a record's exact bytes to the same topic or another."""
    record = _given(context, context.params["topic"])
    topic = context.form.get("to", "").strip() or record.topic
    with context.login.brokers() as brokers:
        describe_topic(brokers, topic)  # fail here: a producer would auto-create a missing topic
    headers = [(name, _bytes(content)) for name, content in record.headers]
    sent = produce_form.send(context.login.connection, topic, _bytes(record.key), _bytes(record.value), headers)
    return _done(context, topic, sent)


def _done(context: PageContext, topic: str, sent: produce_form.ProducedAt) -> Response:
    return context.done(
        f"The record was written to {topic}, partition {sent.partition}, offset {sent.offset}.",
        context.url("topics", topic, "record", partition=str(sent.partition), offset=str(sent.offset)),
    )


PAGE = ConsolePage(
    "/topics",
    "",
    [
        get("/topics/{topic}/produce", show),
        post("/topics/{topic}/produce", produce),
        post("/topics/{topic}/resend", resend),
    ],
)
