"""The page of one consumer group or share group: lag history, partitions, members, and the actions on it."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from typing import NamedTuple

from confluent_kafka import KafkaException
from starlette.responses import JSONResponse, Response

from moldau.client.consumer.record_counts import RecordCount
from moldau.client.errors import NotFound, error_text
from moldau.client.groups.dead_letter_retry import PROGRESS_SUFFIX, DeadLetterRetry
from moldau.client.groups.group_admin import SHARE, delete_group, delete_offsets, one_group
from moldau.client.groups.group_configs import DEAD_LETTER_TOPIC, describe_group_configs
from moldau.client.groups.lag import GroupLag
from moldau.client.groups.share_offsets import delete_share_offsets
from moldau.client.model import GroupDescription, PartitionKey, is_authorized
from moldau.client.net.authentication import for_librdkafka
from moldau.client.pipeline.discovery import discover_programs
from moldau.console.errors import PageError
from moldau.console.forms.offset_reset import EACH, KINDS, apply, plan_reset, plan_text
from moldau.console.monitoring.cluster_monitor import ClusterSnapshot, latest_snapshot, monitor_of
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.groups import group_row
from moldau.console.pages.topics.listing import counted_records, load_topics
from moldau.console.rendering.tables import paginate
from moldau.core.base.errors import MoldauError
from moldau.core.base.quantities import count_text
from moldau.core.protocol.share_texts import EXPIRED_LOCKS_HINT
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/groups")
COLUMNS = ("topic", "partition", "committed", "end", "records", "seconds", "member", "members", "in_flight")
# A request stops retrying dead letters after RETRY_S seconds, or after RETRY_PROBLEMS_MAX unrecoverable jobs. The
# second limit keeps all warnings on one page. That matters because each such job is reported only once.
RETRY_S = 10
RETRY_PROBLEMS_MAX = 20

_retrying: set[tuple[str, str]] = set()  # (cluster, group) of each running retry
_retrying_lock = threading.Lock()


class DeadLetters(NamedTuple):
    """A share group's dead-letter topic and its record count.

    `topic` is empty if the group has none. `records` is None if the topic is missing, hidden or offline.
    """

    topic: str
    records: RecordCount | None = None
    partitions: Sequence[PartitionKey] = ()


def _find(context: PageContext) -> tuple[GroupLag, ClusterSnapshot]:
    """Look up the group that the query string names, or raise NotFound.

    Return the group's lag and the cluster snapshot. The page will report the snapshot's age.
    """
    name = context.query.get("group", "")
    cached = latest_snapshot(context.login)
    if name not in cached.value.groups:  # poll again, in case the group was just created
        context.login.forget()
        cached = latest_snapshot(context.login)
    snapshot = context.showing(cached)
    if name not in snapshot.groups:
        raise NotFound(f"Group {name} does not exist, or you may not see it.")
    return snapshot.groups[name], snapshot


@PAGE.get("/groups/show")
def show(context: PageContext) -> Response:
    """Show one group with its lag, partitions, members and dead letters."""
    lag, snapshot = _find(context)
    owners = lag.group.owners
    in_flight = snapshot.in_flight.get(lag.group.name)
    members = Counter(key for member in lag.group.members for key in member.assignment)
    rows = [
        {
            "topic": part.topic,
            "partition": part.partition,
            "committed": part.committed,
            "end": part.end,
            "records": part.records,
            "seconds": None if part.waiting_since_ms is None else max(0, snapshot.at_ms - part.waiting_since_ms) / 1000,
            "lag": part,
            "member": owner.client_id if (owner := owners.get((part.topic, part.partition))) else None,
            "members": members[part.topic, part.partition],
            "in_flight": in_flight.locked.get((part.topic, part.partition)) if in_flight else None,
        }
        for part in lag.partitions
    ]
    shows_dead_letters = lag.group.kind == SHARE and not context.refresh_problem
    return context.page(
        "group.html",
        group=lag.group,
        lag=lag,
        row=group_row(monitor_of(context.login), snapshot, lag),
        page=paginate(rows, context.query, "-records", COLUMNS),
        topics=sorted({topic for topic, _ in (*lag.group.committed, *lag.group.share_lag)}),
        dead_letters=_dead_letters(context, lag.group) if shows_dead_letters else None,
        retry_lag=snapshot.groups.get(lag.group.name + PROGRESS_SUFFIX),
        expired_hint=EXPIRED_LOCKS_HINT,
        is_program=lag.group.name in _program_groups(context, snapshot),
        may_reset=is_authorized(lag.group.operations, AclOperation.READ),
        may_delete=is_authorized(lag.group.operations, AclOperation.DELETE),
    )


def _dead_letters(context: PageContext, group: GroupDescription) -> DeadLetters | None:
    """Return a share group's dead-letter topic and its size, or None if the group's configs cannot be read."""
    if not is_authorized(group.operations, AclOperation.DESCRIBE_CONFIGS):
        return None
    try:
        with context.login.brokers() as brokers:
            configs = {config.name: config.value for config in describe_group_configs(brokers, group.name)}
        if not (topic := configs.get(DEAD_LETTER_TOPIC)):
            return DeadLetters("")
        topic = context.tenant_prefix(group.name) + topic
        listing = context.login.cached_with_brokers("topics", load_topics).value
    except MoldauError:
        return None
    partitions = listing.topics[topic].keys if topic in listing.topics else []
    return DeadLetters(topic, counted_records(context, f"topic:{topic}", listing, [topic]).get(topic), partitions)


def _program_groups(context: PageContext, snapshot: ClusterSnapshot) -> set[str]:
    """Return the names of the groups that belong to configured or discovered stream programs."""
    groups = {name: lag.group for name, lag in snapshot.groups.items()}
    configured = {program.name for program in context.options.programs}
    return configured | discover_programs(groups, [topic.name for topic in snapshot.state.topics]).keys()


@PAGE.get("/groups/chart")
def show_chart(context: PageContext) -> Response:
    """Return a group's lag over the last day as JSON for its chart."""
    points = list(monitor_of(context.login).groups.of(context.query.get("group", "")).points())
    record_lags = [records for _, records, _ in points]
    time_lags = [None if math.isnan(seconds) else round(seconds, 1) for *_, seconds in points]
    return JSONResponse({"times": [round(time_s) for time_s, *_ in points], "values": [record_lags, time_lags]})


