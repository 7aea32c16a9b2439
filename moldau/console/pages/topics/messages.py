"""A topic's Messages tab: search, live tail, and exports as NDJSON or CSV.

An export that hits the time or scan limit fails, so that the user does not get an incomplete file. CSV cells are
escaped, so that spreadsheets and terminals do not interpret them. If a cell then differs from the record's bytes, the
column `key_base64` or `value_base64` holds the original.
"""

from __future__ import annotations

import csv
import io
import re
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import msgspec
from starlette.responses import RedirectResponse, Response, StreamingResponse

from moldau.console.errors import PageError
from moldau.console.logs.lines import is_log
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records import record_search
from moldau.console.records.display import DisplayContent, DisplayRecord, as_object
from moldau.console.records.field_paths import RecordPath, SeenFields, with_condition
from moldau.console.records.record_query import LIMIT_MAX, bulk_reader, parse_search, search
from moldau.console.records.record_search import SearchEnd, SearchProgress, SearchRequest, SearchRows
from moldau.console.records.record_view import RecordView, cell_of, format_titles, parse_view
from moldau.console.records.search_streams import in_thread, search_response, server_event
from moldau.console.rendering.filters import plain
from moldau.console.rendering.record_rows import row_of
from moldau.serialization.schemas import exact_json

PAGE = ConsolePage("/topics")
EXPORT_MAX = 100_000
EXPORT_S = 300.0
CSV_COLUMNS = ("partition", "offset", "timestamp", "key", "value", "headers", "key_base64", "value_base64")
FORMULA = ("=", "+", "-", "@", "\t", "\r")  # spreadsheets treat these prefixes as a formula
# The characters to escape in CSV: control characters, which a terminal would interpret, and lone surrogates, which
# UTF-8 cannot encode.
UNSAFE = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\ud800-\udfff]")


@PAGE.get("/topics/{topic}")
def show(context: PageContext) -> Response:
    """Show a topic's Messages tab without records, which the browser then loads as an event stream.

    The query parameter `and` adds a condition to the filter, and redirects to the resulting URL.
    """
    topic, _ = find(context)
    query = {name: context.query.get(name, "") for name in ("from", "at", "partition", "limit", "q", "filter")}
    view = RecordView()
    problem = ""
    try:
        view = parse_view(context.lists)
        parse_search(topic.name, context.query)
    except PageError as error:
        problem = str(error)
    if context.query.get("and") and not problem:
        query["filter"] = with_condition(query["filter"], context.query["and"])
        return RedirectResponse(context.url("topics", topic.name, **query, **view.query), 303)
    return topic_page(
        context,
        "topic_messages.html",
        "messages",
        topic=topic,
        asked=query,
        view=view,
        formats=format_titles(with_schemas=bool(context.registry)),
        problem=problem,
        mask=context.mask_of(topic.name),
        limit_max=LIMIT_MAX,
        export_max=EXPORT_MAX,
    )


@PAGE.get("/topics/{topic}/stream")
def stream(context: PageContext) -> Response:
    """Stream a record search or live tail as server-sent events, until it ends or the browser disconnects."""
    asked = parse_search(context.params["topic"], context.query)
    events = _events(context, asked, parse_view(context.lists))
    return search_response(context, events)


def _events(context: PageContext, asked: SearchRequest, view: RecordView) -> Iterator[str]:
    """Run a record search, and yield server-sent events for its rows, new fields, progress and end.

    With the parameter `logs`, the event `logs` has the address of the Logs tab if the first rows are log records.
    """
    seen = SeenFields()
    may_offer_logs = bool(context.query.get("logs"))
    with bulk_reader(context, live=asked.start == record_search.LIVE) as reader:
        for update in search(context, asked, reader).run():
            if isinstance(update, SearchRows):
                if may_offer_logs and all(map(is_log, update.rows)):
                    yield server_event("logs", context.url("topics", asked.topic, "logs"))
                may_offer_logs = False
                rows = [row_of(record, view.columns) for record in update.rows]
                html = context.site.render("message_rows.html", context=context, rows=rows, view=view)
                yield server_event("rows", html)
                if fields := seen.new_in(update.rows):
                    yield server_event("fields", [(path.expression, path.title) for path in fields])
            elif isinstance(update, SearchProgress | SearchEnd):
                yield server_event("end" if isinstance(update, SearchEnd) else "progress", update._asdict())


