"""The Elasticsearch sink. Tests with `search` run against a fake, and in `prove` against OpenSearch too."""

from __future__ import annotations

import json
import random
import uuid
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pytest
from msgspec import structs

from moldau.client.admin.admin_client import Admin
from moldau.connect import BadSettings, Schema
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.testing import SinkContract
from moldau.connect.web.elasticsearch import ElasticsearchSink
from moldau.connect.web.elasticsearch.documents import Action
from moldau.connect.web.elasticsearch.responses import Cause, Result
from moldau.connect.web.elasticsearch.strict_mappings import StrictMappings
from tests.connect.matrices import prove_off_diagonal
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.fake_search import CONTENT_MAX, FakeSearch, SearchApi
from tests.support.apps.opensearch import OpenSearch
from tests.support.apps.web_server import Delivery, Reply, WebServer, records_of
from tests.support.brokers.ports import free_port

LOG = {"timestamp": 1_700_000_000_123, "severity": "info", "message": "hello"}  # of 2023-11-14


@pytest.fixture(scope="module", params=[FakeSearch, pytest.param(OpenSearch, marks=pytest.mark.prove)])
def search(request: pytest.FixtureRequest) -> Iterator[SearchApi]:
    with request.param() as running:
        yield running


@pytest.fixture
def fake() -> Iterator[FakeSearch]:
    with FakeSearch() as running:
        yield running


@pytest.fixture
def index() -> str:
    return f"i{uuid.uuid4().hex}"


def sink(search: SearchApi | WebServer, **more: str) -> ElasticsearchSink:
    given = {name.replace("_", "."): value for name, value in more.items()}
    return ElasticsearchSink("out", {"connection.url": search.url, "retry.backoff.ms": "1", **given})


class TestContract(SinkContract):
    connector = ElasticsearchSink
    exactly_once = True

    @pytest.fixture(autouse=True)
    def _index(self, search: SearchApi, index: str) -> None:
        self.search = search
        self.index = index
        search.call("PUT", f"/{index}")

    def settings(self) -> dict[str, str]:
        return {"connection.url": self.search.url, "index": self.index, "key.ignore": "true", "batch.size": "7"}

    def stored(self) -> list[int]:
        return [each["id"] for each in self.search.documents(self.index).values()]


def test_ids_tell_apart_the_records_of_one_message_and_a_recreated_topic(search: SearchApi, index: str) -> None:
    records = records_of({"n": 1}) + records_of({"n": 2})
    for topic_id in ("firstAAA_x", "firstAAA_x", "secondBB_x"):
        Delivery(sink(search, index=index, connection_compression="true"), topic_id=topic_id).run(records)
    Delivery(sink(search, index=index, id_include_topic_id="false"), topic_id="any").run(records[:1])
    ends = ["", "+firstAAA", "+firstAAA+1", "+secondBB", "+secondBB+1"]
    assert sorted(search.documents(index)) == [f"logs+0+0{end}" for end in ends]


def test_a_replay_does_not_bring_back_old_or_deleted_documents(search: SearchApi, index: str) -> None:
    records = records_of({"v": 1}, {"v": 1}, {"v": 2}, None, None, keys=["a", 7, "a", 7, "never"])
    Delivery(sink(search, index=index, behavior_on_null_values="delete")).run(records)
    again = Delivery(sink(search, index=index)).run(records[:2])
    assert search.documents(index) == {"a": {"v": 2}}
    assert (again.rejected, again.sink.counts["version_conflicts"]) == ({}, 2)
    Delivery(sink(search, index=index, external_version_enable="false")).run(records[:1])
    assert search.documents(index) == {"a": {"v": 1}}


def test_a_header_supplies_the_version_and_upserts_merge_fields(search: SearchApi, index: str) -> None:
    records = records_of({"a": 1}, {"b": 2}, {"c": 3}, keys="kkk")
    versioned = [
        structs.replace(each, headers=[("v", text)]) for each, text in zip(records, [b"9", b"8", b"x"], strict=True)
    ]
    assert list(Delivery(sink(search, index=index, external_version_header="v")).run(versioned).rejected) == [2]
    Delivery(sink(search, index=index, write_method="UPSERT")).run(records[2:])
    assert search.documents(index) == {"k": {"a": 1, "c": 3}}