@PAGE.get("/groups/reset")
def show_reset(context: PageContext) -> Response:
    """Show the form for resetting a group's offsets, with a preview of the changes. Nothing is committed."""
    name, kind, value = (context.query.get(key, "") for key in ("group", "to", "value"))
    steps = []
    wrong = ""
    group: GroupDescription | None = None
    with context.login.brokers() as brokers:
        brokers.refresh()
        with suppress(NotFound):  # the group need not exist, because the reset creates it
            group = one_group(brokers, name)
        if kind:
            try:
                topics = context.query.get("topics", "").split()
                steps = plan_reset(
                    brokers, group=name, kind=kind, value=value, topics=topics, now_ms=time.time_ns() // 1_000_000
                )
            except (PageError, NotFound) as error:
                wrong = str(error)
    committed = sorted(group.committed.items()) if group else []
    return context.page(
        "group_reset.html",
        name=name,
        kinds=KINDS,
        each=EACH,
        kind=kind or "earliest",
        value=value,
        topics=context.query.get("topics", ""),
        lines="\n".join(f"{topic},{part},{offset}" for (topic, part), offset in committed),
        steps=steps,
        plan=plan_text(steps),
        members=len(group.members) if group else 0,
        is_share=group is not None and group.kind == SHARE,
        wrong=wrong,
        forward=sum(max(0, step.change or 0) for step in steps),
        back=sum(max(0, -(step.change or 0)) for step in steps),
    )


@PAGE.post("/groups/reset")
def reset(context: PageContext) -> Response:
    """Reset a group's offsets to the plan that the preview showed."""
    name = context.form.get("group", "")
    with context.login.brokers() as brokers:
        count = apply(brokers, name, context.form.get("plan", ""))
    where = context.url("groups", "show", group=name)
    return context.done(f"The offsets of group {name} were reset in {count_text(count, 'partition')}.", where)


@PAGE.post("/groups/retry")
def retry(context: PageContext) -> Response:
    """Queue the jobs of a share group's dead letters again, as `moldau group retry` does."""
    name = context.form.get("group", "")
    topic = context.form.get("topic", "")
    connection = context.login.connection
    if not name or not topic:
        raise PageError("Enter a share group and its dead-letter topic.")

    def warn(text: str) -> None:
        context.session.notices.append(("bad", text))

    connection = replace(connection, settings=for_librdkafka(connection.settings))
    retrier = DeadLetterRetry(connection, name, context.tenant_prefix(name), warn, dry_run=False, overwrite=False)
    queued = 0
    lost = 0
    deadline_s = time.monotonic() + RETRY_S
    try:
        with _only_retry(context, name), retrier, closing(retrier.run(topic)) as results:
            for result in results:
                if result.problem:
                    lost += 1
                    warn(f"The job of {result.letter} cannot be recovered: {result.problem}.")
                else:
                    queued += 1
                if lost >= RETRY_PROBLEMS_MAX or time.monotonic() >= deadline_s:
                    warn(f"More dead letters may be left. Retry again, or run `moldau group retry {name}`.")
                    break
    except (MoldauError, KafkaException) as error:
        if not queued and not lost:
            raise
        warn(f"The retry stopped: {error_text(error)}")
    text = f"{queued} {'job was' if queued == 1 else 'jobs were'} queued again."
    return context.done(text, context.url("groups", "show", group=name))


@contextmanager
def _only_retry(context: PageContext, group: str) -> Iterator[None]:
    """Allow only one dead-letter retry per group at a time, so that a double click does not queue jobs twice."""
    login = context.login
    key = (login.target.name, f"{login.tenant}.{group}" if login.tenant else group)
    with _retrying_lock:
        if key in _retrying:
            raise PageError(f"The dead letters of group {group} are being retried. Open its page in a moment.", 409)
        _retrying.add(key)
    try:
        yield
    finally:
        _retrying.remove(key)


@PAGE.post("/groups/delete")
def delete(context: PageContext) -> Response:
    """Delete the group and its committed offsets."""
    name = context.form.get("group", "")
    with context.login.brokers() as brokers:
        delete_group(brokers, name)
    return context.done(f"Group {name} was deleted.", context.url("groups"))


@PAGE.post("/groups/forget")
def delete_topic_offsets(context: PageContext) -> Response:
    """Delete the committed offsets of a topic that the group no longer consumes."""
    name = context.form.get("group", "")
    topic = context.form.get("topic", "")
    where = context.url("groups", "show", group=name)
    with context.login.brokers() as brokers:
        group = one_group(brokers, name)
        if group.kind == SHARE:
            delete_share_offsets(brokers, name, [topic])
            return context.done(f"The offsets of group {name} in {topic} were deleted.", where)
        keys = [key for key in group.committed if key[0] == topic]
        if not keys:
            raise PageError(f"Group {name} has no committed offsets in {topic or 'that topic'}.", 404)
        delete_offsets(brokers, name, keys)
    return context.done(f"{len(keys)} committed offsets of group {name} in {topic} were deleted.", where)