@PAGE.get("/topics/{topic}/export")
def export(context: PageContext) -> Response:
    """Stream the records that a search finds as an NDJSON or CSV download."""
    topic = context.params["topic"]
    form = context.query.get("format", "ndjson")
    if form not in ("ndjson", "raw", "csv"):
        raise PageError("format must be ndjson, raw or csv")
    asked = parse_search(topic, context.query, EXPORT_MAX)
    if asked.start == record_search.LIVE:
        raise PageError("A live tail has no end: choose another start for an export.")
    asked = replace(asked, seconds_max=EXPORT_S)
    batches = _found(context, asked)
    columns = parse_view(context.lists).columns
    lines = _csv(batches, columns) if form == "csv" else _ndjson(batches, raw=form == "raw")
    first = next(lines, "")  # start reading now, so that an early failure gives an error page instead of a file
    suffix = "csv" if form == "csv" else "ndjson"
    kind = "text/csv; charset=utf-8" if form == "csv" else "application/x-ndjson"
    headers = {"content-disposition": f'attachment; filename="{topic}.{suffix}"'}
    return StreamingResponse(in_thread(lines, first), media_type=kind, headers=headers)


def _found(context: PageContext, asked: SearchRequest) -> Iterator[list[DisplayRecord]]:
    """Yield batches of the records to export.

    Raise PageError if the search stops before it has reached the requested number of records or the end of the topic.
    """
    with bulk_reader(context) as reader:
        for update in search(context, asked, reader).run():
            if isinstance(update, SearchEnd) and not update.complete and update.reason != record_search.MORE:
                raise PageError(f"The export is not complete: {update.reason}")  # aborts the download
            yield update.rows if isinstance(update, SearchRows) else []


def _ndjson(batches: Iterator[list[DisplayRecord]], *, raw: bool) -> Iterator[str]:
    for rows in batches:
        yield "".join(f"{exact_json.dumps(as_object(record, raw=raw)).decode()}\n" for record in rows)


def _csv(batches: Iterator[list[DisplayRecord]], columns: Sequence[RecordPath]) -> Iterator[str]:
    """Yield CSV text for batches of records, with an extra column for each chosen field.

    The extra columns are named by their full paths, so they cannot clash with the standard columns.
    """
    columns = [column for column in columns if column.steps]
    head = [[*CSV_COLUMNS, *(column.expression for column in columns)]]
    for rows in batches:
        text = io.StringIO()
        writer = csv.writer(text)
        writer.writerows(head)
        head = []
        for row in rows:
            cells = as_cell(row.key.text), as_cell(row.value.text)
            exact = _exact(row.key, cells[0]), _exact(row.value, cells[1])
            fields = [_field_cell(*cell_of(column, row)) for column in columns]
            writer.writerow([row.partition, row.offset, row.timestamp, *cells, _headers_cell(row), *exact, *fields])
        yield text.getvalue()


def _field_cell(value: Any, text: str) -> str:
    """Return a field's text as a CSV cell. Numbers are not escaped, because a leading minus is harmless in them."""
    return text if isinstance(value, int | float) else as_cell(text)


def _exact(content: DisplayContent, cell: str) -> str:
    """Return the original bytes as Base64 if the CSV cell differs from them, or else an empty string."""
    return "" if content.raw is None or content.raw == cell.encode() else _as_base64(content.raw)


def _as_base64(data: bytes) -> str:
    """Encode bytes as Base64 for a CSV cell.

    If a spreadsheet would take the text for a formula, a space is put in front. Base64 decoders ignore that space.
    """
    text = b64encode(data).decode()
    return f" {text}" if text.startswith(FORMULA) else text


def _headers_cell(record: DisplayRecord) -> str:
    """Format a record's headers as a JSON object for CSV.

    A repeated name gets a list, and binary values become {"base64": ...}.
    """
    values: dict[str, list[Any]] = {}
    for header in as_object(record)["headers"]:
        value = header["value"] if "value" in header else {"base64": header["value_base64"]}
        values.setdefault(header["key"], []).append(value)
    text = msgspec.json.encode({name: items if len(items) > 1 else items[0] for name, items in values.items()}).decode()
    return UNSAFE.sub(lambda match: f"\\u{ord(match[0]):04x}", text) if values else ""


def as_cell(text: str) -> str:
    """Escape text so that spreadsheets do not run it as a formula, nor terminals as a control sequence."""
    text = UNSAFE.sub(lambda match: plain(match[0]), text)
    return f"'{text}" if text.startswith(FORMULA) else text
