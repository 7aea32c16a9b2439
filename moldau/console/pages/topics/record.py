"""The page of a single record, and the download of its key or value."""

from __future__ import annotations

import json
from typing import Any

from starlette.responses import Response

from moldau.console.errors import PageError
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.dead_letters import DeadLetterOrigin, origin_of
from moldau.console.records.display import DisplayContent, DisplayRecord, pretty
from moldau.console.records.field_paths import RecordPath, literal_of
from moldau.console.records.record_lookup import MissingRecord, read_record, requested_place
from moldau.console.records.record_view import format_titles, parse_view
from moldau.console.records.schema_links import versions_of
from moldau.console.rendering import json_markup

PAGE = ConsolePage("/topics")
MASKED = "Some of this record is masked: it cannot be sent again from here."
_PRINTABLE = bytes(code if 0x20 <= code < 0x7F else ord(".") for code in range(256))


@PAGE.get("/topics/{topic}/record")
def show(context: PageContext) -> Response:
    """Show one record, or a page with the nearest offsets if the record no longer exists."""
    topic, _ = find(context)
    partition, offset = requested_place(context)
    view = parse_view(context.lists)
    place: dict[str, Any] = {"topic": topic, "partition": partition, "offset": offset, "view": view}
    try:
        record, offsets, notice = read_record(context, topic.name, partition, offset)
    except MissingRecord as missing:
        return topic_page(context, "topic_record_missing.html", "messages", status=404, missing=missing, **place)
    most = context.site.options.shown_characters_max
    return topic_page(
        context,
        "topic_record.html",
        "messages",
        record=record,
        offsets=offsets,
        notice=notice,
        origin=_origin(context, record),
        versions=versions_of(context, topic.name, (record.key, record.value)),
        parts=[_part("key", record.key, most), _part("value", record.value, most)],
        headers=_headers(record),
        formats=format_titles(with_schemas=bool(context.registry)),
        mask=context.mask_of(topic.name),
        MASKED=MASKED,
        **place,
    )


def _part(name: str, content: DisplayContent, most: int) -> dict[str, Any]:
    """Return the template values for showing a record's key or value within the length limit `most`.

    The text for the Copy button is JSON-encoded, because HTML would change line endings and control characters. Content
    over the limit gets no such text.
    """
    fits = len(content.text) <= most
    tree = json_markup.tree(content.text) if content.structured and fits else None
    text = pretty(content) if fits and tree is None else content.text
    if len(text) > most:
        text = content.text  # drop the indentation to make the text shorter
    return {
        "name": name,
        "content": content,
        "tree": tree,
        "dump": _hex_dump(content.raw) if content.kind == "bytes" and content.raw and fits else "",
        "text": text[:most],
        "length": len(text),
        "copied": json.dumps(content.text) if fits else "",
        "literal": literal_of(content),
    }


def _hex_dump(data: bytes) -> str:
    """Return a hex dump with 16 bytes per line: the position, the hex digits, and the printable characters."""
    lines = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(f"{at:06x}  {line.hex(' '):47}  {line.translate(_PRINTABLE).decode()}" for at, line in lines)


def _headers(record: DisplayRecord) -> list[tuple[str, DisplayContent, str, str]]:
    """Return (name, content, filter path, filter literal) for each header of a record.

    Filters see only the last header with a given name, so earlier ones get no literal.
    """
    last = dict(record.headers)
    return [
        (name, content, RecordPath("headers", (name,)).expression, literal_of(content) if last[name] is content else "")
        for name, content in record.headers
    ]


@PAGE.get("/topics/{topic}/download")
def download(context: PageContext) -> Response:
    """Send the bytes of a record's key or value as a file. If it is masked, send the masked text instead."""
    topic = context.params["topic"]
    part = context.query.get("part", "value")
    if part not in ("key", "value"):
        raise PageError("part must be key or value")
    partition, offset = requested_place(context)
    record = read_record(context, topic, partition, offset).record
    content = record.key if part == "key" else record.value
    if content.kind == "null":
        raise PageError(f"The {part} of this record is null.", 404)
    return Response(
        content.text.encode(errors="backslashreplace") if content.raw is None else content.raw,
        media_type="application/octet-stream",
        headers={"content-disposition": f'attachment; filename="{topic}-{partition}-{offset}.{part}"'},
    )


def _origin(context: PageContext, record: DisplayRecord) -> DeadLetterOrigin | None:
    """Return where a dead letter came from, or None for an ordinary record.

    A share group's dead letter names the original topic and group without their tenant prefix. An operator sees full
    names, so the prefix is added for an operator.
    """
    origin = origin_of(record)
    if origin is None or not origin.group:
        return origin
    prefix = context.tenant_prefix(context.params["topic"])
    return origin._replace(topic=prefix + origin.topic, group=prefix + origin.group)