def test_logs_go_to_the_index_of_their_day_and_their_time_is_a_date(search: SearchApi, index: str) -> None:
    values = [LOG, LOG, {"timestamp": "2022-01-01T00:30:00+01:00"}, {"n": 1}]
    Delivery(sink(search, index=index + "-${timestamp}")).run(records_of(*values, keys=["file", "file", "a", "b"]))
    assert list(search.documents(f"{index}-2023.11.14").values()) == [LOG, LOG]
    assert search.types(f"{index}-2023.11.14")["timestamp"] == "date"
    assert [list(search.documents(f"{index}-{day}")) for day in ("2021.12.31", "2024.03.01")] == [["a"], ["b"]]


def test_the_last_days_of_a_year_go_to_an_index_of_that_year(fake: FakeSearch) -> None:
    made = sink(fake, index="logs-${timestamp}", index_timestamp_format="YYYY.MM.dd")
    Delivery(made).run(records_of({"timestamp": "2025-12-30T12:00:00Z"}))
    assert list(fake.indices) == ["logs-2025.12.30"]


def test_a_users_template_outranks_our_mapping(search: SearchApi, index: str) -> None:
    mappings = {"properties": {"timestamp": {"type": "keyword"}}}
    search.call("PUT", f"/_index_template/{index}", {"index_patterns": [index], "template": {"mappings": mappings}})
    Delivery(sink(search, index=index)).run(records_of(LOG))
    assert search.types(index)["timestamp"] == "keyword"


@pytest.mark.parametrize(
    ("kept", "sent"),
    [
        ("2023-11-15T07:13:20.123456", "2023-11-14T22:13:20.123456Z"),
        ("2023-11-15 07:13:20,123456+09:00", "2023-11-14T22:13:20.123456Z"),
        ("1700000000.123456", "2023-11-14T22:13:20.123456Z"),
        ("1700000000123.456", "2023-11-14T22:13:20.123456Z"),
        ("1700000000123456789", "2023-11-14T22:13:20.123456789Z"),
        ("day 319 of 2023, 07:13:20.1234", "2023-11-14T22:13:20.1234Z"),
        ("2023-11-15T07:13:20.123456+09:00", "2023-11-15T07:13:20.123456+09:00"),
        ("2023-11-14T01:02:03.123456", "2023-11-14T01:02:03.123456"),  # not the time that `timestamp` was read from
    ],
)
def test_a_kept_time_is_sent_as_the_instant_of_the_timestamp(fake: FakeSearch, kept: str, sent: str) -> None:
    stream = {"data_stream_type": "LOGS", "data_stream_dataset": "a"}
    for settings, name in ((stream, "logs-a-logs"), ({"index": "day-${timestamp}"}, "day-2023.11.14")):
        assert not Delivery(sink(fake, **settings)).run(records_of(LOG | {"@timestamp": kept})).rejected
        assert [document["@timestamp"] for document in fake.documents(name).values()] == [sent]


def test_a_data_stream_is_created_and_a_retry_adds_nothing(search: SearchApi, index: str) -> None:
    records = records_of(LOG, {"n": 1}, keys="kk")
    stream = f"logs-{index}-logs"
    for _ in range(2):
        done = Delivery(sink(search, data_stream_type="LOGS", data_stream_dataset=index)).run(records)
        assert not done.rejected
    times = sorted(each["@timestamp"] for each in search.documents(stream).values())
    assert times == ["2023-11-14T22:13:20.123Z", "2024-03-01T00:00:00.000Z"]
    assert search.types(stream)["timestamp"] == "date"
    with pytest.raises(ConnectorTaskFailed, match=r"set data\.stream\.type.*No record was skipped"):
        Delivery(sink(search, index=stream)).run(records)


def test_a_mapped_resource_must_exist(search: SearchApi, index: str) -> None:
    more = {"external_resource_usage": "INDEX", "topic_to_external_resource_mapping": f"logs:{index}"}
    with pytest.raises(ConnectorTaskFailed, match="does not exist"):
        Delivery(sink(search, **more)).run(records_of(LOG))
    search.call("PUT", f"/{index}")
    Delivery(sink(search, **more)).run(records_of(LOG))
    assert search.types(index)["timestamp"] == "date"


