"""Each record has a page, at `/c/CLUSTER/topics/TOPIC/record?partition=0&offset=42`.

- JSON keeps its digits, escapes and key order. It can be folded, up to about 10,000 fields and 64 levels.
- A key or value longer than `--max-characters` is truncated, with a notice. **Download** saves all its bytes. **Copy**
  takes the original text, without added indentation.
- A record with a schema id links to its subject and version.
- A dead letter of a connector or stream program shows its error, and links to the original record. A connector needs
  `errors.deadletterqueue.context.headers.enable=true` for that.
- A record of an aborted or open transaction is shown with a notice. Lists have only committed records.
- If the record was deleted or compacted, the page links to the nearest offsets.
"""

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
    topic, _, _, _ = find(context)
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
        mask=context.options.masking.of(topic.name),
        MASKED=MASKED,
        **place,
    )


def _part(name: str, content: DisplayContent, most: int) -> dict[str, Any]:
    """`copied` is JSON, because HTML changes line ends and control characters; empty where the text is too large."""
    fits = len(content.text) <= most
    tree = json_markup.tree(content.text) if content.structured and fits else None
    text = pretty(content) if fits and tree is None else content.text
    if len(text) > most:
        text = content.text  # it may fit without indentation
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
    """Lines of 16 bytes: their position, their digits, and those that are printable ASCII."""
    lines = ((at, data[at : at + 16]) for at in range(0, len(data), 16))
    return "\n".join(f"{at:06x}  {line.hex(' '):47}  {line.translate(_PRINTABLE).decode()}" for at, line in lines)


def _headers(record: DisplayRecord) -> list[tuple[str, DisplayContent, str, str]]:
    """Name, content, path and literal. Filters see only the last header of a name."""
    last = dict(record.headers)
    return [
        (name, content, RecordPath("headers", (name,)).expression, literal_of(content) if last[name] is content else "")
        for name, content in record.headers
    ]


@PAGE.get("/topics/{topic}/download")
def download(context: PageContext) -> Response:
    """The bytes of one key or value, whatever its format; of a masked one, the text that the page shows."""
    topic, part = context.params["topic"], context.query.get("part", "value")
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
    """A share group's headers have the names that its tenant uses."""
    origin = origin_of(record)
    if origin is None or not origin.group:
        return origin
    prefix = context.tenant_prefix(context.params["topic"])
    return origin._replace(topic=prefix + origin.topic, group=prefix + origin.group)
