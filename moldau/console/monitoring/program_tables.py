"""A program's table is masked by the rules for its changelog and for the program's input and output topics.

A column is masked if a rule matches its name, a field that it is computed from, or a part of that field. A masked
column can be neither sorted nor looked up, because either would reveal its values.

Columns are traced back through all steps to the input topics, with names in any case. A rule also covers a field's
other names in the subject `TOPIC-value`. A column from a header or a Python function, such as a `map`, a `reduce` or a
processor, is masked if any rule applies. Use `select` instead of `map` to keep the other columns visible.

With masking rules, reading a table needs DESCRIBE on all topics that the program reads and writes.

Implementation:
Queries a table of a stream program, and masks and formats its rows.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import msgspec

from moldau.client.net.http_client import parse_base_url
from moldau.client.pipeline.parts import PartClient, PartRejected, PartUnreachable
from moldau.client.pipeline.reports import ColumnOrigin, ProgramReport, TableReport
from moldau.console.errors import PageError
from moldau.console.monitoring.pipeline import pipeline_view
from moldau.console.page import PageContext
from moldau.console.records.masking import FieldMask, TopicMask, mask_fields
from moldau.console.rendering.filters import NONE, moment, number
from moldau.console.services import TIMEOUT_S, registry
from moldau.console.site import ConsoleOptions
from moldau.console.sql.messages import ReadableTable
from moldau.core.base.errors import MoldauError
from moldau.serialization.masked_paths import FieldPaths

_ENVELOPES = ("payload", "before", "after")  # of Kafka Connect and Debezium, which a declared table removes
LIMITS = ("100", "1000", "10000")  # rows; the last is the most that a program returns
CELL_MAX = 500  # characters

_WINDOW_COLUMNS = ("window_start", "window_end")


class TableCell(NamedTuple):
    text: str
    is_number: bool = False


class TableColumn(NamedTuple):
    name: str
    is_number: bool
    is_sortable: bool


@dataclass(frozen=True, slots=True)
class TableRows:
    """`window` is the start of the window that is shown. `notice` says why there are no rows, if that is unusual."""

    limit: int
    order: str = ""
    key: str = ""
    may_look_up: bool = True
    columns: Sequence[TableColumn] = ()
    rows: Sequence[Sequence[TableCell]] = ()
    windows: Sequence[int] = ()
    window_end: int | None = None
    window: int | None = None
    notice: str = ""


class _TableResponse(msgspec.Struct):
    window_start: int | None
    windows: list[int]
    rows: list[dict[str, Any]]


def read_table(context: PageContext, url: str, program: ProgramReport, table: TableReport) -> TableRows:
    """The rows that the query string selects with `window`, `key`, `sort` and `limit`."""
    query, options = context.query, context.options
    if (masks := _table_masks(options, program, table, partial(_topic_mask, context))) is None:
        raise PageError("With masking rules, reading a table needs DESCRIBE on all topics of its program.", 403)
    client = PartClient(_configured_url(options, url), context.login.connection.settings, TIMEOUT_S)

    def is_masked(column: str) -> bool:
        return masked_row({column: None}, table, masks)[column] is not None

    order, may_look_up = query.get("sort", ""), not any(map(is_masked, table.keys))
    column = order.removeprefix("-")
    found = TableRows(
        limit=int(query["limit"] if query.get("limit") in LIMITS else LIMITS[0]),
        order=order if column in table.columns and not is_masked(column) else "",
        key=query.get("key", "") if may_look_up else "",
        may_look_up=may_look_up,
    )
    path = f"/tables/{quote(table.name, safe='')}"
    asked = {
        "window": query.get("window", "") if table.window_ms else "",
        "first": 0 if found.key else found.limit,
        "by": found.order.removeprefix("-"),
        "order": "desc" if found.order.startswith("-") else "asc",
    }
    try:
        response: _TableResponse = client.get(f"{path}?{urlencode(asked)}", _TableResponse)
        found, rows = replace(found, windows=response.windows, window=response.window_start), response.rows
        if found.key and "window_start" in table.times:  # sessions and sliding windows: a key has many rows
            of_key = asked | {"key": _key_text(found.key, table), "first": found.limit}
            rows = client.get(f"{path}?{urlencode(of_key)}", _TableResponse).rows
        elif found.key:
            key = quote(_key_text(found.key, table), safe="")
            rows = [client.get(f"{path}/{key}?window={found.window or 0}", dict[str, Any])]
    except (PartRejected, PartUnreachable) as error:
        is_no_row = isinstance(error, PartRejected) and error.status == 404 and found.key
        return found if is_no_row else replace(found, notice=str(error))
    end = rows[0].get("window_end") if rows else None  # calendar windows differ in length
    found = replace(found, window_end=end if isinstance(end, int) else None)
    rows = [masked_row(row, table, masks) for row in rows]
    names = [
        name
        for name in (rows[0] if rows else table.columns or table.keys)
        if name not in _WINDOW_COLUMNS or not table.window_ms
    ]
    cells = [[_cell(row.get(name), name in table.times, name in table.keys) for name in names] for row in rows]
    columns = [
        TableColumn(name, any(row[index].is_number for row in cells), name in table.columns and not is_masked(name))
        for index, name in enumerate(names)
    ]
    return replace(found, columns=columns, rows=cells)


def readable_tables(context: PageContext) -> list[ReadableTable]:
    """The tables of running programs whose pages the user may open."""
    options = context.options
    if not options.programs:
        return []
    sample = pipeline_view(context).value.sample
    readable = {topic.name for topic in sample.cluster.topics if "READ" in topic.may}
    mask_of = cache(partial(_topic_mask, context))
    return [
        ReadableTable(part.name, _configured_url(options, part.url), table, masks)
        for part in sorted(sample.programs, key=lambda part: bool(part.problem))
        if part.report is not None
        for table in part.report.tables
        if table.changelog in readable and (masks := _table_masks(options, part.report, table, mask_of)) is not None
    ]


def _table_masks(
    options: ConsoleOptions, program: ProgramReport, table: TableReport, mask_of: Callable[[str], TopicMask]
) -> list[TopicMask] | None:
    """None if rules may apply that cannot be looked up, because the user does not see their topics."""
    if program.has_hidden_topics and options.masking.touches(()):
        return None
    topics = (*program.source_topics, *program.joined_topics, *program.outputs)
    return [options.masking.of(table.changelog), *map(mask_of, topics)]


def _topic_mask(context: PageContext, topic: str) -> TopicMask:
    """Return a topic's rules, extended to the names that their fields have in any version of its schema."""
    mask, names = context.options.masking.of(topic), FieldPaths()
    if context.registry and any(rule.fields for rule in mask.value):
        try:
            with registry(context) as client:
                names.add_subjects(client, [f"{topic}-value"])
        except (ValueError, MoldauError, PageError):
            return replace(mask, value=[FieldMask(whole=True, text="Hidden: the schema registry cannot be read.")])
    return replace(mask, value=[replace(rule, fields=rule.paths(names.synonyms)) for rule in mask.value])