def test_a_schema_gives_the_mapping(search: SearchApi, index: str) -> None:
    fields = {
        "small": Schema("int16"),
        "price": Schema("decimal", scale=2),
        "day": Schema("date"),
        "at": Schema("timestamp"),
        "names": Schema("map", keys=Schema("int32"), items=Schema("string")),
    }
    at = datetime(2024, 1, 1, tzinfo=UTC)
    value = {"small": 1, "price": Decimal("1.50"), "day": date(2024, 2, 3), "at": at, "names": {1: "a"}}
    Delivery(sink(search, index=index)).run(records_of(value, value_schema=Schema("struct", fields=fields)))
    assert search.types(index) == {"small": "short", "price": "double", "day": "date", "at": "date", "names": "object"}
    assert list(search.documents(index).values()) == [
        {"small": 1, "price": 1.5, "day": "2024-02-03", "at": 1_704_067_200_000, "names": [{"key": 1, "value": "a"}]}
    ]


def test_only_the_bad_documents_are_rejected(search: SearchApi, index: str) -> None:
    values = [{"n": 1}, {"n": "cluster_block_exception"}, "text", None, {"n": 2}, {"n": 3}, {"n": 4}]
    records = records_of(*values, keys=["a", "b", "c", "d", "e" * 513, None, "g"])
    rejected = Delivery(sink(search, index=index, key_ignore="false")).run(records).rejected
    words = {1: "failed to parse field", 2: "not an object", 3: "is null", 4: "512 bytes", 5: "key.ignore=true"}
    assert rejected.keys() == words.keys()
    assert all(words[offset] in why for offset, why in rejected.items())
    assert sorted(search.documents(index)) == ["a", "g"]

    strict = Delivery(sink(search, index=index), tolerates=False)
    with pytest.raises(ConnectorTaskFailed, match="offset 1: status 400"):
        strict.run(records)
    assert list(strict.committed.values()) == [1]
    more = {"behavior_on_malformed_documents": "warn", "drop_invalid_message": "true", "key_ignore": "false"}
    assert Delivery(sink(search, index=index, **more), tolerates=False).run(records).sink.counts["dropped_records"] == 5


def test_dotted_names_conflict_unless_they_are_replaced(search: SearchApi, index: str) -> None:
    records = records_of({"app": "a"}, {"app": "a", "app.name": "b", "app_name": "c"})
    assert "field.name.dot.replacement" in Delivery(sink(search, index=index)).run(records).rejected[1]
    Delivery(sink(search, index=index, field_name_dot_replacement="_")).run(records)
    assert search.documents(index)["logs+0+1"] == {"app": "a", "app_name_": "b", "app_name": "c"}


