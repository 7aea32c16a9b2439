"""Permitted reads and writes are logged once in each interval, on every path through the broker."""

import base64
import json
import random
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from moldau.cli.main import run
from moldau.client.consumer import record_counts
from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, StreamQueryData
from moldau.core.server.audit.access_events import interval_at
from moldau.security.acl import AclOperation
from moldau.security.audit.config import DAY_MS
from moldau.worker.access import require_topics
from moldau.worker.authentication import BrokerAuthenticator
from tests.support.scale import seed_range
from tests.support.security.audited_site import HOUR_MS, audited_site
from tests.support.security.sasl_logins import by_password
from tests.support.security.user_queue import UserQueue
from tests.support.tenants import PASSWORD, ROOT
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import (
    Topic,
    fetch,
    fetch_one,
    fetch_partition,
    fetch_request,
    new_name,
    new_topic,
    produce,
)

RED = "red/admin"
BATCH = batches.build([b"tea"])


@pytest.fixture(scope="module")
def audited(tmp_path_factory):
    with audited_site(tmp_path_factory.mktemp("audited")) as started:
        yield started


@pytest.fixture
def red(audited):
    with audited.site.wire(RED) as wire:
        yield wire


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("audit_accesses", test=2, prove=20))
def test_cached_paths_log_what_a_check_of_each_request_would(audited, red, seed):
    rng = random.Random(seed)
    topic = new_topic(red, 4)
    stored = Topic(f"red.{topic.name}", topic.id)
    expected = {}
    with ExitStack() as stack:
        clients = []
        for user, host in [(ROOT, "127.0.0.1"), (ROOT, "127.0.0.2"), (RED, "127.0.0.1"), (RED, "127.0.0.2")]:
            wire = stack.enter_context(Wire(*audited.site.listeners[0], source=host))
            by_password(wire, user, PASSWORD)
            clients.append((wire, user, host, rng.choice([9, 13])))
        for interval in range(4):
            audited.next_interval()
            for wire, user, host, version in rng.choices(clients, k=12):
                operation = rng.choice(["read", "write"])
                named = topic if user == RED else stored
                for _ in range(rng.choice([1, 10])):  # repetitions create templates and remembered results
                    if operation == "write":
                        assert produce(wire, named, BATCH, version=version).error_code == 0
                    else:
                        fetch(wire, named, *map(fetch_partition, range(4)), version=version)
                expected[interval, f"User:{user}", host, operation] = None
    events = audited.events(stored.name)
    assert [(data["principal"], data["host"], data["operation"]) for data in events] == [key[1:] for key in expected]
    assert all(data.get("tenant") == "red" or data["tenants"] == ["red"] for data in events)


def test_a_fetch_session_is_logged_again_although_its_requests_name_no_topic(audited, red):
    topic = new_topic(red)
    session_id = red.call(fetch_request(topic, session_epoch=0), FetchResponse, 13).session_id
    for epoch in range(1, 5):
        if epoch == 3:
            audited.next_interval()
        assert red.call(FetchRequest(session_id=session_id, session_epoch=epoch), FetchResponse, 13).error_code == 0
    assert audited.users("read", f"red.{topic.name}") == [RED, RED]


@pytest.mark.slow
def test_a_share_session_is_logged_in_each_interval(audited):
    with UserQueue(audited.site, RED) as queue:
        member = queue.member()
        for _ in range(2):
            queue.produce(b"job")
            assert member.fetch()
            audited.next_interval()
        assert audited.users("read", f"red.{queue.topic.name}") == [RED, RED]


def test_reading_an_event_stream_is_logged(audited, red):
    topic = new_topic(red, moldau_append_condition="key-version")
    assert red.call(fetch_request(topic, stream_queries=[StreamQueryData(key=b"k")]), FetchResponse, 13).stream_results
    assert audited.users("read", f"red.{topic.name}") == [RED]


def test_an_attempt_before_the_topic_exists_does_not_hide_later_writes(audited):
    with audited.site.wire(ROOT) as wire:
        name = new_name()
        assert produce(wire, Topic(name), BATCH).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        assert audited.events(name) == []
        produce(wire, new_topic(wire, name=name), BATCH)
    assert audited.users("write", name) == [ROOT]


def test_denials_and_other_topics_are_not_logged_as_accesses(audited, red):
    audited.site.add_user("red/guest")
    topic = new_topic(red)
    with audited.site.wire("red/guest") as guest:
        assert fetch_one(guest, topic).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert produce(guest, topic, BATCH).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert produce(red, new_topic(red, name="topic-a.b"), BATCH).error_code == 0
    assert audited.events(f"red.{topic.name}") == audited.events("red.topic-a.b") == []


def test_a_table_that_a_program_serves_is_logged_as_the_callers_read(audited, red):
    changelog = new_topic(red).name
    header = "Basic " + base64.b64encode(f"{RED}:{PASSWORD}".encode()).decode()
    caller = BrokerAuthenticator(audited.site.root).log_in_any_tenant(header)
    require_topics(SimpleNamespace(caller=caller), AclOperation.READ, [changelog])
    assert audited.users("read", f"red.{changelog}") == [RED]


def test_the_commands_name_the_reader(audited, red, capsys):
    topic = new_topic(red)
    fetch_one(red, topic)
    assert audited.events(f"red.{topic.name}")
    command = ["audit", "access", str(audited.directory), "--topic", f"red.{topic.name}"]
    assert run([*command, "--output", "json"]) == 0
    printed = capsys.readouterr()
    assert [(row["principal"], row["operation"]) for row in json.loads(printed.out)] == [(f"User:{RED}", "read")]
    assert "does not cover broker 1" in printed.err
    assert run([*command, "--since", "2999-01-01"]) == 2
    assert run(["audit", "show", str(audited.directory), "--tenant", "red", "--type", "access"]) == 0
    assert f"read on topic red.{topic.name}" in capsys.readouterr().out


def test_no_interval_spans_midnight():
    assert interval_at(DAY_MS - 1, 7 * HOUR_MS) == range(21 * HOUR_MS, DAY_MS)
    assert interval_at(DAY_MS, 7 * HOUR_MS) == range(DAY_MS, DAY_MS + 7 * HOUR_MS)


def test_counting_is_not_a_read_and_shows_no_record(audited, red):
    topic = new_topic(red, 1)
    for _ in range(2):
        produce(red, topic, BATCH)
    request = record_counts._request({(topic.name, 0): 0}, 1 << 20, 1 << 20)
    (result,) = red.call(request, FetchResponse, 12).responses[0].partitions
    scan = record_counts.RangeScan((topic.name, 0), 0, 0)
    scan.take(result, 2)
    assert scan.count(2) == (2, True)
    assert b"tea" not in bytes(result.records)
    with pytest.raises(CorruptData):
        list(RecordBatch(result.records).records())
    assert audited.users("read", f"red.{topic.name}") == []
    fetch_one(red, topic)
    assert audited.users("read", f"red.{topic.name}") == [RED]