def _configured_url(options: ConsoleOptions, url: str) -> str:
    """The URL as it was given, which may contain a login."""
    return next(address.url for address in options.programs if parse_base_url(address.url, "").url == url)


def _key_text(typed: str, table: TableReport) -> str:
    """The program takes several fields as a JSON array. Without brackets they are separated by commas."""
    if len(table.keys) < 2 or typed.lstrip().startswith("["):
        return typed
    fields = [each.strip() for each in typed.split(",")]
    kinds = [table.columns.get(name) for name in table.keys] + [None] * len(fields)
    encoded = (json.dumps(each) if kind == "str" else each for each, kind in zip(fields, kinds, strict=False))
    return f"[{','.join(encoded)}]"


def masked_row(row: dict[str, Any], table: TableReport, masks: Sequence[TopicMask]) -> dict[str, Any]:
    for mask in masks:
        for column in row if mask else ():
            origin = table.origins.get(column) or table.origins.get("*")
            if origin and (texts := _replacements(mask, origin)):
                row = {**row, column: texts[0]}
        for rule in mask.key:  # a key column does not say which field of the record's key it is
            row = {name: rule.text if name in table.keys else value for name, value in row.items()}
        for rule in mask.value:
            row = dict.fromkeys(row, rule.text) if rule.whole else mask_fields(row, rule.fields, rule.text)
            for column in row.keys() & table.fields.keys():
                if any(_touches(rule, field) for field in table.fields[column]):
                    row[column] = rule.text
            for column in row.keys() & {"value", "state"}:  # of a reduce and of a processor: whole values
                row[column] = mask_fields(row[column], rule.fields, rule.text)
    return row


def _replacements(mask: TopicMask, origin: ColumnOrigin) -> list[str]:
    """Return the texts of the rules that hide something that a column is computed from."""
    if origin.is_unknown:
        return [*(rule.text for rule in (*mask.value, *mask.key)), *dict(mask.headers).values()]
    rules = [rule for rule in mask.value if any(_reaches(path, origin) for path in rule.fields)]
    return [rule.text for rule in (*rules, *(mask.key if origin.has_key else ()))]


def _reaches(path: Sequence[str], origin: ColumnOrigin) -> bool:
    if not path:
        return bool(origin.fields)
    name, is_wildcard = path[0].lower(), path[0] in ("*", "**")
    if (is_wildcard and origin.is_nested) or any(name in field.lower().split(".") for field in origin.fields):
        return True
    return (is_wildcard or name in _ENVELOPES) and _reaches(path[1:], origin)


def _touches(rule: FieldMask, field: str) -> bool:
    """Whether the rule hides the field, a part of it, or an object that contains it."""
    steps = tuple(field.split("."))
    is_nested = any(path[: len(steps)] == steps[: len(path)] for path in rule.fields)
    return is_nested or mask_fields({field: None}, rule.fields, rule.text)[field] is not None


def _cell(value: Any, is_time: bool, is_key: bool) -> TableCell:
    if value is None:
        return TableCell(NONE)
    if type(value) is int and is_time:
        return TableCell(moment(value))
    if type(value) in (int, float):
        return TableCell(str(value) if is_key else number(value), is_number=True)
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return TableCell(text if len(text) <= CELL_MAX else f"{text[:CELL_MAX]}…")