def test_requests_shrink_to_what_the_server_takes(search: SearchApi, index: str) -> None:
    third = {"text": " " * (CONTENT_MAX // 3)}
    done = Delivery(sink(search, index=index)).run(records_of(third, third, third, {"text": " " * CONTENT_MAX}, third))
    assert (list(done.rejected), len(search.documents(index))) == ([3], 4)
    assert "status 413" in done.rejected[3]


@pytest.mark.parametrize("block", ["write", "read_only_allow_delete"])
def test_it_waits_while_the_index_is_blocked(search: SearchApi, index: str, block: str) -> None:
    search.call("PUT", f"/{index}")
    search.call("PUT", f"/{index}/_settings", {f"index.blocks.{block}": True})
    delivery = Delivery(sink(search, index=index))
    delivery.while_waiting = lambda: search.call("PUT", f"/{index}/_settings", {f"index.blocks.{block}": None})
    delivery.run(records_of({"n": 1}))
    assert "cluster_block_exception" in str(delivery.waits[0])
    assert (delivery.rejected, len(search.documents(index))) == ({}, 1)


@pytest.mark.parametrize("more", [{}, {"write_method": "upsert"}, {"external_version_enable": "false"}])
def test_the_last_change_wins_whichever_items_get_429(fake: FakeSearch, more: dict[str, str]) -> None:
    dice = random.Random(1)
    fake.item_status = lambda _: 429 if dice.random() < 0.15 else None
    fake.script = [Reply(429), Reply(0), Reply(503)]
    keys = dice.choices("abcdefghijklmnop", k=100)
    done = Delivery(sink(fake, batch_size="50", **more)).run(records_of(*({"n": n} for n in range(100)), keys=keys))
    assert fake.documents("logs") == {key: {"n": number} for number, key in enumerate(keys)}
    assert not done.rejected


def test_a_forbidden_item_or_a_strange_response_skips_nothing(fake: FakeSearch) -> None:
    fake.item_status, fake.script = lambda _: 403, [Reply(200, b"<html>")]
    for words in ("expected a bulk response", "No record was skipped"):
        with pytest.raises(ConnectorTaskFailed, match=words):
            Delivery(sink(fake)).run(records_of({"n": 1}))


def test_a_web_page_with_the_status_400_skips_nothing(fake: FakeSearch) -> None:
    fake.script = [Reply(400, b"<h1>Bad Request</h1>", {"Content-Type": "text/html"})]
    with pytest.raises(ConnectorTaskFailed, match="any proxy"):
        Delivery(sink(fake)).run(records_of({"n": 1}))


def bulk_reply(*results: dict[str, Any]) -> Reply:
    return Reply(200, json.dumps({"items": [{"index": result} for result in results]}).encode())


def failure(status: int, kind: str, reason: str = "", **more: Any) -> dict[str, Any]:
    return {"status": status, "error": {"type": kind, "reason": reason, **more}}


NO_SHARDS = "Validation Failed: 1: this action would add [2] {0}shards, but this cluster currently has [9]/[9] maximum"
OUTAGES = [
    failure(400, "validation_exception", NO_SHARDS.format("total LOCAL_ONLY ")),
    failure(400, "illegal_argument_exception", NO_SHARDS.format("")),
    failure(403, "index_create_block_exception", "blocked by: [FORBIDDEN/10/cluster create-index blocked (api)]"),
    failure(403, "cluster_block_exception", "blocked by: [FORBIDDEN/6/cluster read-only (api)]"),
    failure(400, "script_exception", "runtime error", caused_by={"type": "circuit_breaking_exception"}),
    failure(400, "task_cancelled_exception", "task cancelled before starting [by user request]"),
    failure(400, "general_script_exception", "[script] Too many dynamic script compilations within, max: [75/5m]"),
    failure(500, "translog_exception", "failed to write", caused_by={"type": "null_pointer_exception"}),
    failure(500, "node_not_connected_exception", "Node not connected", header={"processor_type": "enrich"}),
]


@pytest.mark.parametrize(("error", "is_item"), prove_off_diagonal(OUTAGES, [False, True]))
def test_an_outage_skips_nothing_whatever_its_status(fake: FakeSearch, error: dict[str, Any], is_item: bool) -> None:
    fake.script = [bulk_reply(error) if is_item else Reply(error["status"], json.dumps(error).encode())]
    done = Delivery(sink(fake)).run(records_of({"n": 1}))
    assert (done.rejected, len(fake.documents("logs"))) == ({}, 1)


def test_an_index_gets_its_mapping_after_a_full_cluster_has_room(fake: FakeSearch) -> None:
    fake.script = [Reply(404), Reply(400, json.dumps(OUTAGES[0]).encode())]
    Delivery(sink(fake)).run(records_of(LOG))
    assert fake.types("logs")["timestamp"] == "date"


def test_a_block_that_lets_documents_pass_does_not_stop_them(fake: FakeSearch) -> None:
    fake.script = [Reply(404), Reply(403, json.dumps(OUTAGES[2]).encode())]
    assert not Delivery(sink(fake)).run(records_of(LOG)).waits


@pytest.mark.parametrize(
    "error",
    [
        failure(500, "fail_processor_exception", "the customer is missing"),
        failure(500, "exception", "java.lang.IllegalStateException", header={"processor_type": "set"}),
        failure(400, "illegal_argument_exception", "Grok does not match: [cluster_block_exception]"),
        failure(400, "illegal_argument_exception", "Grok does not match: [pipeline with id [a] does not exist]"),
    ],
)
def test_a_document_that_a_pipeline_rejects_is_a_bad_record(fake: FakeSearch, error: dict[str, Any]) -> None:
    fake.script = [bulk_reply({"status": 201}, error)]
    assert list(Delivery(sink(fake)).run(records_of({"n": 1}, {"n": 2})).rejected) == [1]


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (failure(400, "mapper_parsing_exception", "Failed to parse mapping [_doc]: no analyzer"), "index template"),
        (failure(400, "illegal_argument_exception", "Number of documents in the shard cannot exceed [9]"), "roll over"),
        (failure(400, "routing_missing_exception", "routing is required for [logs]/[1]"), "sets no routing"),
        (failure(500, "illegal_state_exception", "Cycle detected for pipeline: a"), "ingest pipeline"),
    ],
)
def test_a_wrong_setup_of_the_index_skips_nothing(fake: FakeSearch, error: dict[str, Any], advice: str) -> None:
    fake.script = [bulk_reply(error)]
    with pytest.raises(ConnectorTaskFailed, match=f"{advice}.*No record was skipped"):
        Delivery(sink(fake)).run(records_of({"n": 1}))


