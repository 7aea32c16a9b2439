"""Who accessed a topic, and what the log cannot tell. Times are hours of 1 January 1970."""

from datetime import UTC, date, datetime

import pytest

from moldau.client.audit.access_report import AccessReport, Period, period_of_days
from moldau.core.protocol.derivations import copy_of, encode_item
from moldau.security.audit.chain import GENESIS_HASH, chain_event
from moldau.security.audit.events import AuditEventFactory, AuditEventType, time_text

HOUR_MS = 3_600_000


def at(hour):
    return datetime.fromtimestamp(hour * 3600, UTC)


def intervals(start, end, topics="orders", **more):
    return [
        (
            hour,
            "interval",
            {"topics": topics, "since": time_text(hour * HOUR_MS), "until": time_text((hour + 1) * HOUR_MS)} | more,
        )
        for hour in range(start, end)
    ]


def read(hour, user, topic="orders", **more):
    return hour, "access", {"principal": user, "host": "h", "operation": "read", "topic": topic, **more}


def origins(hour, topic, source):
    return hour, "origins", {"topic": topic, "topic_id": topic, "origins": encode_item(topic, copy_of(source, topic))}


def lines(events, run="a", node=1):
    maker = AuditEventFactory("c", node, run)
    return [
        chain_event(maker.event(AuditEventType(kind), int(hour * HOUR_MS), data), sequence, GENESIS_HASH)[0]
        for sequence, (hour, kind, data) in enumerate(sorted(events, key=lambda event: event[0]))
    ]


def report_of(log, **options):
    report = AccessReport("orders", Period(at(2), at(8)), **options)
    for line in log:
        report.add(line)
    return report


def test_the_accesses_of_all_nodes_in_the_period_are_merged():
    first = lines([*intervals(0, 9), read(1, "early"), read(5, "ann"), read(5, "bob", "orders2"), read(8, "late")])
    second = lines([*intervals(2, 8), read(2, "ann")], "b", 2)
    report = report_of(first + second + first[3:])
    assert report.accesses() == [("read", "ann", "h", at(2), at(5), "orders", ())]
    assert report.warnings([1, 2]) == []
    assert "broker 3 from 1970-01-01 02:00:00 to 1970-01-01 08:00:00" in report.warnings([3])[0]


@pytest.mark.parametrize(
    ("log", "warning"),
    [
        pytest.param(lines(intervals(0, 8))[4:], "from 02:00:00 to 04:00:00.", id="deleted"),
        pytest.param(lines(intervals(0, 6)), "from 05:00:00 to 08:00:00.", id="silent"),
        pytest.param(lines([*intervals(0, 8), (7.5, "closed", {})]), "from 07:30:00 to 08:00:00.", id="stopped"),
        pytest.param(lines(intervals(0, 8)) + lines([(7.5, "opened", {})], "b"), "from 07:00:00", id="turned-off"),
        pytest.param(
            lines(intervals(0, 4)) + lines(intervals(4, 6, "order"), "b") + lines(intervals(6, 8), "c"),
            "broker 1 from 03:00:00 to 06:00:00.",
            id="other-pattern",
        ),
        pytest.param(lines([*intervals(0, 8), read(3, "ann", "red.orders")]), "accesses to red.orders.", id="tenant"),
        pytest.param(lines(intervals(0, 8, derived_topics=1)), "authorization.origins=true", id="no-origins"),
        pytest.param(
            lines([*intervals(0, 8), origins(3, "red.view", "orders")]),
            "unknown: red.view. To audit them, set moldau.audit.authorization.topics=orders|red[.]view",
            id="unaudited-copy",
        ),
        pytest.param(
            lines([*intervals(0, 8), (8, "closed", {})])
            + lines([*intervals(8, 10, "orders|view"), origins(8, "view", "orders")], "b"),
            "for the whole period: view.",
            id="copy-audited-later",
        ),
        pytest.param(
            lines([*intervals(0, 8), origins(3, "view", "@gone"), origins(3, "unread", "?"), read(4, "ann", "view")]),
            "may be copies too: view.",
            id="unknown-source",
        ),
        pytest.param([], "moldau.audit.authorization=all", id="never"),
        pytest.param(lines([*intervals(0, 8), (3, "lost", {"events": 7})]) * 2, "log: 7.", id="dropped"),
        pytest.param(lines(intervals(0, 4)) + lines(intervals(0, 8))[6:], "log: 2.", id="removed"),
        pytest.param([*lines(intervals(0, 8)), b"{", b"[]", b"\xff"], "not audit events: 3.", id="damaged"),
    ],
)
def test_an_incomplete_log_gets_a_warning(log, warning):
    (only,) = report_of(log).warnings()
    assert warning in only.replace("1970-01-01 ", "")


def test_the_advised_pattern_has_an_unaudited_topic_as_well_as_its_copies():
    log = lines([*intervals(0, 8, "payments"), origins(3, "view", "orders")])
    assert report_of(log).warnings()[-1].endswith("topics=payments|orders|view")


def test_the_readers_of_copies_follow_the_topics_own_rows():
    log = lines(
        [
            *intervals(0, 9, ".*", derived_topics=3),
            origins(1, "gone", "orders"),
            origins(2, "a-view", "orders"),
            origins(2, "other", "items"),
            origins(9, "deep", "a-view"),  # declared after the period
            *(read(3, "ann", topic) for topic in ("deep", "a-view", "orders", "other", "gone")),
            read(3, "program", "a-view", operation="write"),
        ]
    )
    assert [access.topic for access in report_of(log).accesses()] == ["orders", "a-view", "deep"]
    direct = report_of(log, with_copies=False)
    assert [access.topic for access in direct.accesses()] == ["orders"]
    assert report_of(log).warnings() == direct.warnings() == []


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param({"tenant": "red", "tenant_id": "A"}, {"tenant": "red", "tenant_id": "B"}, id="user"),
        pytest.param({"tenants": ["red"], "owner_id": "A"}, {"tenants": ["red"], "owner_id": "B"}, id="owner"),
    ],
)
def test_a_deleted_tenant_has_rows_of_its_own(old, new):
    without_id = {key: value for key, value in old.items() if not key.endswith("_id")}
    events = [*intervals(0, 8), read(2, "ann", **without_id), read(3, "ann", **old)]
    assert report_of(lines(events)).accesses() == [("read", "ann", "h", at(2), at(3), "orders", ())]
    deleted = ("read", "ann", "h", at(2), at(3), "orders", ("red:A",))
    assert report_of(lines([*events, (9, "tenant", {"tenant": "red", "tenant_id": "B"})])).accesses() == [deleted]
    report = report_of(lines([*events, read(5, "ann", **new)]))
    assert report.accesses() == [deleted, ("read", "ann", "h", at(5), at(5), "orders", ())]
    assert "new ones: red:A." in report.warnings()[0]


def test_a_period_has_whole_days_up_to_now():
    now = at(10 * 24 + 5)
    assert period_of_days(None, None, now) == period_of_days(None, date.max, now) == (at(3 * 24), now)
    assert period_of_days(date(1970, 1, 2), date(1970, 1, 2), now) == (at(24), at(48))
    with pytest.raises(ValueError, match="before 1970"):
        period_of_days(None, date.min, now)
