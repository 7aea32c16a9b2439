"""Bulk deletion of topics or their records, with a review step."""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.admin.offsets import topic_offsets
from moldau.client.consumer.record_counts import total_count
from moldau.client.errors import require_offsets
from moldau.client.model import LATEST, TopicDescription
from moldau.console.errors import PageError, describe_error
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.listing import counted_records, load_topics
from moldau.console.pages.topics.trim import event_warning

PAGE = ConsolePage("/topics")
RECORDS = "records"
TOPICS = "topics"


def _selected_topics(context: PageContext) -> list[TopicDescription]:
    """Return the selected topics that exist and that the user may delete. Raise PageError if there are none."""
    known = context.login.cached_with_brokers("topics", load_topics).value.topics
    topics = [known[name] for name in dict.fromkeys(context.lists.get("topic", ())) if name in known]
    topics = [topic for topic in topics if "DELETE" in topic.may and not topic.internal]
    if not topics:
        raise PageError("Select topics first. Only topics that you may delete have a checkbox.")
    return topics


@PAGE.post("/chosen-topics")
def review(context: PageContext) -> Response:
    """Show the selected topics and their record counts for confirmation. Nothing is deleted yet."""
    listing = context.login.cached_with_brokers("topics", load_topics).value
    chosen = _selected_topics(context)
    counts = counted_records(context, "chosen-topics", listing, [topic.name for topic in chosen])
    rows = [(topic, counts.get(topic.name)) for topic in chosen]
    total = total_count(counts.values())
    is_complete = len(counts) == len(chosen)
    has_tiered = any(key in listing.tiered for topic in chosen for key in topic.keys)
    return context.page(
        "chosen_topics.html",
        what=_what(context),
        rows=rows,
        total=total,
        is_complete=is_complete,
        has_tiered=has_tiered,
    )


def _what(context: PageContext) -> str:
    """Return what the form asks to delete: RECORDS or TOPICS."""
    return RECORDS if context.form.get("what") == RECORDS else TOPICS


@PAGE.post("/chosen-topics/delete")
def delete(context: PageContext) -> Response:
    """Delete the selected topics, or their records.

    Event topics are skipped, and one failure does not stop the rest.
    """
    chosen = _selected_topics(context)
    what = _what(context)
    refused = []
    admin = context.login.admin()
    for topic in chosen:
        try:
            if warning := event_warning(context, topic):
                refused.append(f"{topic.name} was kept. {warning} To delete it, use the topic's own page.")
                continue
            if what == TOPICS:
                admin.delete_topic(topic.name)
                continue
            with context.login.brokers() as brokers:
                ends = topic_offsets(brokers, [topic], LATEST)
            require_offsets(topic.keys, ends)
            admin.delete_records(ends)
        except Exception as error:
            known = describe_error(error)
            if known is None or known[0] == 401:
                raise
            refused.append(f"{topic.name}: {known[1]}")
    if refused:
        context.session.notices.append(("bad", "; ".join(refused)))
    count = len(chosen) - len(refused)
    of = "The records of " if what == RECORDS else ""
    return context.done(
        f"{of}{count} topic{'' if count == 1 else 's'} {'was' if count == 1 and not of else 'were'} deleted.",
        context.url("topics"),
    )