@pytest.mark.parametrize("tolerates", [True, False])
def test_a_document_in_the_failure_store_is_reported(
    fake: FakeSearch, caplog: pytest.LogCaptureFixture, tolerates: bool
) -> None:
    fake.script = [bulk_reply({"status": 201}, {"status": 201, "failure_store": "used"})]
    done = Delivery(sink(fake), tolerates=tolerates).run(records_of({"n": 1}, {"n": "two"}))
    assert (list(done.rejected), done.sink.counts["failure_store_documents"]) == ([1] * tolerates, 1)
    assert "logs-0, offset 1, and keeps it in the failure store" in caplog.text


only_real = pytest.mark.parametrize("search", [pytest.param(OpenSearch, marks=pytest.mark.prove)], indirect=True)


@only_real
def test_a_real_pipeline_rejects_only_its_bad_documents(search: SearchApi, index: str) -> None:
    processors = [
        {"fail": {"if": "ctx.n == 1", "message": "cluster_block_exception"}},
        {"script": {"source": "ctx.share = 1 / (ctx.n - 2)"}},
        {"grok": {"field": "text", "patterns": ["^ok$"]}},
        {"json": {"field": "json", "if": "ctx.json != null"}},
    ]
    search.call("PUT", f"/_ingest/pipeline/{index}", {"processors": processors})
    search.call("PUT", f"/{index}", {"settings": {"default_pipeline": index}})
    values: list[dict[str, Any]] = [{"n": n, "text": "ok"} for n in range(6)]
    values[3]["text"] = "maximum shards open"
    values[4]["json"] = "{"
    done = Delivery(sink(search, index=index)).run(records_of(*values))
    assert (list(done.rejected), len(search.documents(index))) == ([1, 2, 3, 4], 2)


@only_real
@pytest.mark.parametrize("value", [LOG, {"n": 1}])
@pytest.mark.parametrize(
    ("name", "limit"),
    [("cluster.max_shards_per_node", 1), ("cluster.blocks.read_only", True)],
)
def test_it_waits_while_a_real_cluster_creates_no_index(
    search: SearchApi, index: str, name: str, limit: object, value: dict[str, Any]
) -> None:
    def lift() -> None:
        search.call("PUT", "/_cluster/settings", {"persistent": {name: None}})

    search.call("PUT", "/_cluster/settings", {"persistent": {name: limit}})
    delivery = Delivery(sink(search, index=index))
    delivery.while_waiting = lift
    try:
        delivery.run(records_of(value))
    finally:
        lift()
    assert delivery.waits
    assert (delivery.rejected, len(search.documents(index))) == ({}, 1)


def test_it_uses_the_node_that_is_up_and_logs_in(fake: FakeSearch) -> None:
    urls = f"127.0.0.1:{free_port()},{fake.url},127.0.0.1:{free_port()}"
    logins: list[dict[str, str]] = [
        {"connection_api_key": "id:key"},
        {"connection_username": "ann", "connection_password": "word"},
    ]
    for login in logins:
        assert not Delivery(sink(fake, connection_url=urls, **login)).run(records_of({"n": 1})).waits
    assert [each.headers["Authorization"] for each in fake.requests] == ["ApiKey aWQ6a2V5", "Basic YW5uOndvcmQ="]


