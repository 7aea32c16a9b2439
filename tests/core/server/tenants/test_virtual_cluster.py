"""Topics, records and transactions of two tenants that use the same names, over the wire."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from moldau.client.admin import acls, tenants
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from moldau.core.protocol.messages.describe_topic_partitions import AskedCursor, DescribeTopicPartitionsRequest
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, ForgottenTopic, StreamQueryData
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest
from moldau.core.protocol.messages.list_transactions import ListTransactionsRequest
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.api_registry import FETCH, PRODUCE
from moldau.core.server.dispatch.counters import FetchCounters
from moldau.security.acl import AclFilter
from moldau.security.acl_text import parse
from tests.support.brokers.in_process import InProcessBroker
from tests.support.tenants import Site, tenant_broker
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import (
    Topic,
    fetch_one,
    fetch_partition,
    fetch_request,
    new_name,
    new_topic,
    produce,
    produce_request,
)
from tests.support.wire.transactional_producer import Producer, errors

UNKNOWN_ID = bytes(range(16))
FEW_PARTITIONS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with tenant_broker(tmp_path_factory.mktemp("tenants"), FEW_PARTITIONS, ("red", "blue", "green")) as running:
        yield running
        assert broker_of(running).errors == []


def _login(site: Site, user: str) -> Iterator[Wire]:
    with site.wire(user) as wire:
        yield wire


@pytest.fixture(scope="module")
def red(site: Site) -> Iterator[Wire]:
    yield from _login(site, "red/admin")


@pytest.fixture(scope="module")
def blue(site: Site) -> Iterator[Wire]:
    yield from _login(site, "blue/admin")


@pytest.fixture(scope="module")
def root(site: Site) -> Iterator[Wire]:
    yield from _login(site, "root")


def broker_of(site: Site) -> InProcessBroker:
    assert isinstance(site.server, InProcessBroker)
    return site.server


def ask(wire: Wire, request: Any, version: int | None = None) -> Any:
    api = APIS[schema_of(type(request)).key]
    return wire.call(request, api.response, api.max_version if version is None else version)


def values(wire: Wire, topic: Topic, version: int = 12) -> list[bytes | None]:
    part = fetch_one(wire, topic, version=version)
    assert part.error_code == 0
    return [record.value for record in batches.read(bytes(part.records))]


def listed(wire: Wire, version: int = 12) -> list[str]:
    return [topic.name for topic in ask(wire, MetadataRequest([] if version == 0 else None), version).topics]


def create(wire: Wire, name: str, **configs: str) -> Any:
    topic = CreatableTopic(name, 1, 1, configs=[CreatableTopicConfig(*each) for each in configs.items()])
    return ask(wire, CreateTopicsRequest([topic], 30_000)).topics[0]


def shared(site: Site, red: Wire) -> tuple[Topic, Topic]:
    """A topic of red with one record, and the same as blue sees it."""
    topic = new_topic(red)
    alias = new_name()
    produce(red, topic, batches.build([b"shared"]))
    tenants.share_topic(site.root, "red", topic.name, "blue", alias)
    return topic, Topic(alias, topic.id)


# --- records


@pytest.mark.slow
@pytest.mark.parametrize(("writing", "reading"), [(3, 4), (9, 12), (12, 13), (13, 17)])
def test_the_same_name_is_a_different_topic(red: Wire, blue: Wire, root: Wire, writing: int, reading: int) -> None:
    name = new_name()
    topics = {b"red": (red, new_topic(red, name=name)), b"blue": (blue, new_topic(blue, name=name))}
    for value, (wire, topic) in topics.items():
        for offset in range(2):  # the second one takes the fast path with a known topic
            (row,) = ask(wire, produce_request(topic, batches.build([value])), writing).responses
            assert (row.topic_id == topic.id) if writing >= 13 else (row.name == name)
            assert row.partition_responses[0].base_offset == offset
    for value, (wire, topic) in topics.items():
        assert values(wire, topic, reading) == [value] * 2
        assert values(root, Topic(f"{value.decode()}.{name}")) == [value] * 2
    assert ask(red, fetch_request(Topic(name)), 12).responses[0].topic == name


@pytest.mark.parametrize("version", [8, 9, 13])
def test_a_rejected_batch_is_reported_in_the_tenants_names(red: Wire, root: Wire, version: int) -> None:
    topic = new_topic(red, name=f"red.{new_name()}", cleanup_policy="compact")
    stored = Topic(f"red.{topic.name}", topic.id)
    ours = ask(red, produce_request(topic, batches.build([b"no key"])), version)
    theirs = ask(root, produce_request(stored, batches.build([b"no key"])), version)
    assert stored.name in repr(theirs.responses[0].partition_responses)
    assert repr(ours) == repr(theirs).replace(stored.name, topic.name)


@pytest.mark.parametrize("version", [9, 13])
def test_the_fast_path_checks_the_clients_own_rights(site: Site, red: Wire, version: int) -> None:
    allowed = new_topic(red)
    forbidden = new_topic(red)
    user = f"red/writer-{version}"
    site.add_user(user)
    rights = parse(f"allow User:{user} write on topic red.{allowed.name}")
    acls.create_acls(site.root, rights)
    batch = batches.build([b"x"])
    denied = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    with site.wire(user) as wire:
        assert produce(red, forbidden, batch, version=version).error_code == 0
        codes = [produce(wire, topic, batch, version=version).error_code for topic in (allowed, allowed, forbidden)]
        assert codes == [0, 0, denied]
        transactional = produce(wire, allowed, Producer(wire.call, "none").batch(), version=version)
        assert transactional.error_code == ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        acls.delete_acls(site.root, [AclFilter(*rights[0])])
        assert produce(wire, allowed, batch, version=version).error_code == denied


def test_each_topic_of_a_mixed_request_gets_its_own_result(red: Wire) -> None:
    names = [new_topic(red).name, "missing", "."]
    request = produce_request(Topic(names[0]), batches.build([b"x"]))
    request.topic_data += [produce_request(Topic(name), batches.build([b"x"])).topic_data[0] for name in names[1:]]
    rows = [(row.name, row.partition_responses[0].error_code) for row in ask(red, request, 9).responses]
    assert rows == list(zip(names, [0] + [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] * 2, strict=True))


def test_a_foreign_topic_id_gets_the_response_of_an_unknown_one(red: Wire, blue: Wire) -> None:
    topic = new_topic(red)
    produce(red, topic, batches.build([b"secret"]))

    def responses(topic_id: bytes) -> str:
        there = Topic("", topic_id)
        answers = [
            ask(blue, produce_request(there, batches.build([b"x"]))),
            ask(blue, fetch_request(there)),
            ask(blue, fetch_request(there, stream_queries=[StreamQueryData(b"k")])),
            ask(blue, fetch_request(there, replica_id=1), 13),
            ask(blue, MetadataRequest([MetadataRequestTopic(topic_id, None)])),
            ask(blue, DeleteTopicsRequest([DeleteTopicState(None, topic_id)], timeout_ms=30_000)),
        ]
        for answer in answers[1:4]:
            answer.responses[0].partitions[0].records = bytes(answer.responses[0].partitions[0].records)
        assert all(repr(topic_id) in repr(answer) for answer in answers)
        return repr(answers).replace(repr(topic_id), "ID")

    assert responses(topic.id) == responses(UNKNOWN_ID)
    assert values(red, topic) == [b"secret"]


def test_a_tenant_cannot_fetch_as_a_follower(red: Wire) -> None:
    part = fetch_one(red, new_topic(red), replica_id=1)
    assert part.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


def test_a_fetch_session_by_name_adds_waits_and_forgets(site: Site, red: Wire) -> None:
    first, second = new_topic(red), new_topic(red)
    session = ask(red, fetch_request(first, session_epoch=0), 12).session_id
    with site.wire("red/admin") as writer:
        waiting = red.send(fetch_request(second, session_id=session, session_epoch=1), 12)
        red.receive(waiting, FetchResponse, 12)
        waiting = red.send(FetchRequest(session_id=session, session_epoch=2, max_wait_ms=30_000, min_bytes=1), 12)
        produce(writer, first, batches.build([b"1"]))
        assert [row.topic for row in red.receive(waiting, FetchResponse, 12).responses] == [first.name]
        produce(writer, second, batches.build([b"2"]))
    forgotten = [ForgottenTopic(first.name, partitions=[0])]
    answer = ask(red, FetchRequest(session_id=session, session_epoch=3, forgotten_topics_data=forgotten), 12)
    assert [row.topic for row in answer.responses] == [second.name]


# --- names


@pytest.mark.parametrize("name", ["", ".", "..", "!", "!.", "a b", "a/b", "it's"])
def test_an_invalid_name_stays_invalid(red: Wire, root: Wire, name: str) -> None:
    ours, theirs = create(red, name), create(root, name)
    assert ours == theirs
    assert ours.error_code == ErrorCode.INVALID_TOPIC_EXCEPTION
    (row,) = ask(red, MetadataRequest([MetadataRequestTopic(name=name)])).topics
    assert (row.name, row.error_code) == (name, ErrorCode.INVALID_TOPIC_EXCEPTION)


def test_the_length_limit_is_stated_without_the_prefix(red: Wire) -> None:
    assert create(red, "x" * 245).error_code == 0
    assert f"'{'x' * 246}' is longer than the max allowed length 245" in create(red, "x" * 246).error_message
    (row,) = ask(red, FindCoordinatorRequest(coordinator_keys=["x" * 32767])).coordinators
    assert row.error_code == ErrorCode.INVALID_REQUEST


def test_error_texts_have_only_the_tenants_names(red: Wire, blue: Wire, root: Wire) -> None:
    new_topic(red, name="a.b")
    assert create(red, "a.b").error_message == "Topic 'a.b' already exists."
    collision = create(red, "a_b").error_message
    assert "'a_b'" in collision
    assert "a.b" in collision
    assert "red" not in collision
    new_topic(root, name="red_c")
    assert "red" not in create(red, "c").error_message
    # A message that repeats a value does not tell whether a topic has that name.
    there, missing = (create(blue, "t", **{"cleanup.policy": name}).error_message for name in ("red.a.b", "red.a.c"))
    assert there.replace("red.a.b", "red.a.c") == missing


# --- metadata


def test_listings_and_cached_responses_are_per_tenant(site: Site, red: Wire, blue: Wire, root: Wire) -> None:
    name = new_name()
    ours = new_topic(red, name=name)
    theirs = new_topic(blue, 2, name=name)
    request = MetadataRequest([MetadataRequestTopic(name=name)], allow_auto_topic_creation=False)
    for _ in range(2):
        assert [ask(wire, request).topics[0].topic_id for wire in (red, blue, root)] == [ours.id, theirs.id, bytes(16)]
        for version in (0, 12):
            assert listed(red, version) == [each[4:] for each in listed(root, version) if each.startswith("red.")]
    ids = [ask(wire, request).cluster_id for wire in (red, blue, root)]
    assert len(set(ids)) == 3
    assert [ask(wire, DescribeClusterRequest()).cluster_id for wire in (red, blue, root)] == ids
    site.add_user("red/nobody")
    with site.wire("red/nobody") as nobody:
        assert listed(nobody) == listed(nobody, 0) == []


def test_metadata_creates_the_topic_inside_the_tenant(red: Wire, root: Wire) -> None:
    name = new_name()
    (row,) = ask(red, MetadataRequest([MetadataRequestTopic(name=name)])).topics
    assert (row.name, row.error_code) == (name, 0)
    assert f"red.{name}" in listed(root)


def test_pages_follow_the_tenants_own_order(site: Site, red: Wire, blue: Wire) -> None:
    tenants.share_topic(site.root, "red", new_topic(red, 2).name, "green", "b")
    tenants.share_topic(site.root, "blue", new_topic(blue, 2).name, "green", "d")
    with site.wire("green/admin") as green:
        for name in "ace":
            new_topic(green, 2, name)
        assert listed(green) == list("abcde")
        for limit in (1, 2, 3, 100):
            request = DescribeTopicPartitionsRequest(response_partition_limit=limit)
            seen = []
            while True:
                page = ask(green, request)
                found = [(topic.name, part.partition_index) for topic in page.topics for part in topic.partitions]
                assert 0 < len(found) <= limit
                seen += found
                if page.next_cursor is None:
                    break
                request.cursor = AskedCursor(page.next_cursor.topic_name, page.next_cursor.partition_index)
            assert seen == [(name, index) for name in "abcde" for index in range(2)]


def test_the_real_cluster_is_filtered_or_rejected(red: Wire, blue: Wire) -> None:
    ours, theirs = new_topic(red), new_topic(blue)
    (directory,) = ask(red, DescribeLogDirsRequest(None)).results
    names = {topic.name for topic in directory.topics}
    assert ours.name in names
    assert names == set(listed(red))
    assert theirs.name not in repr(directory)
    assert (directory.total_bytes, directory.usable_bytes) == (-1, -1)
    assert ask(red, ElectLeadersRequest(0, None)).error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED


# --- shared topics


def test_a_shared_topic_can_only_be_read(site: Site, red: Wire, blue: Wire) -> None:
    topic, alias = shared(site, red)
    assert values(blue, alias) == values(blue, alias, 17) == [b"shared"]
    denied = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    for version in (8, 9, 13):
        assert produce(blue, alias, batches.build([b"x"]), version=version).error_code == denied
    assert create(blue, alias.name).error_code == ErrorCode.TOPIC_ALREADY_EXISTS
    for doomed in (DeleteTopicState(alias.name), DeleteTopicState(None, alias.id)):
        (row,) = ask(blue, DeleteTopicsRequest([doomed], timeout_ms=30_000)).responses
        assert (row.name, row.error_code) == (alias.name, denied)
    more = CreatePartitionsRequest([CreatePartitionsTopic(alias.name, 2, None)], 30_000)
    assert ask(blue, more).results[0].error_code == denied
    truncation = DeleteRecordsRequest([DeleteRecordsTopic(alias.name, [DeleteRecordsPartition(0, 1)])], 30_000)
    assert ask(blue, truncation).topics[0].partitions[0].error_code == denied
    assert values(red, topic) == [b"shared"]


def test_a_reader_cannot_create_the_owners_topic_again(site: Site, red: Wire, blue: Wire) -> None:
    topic, alias = shared(site, red)
    assert ask(red, DeleteTopicsRequest([DeleteTopicState(topic.name)], timeout_ms=30_000)).responses[0].error_code == 0
    assert alias.name not in listed(blue)
    (row,) = ask(blue, MetadataRequest([MetadataRequestTopic(name=alias.name)])).topics
    assert (row.name, row.error_code) == (alias.name, 0)  # its own topic now
    assert topic.name not in listed(red)


@pytest.mark.parametrize("version", [12, 17])
@pytest.mark.parametrize("in_session", [False, True])
def test_revoking_a_share_ends_waiting_fetches(
    site: Site, red: Wire, blue: Wire, version: int, in_session: bool
) -> None:
    topic, alias = shared(site, red)
    request = fetch_request(alias, fetch_partition(0, 1), max_wait_ms=30_000)
    if in_session:
        request.session_id = ask(blue, fetch_request(alias, session_epoch=0), version).session_id
        request.session_epoch = 1
    waiting = blue.send(request, version)
    blue.wait_delivered()
    broker_of(site).turns()
    tenants.unshare_topic(site.root, "red", topic.name, "blue")
    produce(red, topic, batches.build([b"later"]))
    answer = blue.receive(waiting, FetchResponse, version)
    assert topic.name not in repr(answer)
    assert not any(part.records for row in answer.responses for part in row.partitions)
    code = ErrorCode.UNKNOWN_TOPIC_ID if version >= 13 else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if in_session:
        request.session_epoch = 2
        assert ask(blue, request, version).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    else:
        assert [(row.topic or row.topic_id, row.partitions[0].error_code) for row in answer.responses] == [
            (alias.id if version >= 13 else alias.name, code)
        ]
    assert fetch_one(blue, alias, version=version).error_code == code
    assert alias.name not in listed(blue)


# --- transactions


def test_a_transaction_is_out_of_reach_of_another_tenant(red: Wire, blue: Wire) -> None:
    name = new_name()
    topic = new_topic(red, name=name)
    own = new_topic(blue, name=name)
    producer = Producer(red.call, "app")
    other = Producer(blue.call, "app")
    producer.begin()
    producer.group_ready("g")
    assert errors(producer.add(name)) == [0]
    assert producer.produce(topic, b"red").error_code == 0
    assert producer.add_group("g").error_code == 0
    assert errors(producer.commit_offset("g", name, 1)) == [0]
    other.begin()
    assert other.init(producer_id=producer.id, producer_epoch=producer.epoch).error_code == ErrorCode.PRODUCER_FENCED
    other.id = producer.id
    other.epoch = producer.epoch
    mismatch = ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert other.end(commit=False).error_code == mismatch
    assert errors(other.add(name)) == [mismatch]
    assert (
        errors(other.commit_offset("g", name, 9)) == errors(other.commit_offset("g", name, 9, version=5)) == [mismatch]
    )
    assert other.produce(own, b"blue").error_code == mismatch
    assert ask(blue, ListTransactionsRequest(producer_id_filters=[producer.id])).transaction_states == []
    state = producer.describe()
    assert (state.transaction_state, [each.topic for each in state.topics]) == ("Ongoing", [name])
    assert producer.end().error_code == 0
    producer.at_rest()
    assert fetch_one(red, topic, isolation_level=1).aborted_transactions == []


def test_a_pattern_matches_transactional_ids_without_the_prefix(red: Wire, blue: Wire) -> None:
    for wire, name in ((red, "job-1"), (red, "other"), (blue, "job-2")):
        Producer(wire.call, name).begin()

    def matching(pattern: str) -> Any:
        answer = ask(red, ListTransactionsRequest(transactional_id_pattern=pattern))
        return answer.error_code or [row.transactional_id for row in answer.transaction_states]

    assert matching("^job-.*") == ["job-1"]
    assert matching("(red|blue).*") == []
    assert matching("(") == ErrorCode.INVALID_REGULAR_EXPRESSION
    assert ask(red, InitProducerIdRequest("", 60_000)).error_code == ErrorCode.INVALID_REQUEST


# --- the dispatch table


def test_requests_are_counted_and_sampled_with_everybodys(site: Site, red: Wire) -> None:
    topic = new_topic(red)
    table = broker_of(site).broker.handling.table
    produce(red, topic, batches.build([b"x"]), version=10)
    endpoint = table.ready[PRODUCE << 16 | 10]
    before = endpoint.requests, len(endpoint.times)
    endpoint.sampling = True
    for _ in range(2):
        assert ask(red, produce_request(topic, batches.build([b"x"])), 10).responses[0].name == topic.name
    assert (endpoint.requests, len(endpoint.times)) == (before[0] + 2, before[1] + 1)
    size = len(fetch_one(red, topic).records)
    counts = table.counts[FETCH]
    assert isinstance(counts, FetchCounters)
    assert counts.of(f"red.{topic.name}", topic.id).sent == size


def test_a_replaced_handler_serves_open_connections(site: Site, red: Wire) -> None:
    broker = broker_of(site)
    key = schema_of(FindCoordinatorRequest).key
    table = broker.broker.handling.table
    seen = []
    ask(red, FindCoordinatorRequest("g"), 3)
    handler = table.handler(key)

    def watching(ctx: Any, request: FindCoordinatorRequest, version: int) -> Any:
        seen.append(request.key)
        return handler(ctx, request, version)

    broker.on_loop(lambda: table.set_handler(key, watching))
    ask(red, FindCoordinatorRequest("g"), 3)
    broker.on_loop(lambda: table.set_handler(key, handler))
    assert seen == ["red.g"]
