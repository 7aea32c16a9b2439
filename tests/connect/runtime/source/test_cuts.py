"""A capture connector adds a cut to each commit, and runs without cuts if it must."""

from __future__ import annotations

import struct
from contextlib import closing

import pytest
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.cuts.format import Cut, TopicEnds, cut_topic, decode_cut, encode_cut
from moldau.client.cuts.search import CutSearch
from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.pgoutput import batch_end
from moldau.connect.records import SourceBatch, SourceRecord
from moldau.connect.runtime.config import SinkSettings
from moldau.connect.runtime.views import task_view
from moldau.connect.settings import Setting
from tests.support.apps.connect_rig import ConnectRig
from tests.support.security.limited_user import team_in
from tests.support.tenants import tenant_broker

CUTS = "__moldau-cuts.db.capture"


class Scripted(CaptureSource):
    """Returns a batch for each word of its script. A letter is a change of that table, and a dot is a commit."""

    connector_name = "scripted"
    unfinished_fields = ("inside",)
    script = Setting("script", str, doc="The batches.")

    def start(self, positions):
        self.next = (positions.get(self.partition) or {}).get("next", 0)
        self.history.load(None, lambda: [TableId("s", "a"), TableId("s", "b")])

    def poll(self, wait_s):
        words = self.script.split()[self.next :]
        if not words:
            return None
        self.next += 1
        records = [SourceRecord(self.topic("s", table), 1) for table in words[0].rstrip(".")]
        inside = {} if words[0].endswith(".") else {"inside": True}
        return SourceBatch(records, self.partition, {"next": self.next, **inside})


def capture(script, more=None):
    return {
        "name": "capture",
        "connector.class": f"{__name__}:Scripted",
        "database.hostname": "unused",
        "database.user": "unused",
        "topic.prefix": "db",
        "transaction.boundary": "poll",
        "script": script,
        **(more or {}),
    }


def counted_cuts(rig):
    """Return, for each cut, whether it is whole and how many records of each topic precede it."""

    def records(topic):
        with BulkReader(rig.connection, max_wait_ms=10) as reader:
            return [record for _, record in reader.whole_topic(topic, 60, with_open=True)]

    def counts(cut):
        return {name: sum(row.offset < topic.ends[0] for row in records(name)) for name, topic in cut.topics.items()}

    cuts = [decode_cut(record.value) for record in records(CUTS)]
    return [(cut.whole, counts(cut)) for cut in cuts]


def test_the_stored_form_of_a_cut_and_its_topic():
    stored = b'{"whole":true,"topics":{"db.s.a":{"id":"q1Sh-9_ISia_zwGINzRvyQ","ends":[120,98]}}}'
    cut = Cut(True, {"db.s.a": TopicEnds("q1Sh-9_ISia_zwGINzRvyQ", [120, 98])})
    assert (encode_cut(cut), decode_cut(stored)) == (stored, cut)
    assert decode_cut(b"[").topics == {}
    assert cut_topic("db", "capture") == CUTS
    assert cut_topic("db", "a b").startswith("__moldau-cuts.db.a-b-")


def test_a_pattern_of_a_sink_never_matches_a_cut_topic():
    matches = SinkSettings({"topics.regex": ".*", "errors.deadletterqueue.topic.name": None}).topic_filter()
    assert list(filter(matches, [CUTS, "db.s.a"])) == ["db.s.a"]


@pytest.mark.parametrize(("kinds", "end"), [("BICBI", 3), ("ICBICk", 6), ("BII", 3), ("II", 2), ("ICkB", 3), ("", 0)])
def test_a_batch_of_postgresql_ends_between_transactions_if_it_can(kinds, end):
    messages = [
        struct.pack("c17x", b"k") if kind == "k" else struct.pack("c24xc20x", b"w", kind.encode()) for kind in kinds
    ]
    assert batch_end(messages) == end


@pytest.mark.slow
@pytest.mark.parametrize("producer", [{}, {"producer.override.linger.ms": "5"}], ids=["bulk", "librdkafka"])
def test_cuts_continue_after_a_restart_inside_a_transaction(rig, producer):
    router = {"type": "RegexRouter", "regex": r"db\.s\.(.*)", "replacement": "$1"}
    more = {"transforms": "r", **{f"transforms.r.{name}": value for name, value in router.items()}, **producer}
    assert rig.once(capture("a. acc", more)).failure is None
    assert rig.once(capture("a. acc b . .", more)).topics == {"b"}
    assert counted_cuts(rig) == [
        (True, {"a": 1}),
        (False, {"a": 2, "c": 2}),
        (False, {"a": 2, "b": 1, "c": 2}),
        (True, {"a": 2, "b": 1, "c": 2}),
    ]
    with closing(CutSearch(rig.connection, CUTS)) as search:
        newest = search.newest()
        offsets = [search.last_offset(lambda cut, most=most: len(cut.topics) <= most, newest) for most in range(4)]
    assert offsets == [0, 0, 2, 6]
    assert newest.cut.topics["a"].id == Admin(rig.connection).topics(["a"])[0].id


@pytest.mark.slow
def test_the_first_cut_covers_older_records_and_the_end_of_a_transaction_is_committed_at_once(rig):
    task = rig.once(capture("bb."), exactly_once_source_support="disabled")
    assert "exactly.once.source.support" in task_view(task).errors[0].message
    rig.once(
        capture("bb. a a a. a. a.", {"transaction.boundary": "interval", "transaction.boundary.interval.ms": "60000"})
    )
    expected = [(False, 1), (True, 3), (True, 5)]
    assert counted_cuts(rig) == [(is_whole, {"db.s.a": count, "db.s.b": 2}) for is_whole, count in expected]


@pytest.mark.slow
def test_a_connector_without_the_rights_runs_and_says_so(tmp_path):
    with team_in(tmp_path / "data") as team:
        team.create("db.s.a")
        team.allow("write on topic prefixed db", "all on topic connect-offsets", "write on transactional-id prefixed c")
        rig = ConnectRig(tmp_path, team.bob)
        view = task_view(rig.once(capture("a.")))
        assert view.records == 1
        assert f"needs read,write,create on topic {CUTS}" in view.errors[0].message
        team.allow(f"read,write on topic {CUTS}")
        view = task_view(rig.once(capture("a. a.")))
        assert view.records == 1
        assert "cannot be created" in view.errors[0].message
        team.allow(f"create on topic {CUTS}")
        view = task_view(rig.once(capture("a. a. a.")))
        assert (view.records, view.errors) == (1, [])


@pytest.mark.slow
def test_the_cut_topic_takes_no_partition_of_a_tenant(tmp_path):
    with tenant_broker(tmp_path / "data", names=()) as site:
        site.add_tenant("red", {"max.partitions": "3"})
        rig = ConnectRig(tmp_path, site.connection("red/admin"))
        cluster = Admin(rig.connection)
        cluster.create_topic("db.s.a", 1, 1, {})
        view = task_view(rig.once(capture("a.")))
        assert (view.records, view.errors) == (1, [])
        assert counted_cuts(rig) == [(True, {"db.s.a": 1})]
        cluster.create_topic("results", 1, 1, {})
        with pytest.raises(KafkaException, match=r"max\.partitions=3: it has 3 partitions and"):
            cluster.create_topic("more", 1, 1, {})