@pytest.mark.slow
def test_a_worker_routes_documents_and_dead_letters_the_rejected_ones(rig: ConnectRig, fake: FakeSearch) -> None:
    producer = rig.connection.producer({})
    for value in (b'{"n": 1}', b'{"n": "one"}'):
        producer.produce("lines", value, timestamp=1_700_000_000_000)
    producer.flush()
    fake.script = [Reply(429)]
    config = {"name": "out", "connector.class": "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"}
    config |= {"topics": "lines", "connection.url": fake.url, "key.ignore": "true", "schema.ignore": "true"}
    config |= {"transforms": "day", "transforms.day.type": "org.apache.kafka.connect.transforms.TimestampRouter"}
    task = rig.once(config | {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"})
    (topic,) = Admin(rig.connection).topics(["lines"])
    assert fake.documents("lines-20231114") == {f"lines+0+0+{topic.id[:8]}": {"n": 1}}
    assert (rig.values("dead"), task.records, task.restarts) == ([b'{"n": "one"}'], 1, 0)


def test_settings_without_an_effect_are_accepted() -> None:
    given = {"type.name": "_doc", "flush.synchronously": "true", "max.in.flight.requests": "5", "proxy.host": ""}
    given |= {"max.buffered.records": "20000", "linger.ms": "1", "flush.timeout.ms": "180000", "max.retries": "5"}
    given |= {"elastic.security.protocol": "SSL", "elastic.https.ssl.truststore.type": "JKS"}
    made = ElasticsearchSink("out", {"connection.url": "127.0.0.1:1,http://127.0.0.1:2/a", **given})
    assert [each.url for each in made.servers] == ["https://127.0.0.1:1", "https://127.0.0.1:2/a"]


@pytest.mark.parametrize(
    "given",
    [
        {"kerberos.user.principal": "ann"},
        {"proxy.host": "127.0.0.1"},
        {"elastic.https.ssl.provider": "x"},
        {"connection.url": "ftp://ann:hidden@127.0.0.1"},
        {"index": "logs-${day}"},
        {"index.timestamp.format": "yyyy/MM"},
        {"write.method": "upsert", "data.stream.type": "logs", "data.stream.dataset": "a"},
        {"topic.to.external.resource.mapping": "logs:a"},
    ],
)
def test_a_bad_setting_is_rejected_by_name(given: dict[str, Any]) -> None:
    with pytest.raises(BadSettings) as raised:
        ElasticsearchSink("out", {"connection.url": "http://127.0.0.1:1", **given})
    assert list(raised.value.problems) == list(given)[:1]
    assert "hidden" not in str(raised.value)


def test_a_first_message_that_looks_like_a_date_does_not_reject_the_others(search: SearchApi, index: str) -> None:
    done = Delivery(sink(search, index=index)).run(records_of({**LOG, "message": "2024-03-01"}, LOG))
    assert (done.rejected, search.types(index)["message"]) == ({}, "text")


@pytest.mark.parametrize(
    ("keys", "more", "warns"), [("aa", {}, True), ("ab", {}, False), ("aa", {"key_ignore": "false"}, False)]
)
def test_it_warns_when_keys_replace_documents_by_default(
    fake: FakeSearch, caplog: pytest.LogCaptureFixture, keys: str, more: dict[str, str], warns: bool
) -> None:
    Delivery(sink(fake, batch_size="1", **more)).run(records_of({"line": "first"}, {"line": "second"}, keys=keys))
    assert ("key.ignore=true" in caplog.text) is warns


def create_strict(search: SearchApi, index: str) -> None:
    text = {"type": "keyword"}
    pod = {"properties": {"name": text, "node": {"properties": {"name": text}}}}
    fields = {"timestamp": {"type": "date"}, "severity": text, "message": text, "pod": pod}
    search.call("PUT", f"/{index}", {"mappings": {"dynamic": "strict", "properties": fields}})


@pytest.mark.parametrize("method", ["insert", "upsert"])
def test_a_strict_index_gets_log_records_without_the_fields_that_it_lacks(
    search: SearchApi, index: str, method: str, caplog: pytest.LogCaptureFixture
) -> None:
    create_strict(search, index)
    flat = {"level": "INFO", "pod.name": "web", "pod.node.zone": "a", "http.status": 200}
    nested = {"level": "INFO", "pod": [{"name": "web", "node": {"zone": "a", "name": "n1"}}]}
    settings = {"index": index, "write_method": method, "batch_size": "2", "key_ignore": "false"}
    records = records_of(LOG | flat, LOG, LOG | nested, keys="abc")
    done = Delivery(sink(search, **settings), tolerates=False).run(records)
    assert search.documents(index) == {
        "a": LOG | {"pod.name": "web"},
        "b": LOG,
        "c": LOG | {"pod": [{"name": "web", "node": {"name": "n1"}}]},
    }
    assert (done.sink.counts["omitted_log_fields"], done.sink.counts["retried_requests"]) == (5, 0)
    assert caplog.text.count("lacks the field 'level'") == 1


def test_a_strict_index_still_rejects_other_records_and_required_fields(search: SearchApi, index: str) -> None:
    create_strict(search, index)
    records = records_of(LOG | {"level": "INFO"}, {"level": 3})
    assert list(Delivery(sink(search, index=index)).run(records).rejected) == [1]
    assert list(Delivery(sink(search, index=index, moldau_log_fields_required="true")).run(records).rejected) == [0, 1]


@pytest.mark.parametrize("method", ["insert", "upsert"])
def test_a_level_that_conflicts_with_the_mapping_is_left_out_of_its_document(
    search: SearchApi, index: str, method: str, caplog: pytest.LogCaptureFixture
) -> None:
    first = LOG | {"level": 200, "log": "text", "pid": 1}
    values = [first, LOG | {"level": "INFO", "log.level": "info"}, LOG | {"level": 400}, LOG | {"pid": "none"}]
    settings = {"index": index, "write_method": method, "key_ignore": "false"}
    done = Delivery(sink(search, **settings)).run(records_of(*values, {"level": "INFO"}, keys="abcde"))
    assert search.documents(index) == {"a": first, "b": LOG, "c": LOG | {"level": 400}}
    assert (sorted(done.rejected), done.sink.counts["omitted_log_fields"]) == ([3, 4], 2)
    assert "cannot store some values of the field 'level'" in caplog.text


@pytest.mark.parametrize(
    ("gained", "name", "value"),
    [
        ({"time": "2023-11-14T22:13:20.123456Z"}, "time", "12ms"),
        ({"log.level": "INFO"}, "log", "audit"),
        ({"level": "info"}, "level", {"id": 3}),
    ],
)
def test_a_namesake_of_a_gained_field_is_renamed_if_that_has_set_the_mapping(
    search: SearchApi, index: str, gained: dict[str, str], name: str, value: Any, caplog: pytest.LogCaptureFixture
) -> None:
    assert not Delivery(sink(search, index=index)).run(records_of(LOG | gained, LOG | {name: value})).rejected
    assert LOG | {f"{name}_": value} in search.documents(index).values()
    assert f"do not fit are stored in {name}_" in caplog.text


@pytest.mark.parametrize("is_item", [False, True])
@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        ("illegal_argument_exception", "explicit index in bulk is not allowed"),
        ("action_request_validation_exception", "Validation Failed: 1: type is missing;"),
        ("illegal_argument_exception", "unknown setting [index.lifecycle.name] please check"),
    ],
)
def test_a_wrong_setup_of_the_cluster_skips_nothing(server: WebServer, kind: str, reason: str, is_item: bool) -> None:
    error = {"status": 400, "error": {"type": kind, "reason": reason}}
    body = json.dumps({"items": [{"index": error}]} if is_item else error).encode()
    server.respond = lambda _: Reply(200 if is_item else 400, body)
    with pytest.raises(ConnectorTaskFailed, match="No record was skipped"):
        Delivery(sink(server)).run(records_of({"n": 1}))


def test_an_omitted_field_is_tried_again_after_a_minute_and_numbers_keep_their_digits() -> None:
    now_s, action, payload = 0.0, Action("index", "logs", None), b'{}\n{"level":"INFO","price":1.10}'
    strict = StrictMappings("out", Counter(), lambda: now_s)

    def error(field: str) -> Result:
        reason = f"mapping set to strict, dynamic introduction of [{field}] within [_doc] is not allowed"
        return Result(400, Cause("strict_dynamic_mapping_exception", reason))

    assert strict.learn(payload, action, error("added_by_a_pipeline")) is None
    assert strict.learn(payload, action, error("level")) == strict.fitted(payload, action) == b'{}\n{"price":1.10}'
    now_s = 60.0
    assert strict.fitted(payload, action) == payload
