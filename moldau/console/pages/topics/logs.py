"""A topic's Logs tab: its records as log lines, with a histogram, a time range and a live view."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from dataclasses import replace

from starlette.responses import RedirectResponse, Response

from moldau.connect.parsing.severity import SEVERITIES
from moldau.console.errors import PageError
from moldau.console.logs.lines import message_of, other_fields
from moldau.console.logs.results import LogResults
from moldau.console.logs.selection import parse_selection
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.field_paths import with_condition
from moldau.console.records.record_lookup import read_record, requested_place
from moldau.console.records.record_query import bulk_reader, parse_search, search
from moldau.console.records.record_search import SearchRequest, SurveyStep
from moldau.console.records.search_streams import search_response, server_event

PAGE = ConsolePage("/topics")
PARAMETERS = ("q", "filter", "since", "until", "severity", "follow", "limit", "after", "before")
LINES = 200


@PAGE.get("/topics/{topic}/logs")
def show(context: PageContext) -> Response:
    """Show the Logs tab without lines, which the browser then loads as an event stream.

    The query parameter `and` adds a condition to the filter, and redirects to the resulting URL.
    """
    topic, _ = find(context)
    query = _parameters(context)
    problem = ""
    try:
        _parse(context)
    except PageError as error:
        problem = str(error)
    if context.query.get("and") and not problem:
        query["filter"] = with_condition(query["filter"], context.query["and"])
        return RedirectResponse(context.url("topics", topic.name, "logs", **query), 303)
    mask = context.mask_of(topic.name)
    return topic_page(context, "topic_logs.html", "logs", topic=topic, asked=query, problem=problem, mask=mask)


@PAGE.get("/topics/{topic}/logs/stream")
def stream(context: PageContext) -> Response:
    """Stream the growing result of a log search as server-sent events."""
    request, results = _parse(context)
    return search_response(context, _events(context, request, results))


@PAGE.get("/topics/{topic}/logs/line")
def show_line(context: PageContext) -> Response:
    """Return the whole message and the fields of one line, which the browser shows below the line's row."""
    partition, offset = requested_place(context)
    record = read_record(context, context.params["topic"], partition, offset).record
    return context.page("log_line.html", record=record, message=message_of(record), fields=other_fields(record))


def _parameters(context: PageContext) -> dict[str, str]:
    return {name: context.query.get(name, "") for name in PARAMETERS}


def _parse(context: PageContext) -> tuple[SearchRequest, LogResults]:
    """Return the search that the URL describes, and its still empty results. Raise PageError if the URL is invalid."""
    query = _parameters(context)
    if query["follow"] not in ("", "1"):
        raise PageError("follow must be 1, or be left out.")
    if query["follow"] and (query["until"] or query["after"] or query["before"]):
        raise PageError("New lines cannot be followed in a range that has an end. Stop following, or clear the search.")
    limits = context.options.logs
    query["limit"] = query["limit"] or str(min(LINES, limits.lines_max))
    request = parse_search(context.params["topic"], query, limits.lines_max)
    request = replace(request, records_max=limits.records_max, seconds_max=limits.timeout_s)
    now_ms = int(time.time() * 1000)
    return request, LogResults(parse_selection(query, now_ms), request.limit, now_ms)


def _events(context: PageContext, request: SearchRequest, results: LogResults) -> Iterator[str]:
    """Run a log search, and yield an update after each step. A row is sent once; later updates only name its id."""
    sent: set[str] = set()
    with bulk_reader(context) as reader:
        records = search(context, request, reader)
        until_ms = results.selection.until_ms
        range_end = {} if until_ms is None else records.offsets_at(until_ms)
        followed_per_s = context.options.logs.followed_per_s if context.query.get("follow") else 0
        for step in records.survey(request.records_max, followed_per_s=followed_per_s):
            results.add(step.matches, is_live=step.is_live)
            new_lines = [line for line in results.lines if line.id not in sent]
            order = [line.id for line in results.lines]
            sent = set(order)
            rows = context.site.render("log_rows.html", context=context, lines=new_lines)
            summary = _summary(context, results, step, range_end)
            yield server_event("update", {"summary": summary, "rows": rows, "order": order})
    reason = "The session has ended." if context.login.ended.is_set() else ""
    yield server_event("end", {"reason": reason})


def _summary(context: PageContext, results: LogResults, step: SurveyStep, range_end: Mapping[int, int]) -> str:
    """Render the counts, the histogram, and the notices about records that they leave out.

    `range_end` has the offsets that the partitions had reached at the end of the time range.
    """
    return context.site.render(
        "log_summary.html",
        context=context,
        asked=_parameters(context),
        results=results,
        step=step,
        severities=SEVERITIES,
        unread=_as_parameter(step.unread),
        range_end=_as_parameter(range_end),
    )


def _as_parameter(offsets: Mapping[int, int]) -> str:
    return ",".join(f"{partition}:{offset}" for partition, offset in offsets.items())
