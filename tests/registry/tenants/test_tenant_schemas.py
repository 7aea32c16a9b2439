"""One registry for two tenants that use the same names, on a real broker and with Confluent's serializers."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from moldau.cli.records.formatters import as_json
from moldau.cli.records.key_value_formats import OutputDecoder
from moldau.cli.records.record_reader import CliConsumer
from moldau.cli.records.record_writer import CliProducer, InputEncoder, ProduceOptions
from moldau.client.admin import tenants
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import Unreachable
from moldau.console.forms import produce_form
from moldau.console.site import ConsoleOptions
from moldau.core.base.errors import ConfigError
from moldau.registry.rest.request_context import ACCEPT_UNKNOWN_HEADER
from moldau.registry.server import RegistryServer, RegistrySettings
from moldau.registry.tenants.decisions import TenantSchemaLimits
from moldau.security import acl_text
from moldau.serialization.copy_origin import OriginMarker
from moldau.serialization.errors import InvalidData
from moldau.serialization.registry_client import RegistryClient, RegistryRejected, SchemaReference
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.schema_decoder import SchemaDecoder
from moldau.serialization.serdes import RegistryDeserializer, RegistrySerializer
from moldau.serialization.settings import SerializerSettings
from moldau.serialization.wire_format import schema_topics
from moldau.streams import App
from moldau.streams.errors import MissingSourceTopic
from moldau.streams.runtime.internal_topics import prepare_topics
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.authentication import BrokerAuthenticator
from moldau.worker.rest import RestError
from moldau.worker.shutdown import ShutdownFlag
from tests.console.test_app import log_in
from tests.registry.rest.test_auth import basic
from tests.support.apps.connect_cluster import committed_values
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.console.asgi_client import Web
from tests.support.tenants import PASSWORD, ROOT, TENANTS, Site, tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_topic
from tests.tenants.test_layers import local_worker

pytestmark = pytest.mark.slow

BYTES_MAX = 30_000


def record(name: str, **fields: str) -> str:
    return json.dumps({"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]})


def user_of(name: str) -> str:
    """Return the user for a name. A tenant's name stands for its administrator."""
    return name if "/" in name or name == ROOT else f"{name}/admin"


class Served(NamedTuple):
    """A broker and its registry, with the names of a test's tenants. Only `red` and `blue` exist at first."""

    site: Site
    url: str
    clients: list[RegistryClient]
    red: str = "red"
    blue: str = "blue"
    green: str = "green"

    def client(self, name: str, path: str = "") -> RegistryClient:
        self.clients.append(RegistryClient(self.url + path, user=user_of(name), password=PASSWORD))
        return self.clients[-1]

    def connection(self, name: str) -> Connection:
        return self.site.connection(user_of(name))

    def confluent(self, user: str) -> SchemaRegistryClient:
        return SchemaRegistryClient({"url": self.url, "basic.auth.user.info": f"{user}:{PASSWORD}"})

    def tenant(self, name: str) -> RegistryClient:
        self.site.add_tenant(name)
        return self.client(f"{name}/admin")

    def topic(self, tenant: str, name: str) -> None:
        with self.site.wire(f"{tenant}/admin") as wire:
            new_topic(wire, 1, name)


@contextmanager
def registry_on(site: Site) -> Iterator[str]:
    settings = RegistrySettings(port=0, tenant_limits=TenantSchemaLimits(BYTES_MAX, 3))
    with closing(RegistryServer(site.root, settings)) as registry:
        registry.start()
        wait_until(lambda: registry.leadership.leads, "it leads")
        yield registry.url


@contextmanager
def serving(site: Site, url: str, *names: str) -> Iterator[Served]:
    served = Served(site, url, [], *names)
    site.add_tenant(served.red)
    site.add_tenant(served.blue)
    yield served
    for client in served.clients:
        client.close()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Site, str, Iterator[str]]]:
    """Run a broker and a registry, and yield them with the unused names of tenants."""
    names = [f"{colour}{number}" for number in range(100) for colour in ("red", "blue", "green")]
    with (
        tenant_broker(tmp_path_factory.mktemp("data"), SMALL_INTERNAL_TOPICS, [], plain=True, later=names) as site,
        registry_on(site) as url,
    ):
        yield site, url, iter(names)


@pytest.fixture
def served(
    servers: tuple[Site, str, Iterator[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Served]:
    """Give the test new tenants on the module's servers."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    site, url, names = servers
    with serving(site, url, *islice(names, 3)) as served:
        yield served


@pytest.fixture
def fresh(tmp_path: Path) -> Iterator[Served]:
    """Give the test its own servers. It uses ids outside tenants, or needs an id that no other tenant has."""
    with (
        tenant_broker(tmp_path / "data", SMALL_INTERNAL_TOPICS, [], plain=True, later=TENANTS) as site,
        registry_on(site) as url,
        serving(site, url) as served,
    ):
        yield served


def refusal(call: Callable[..., Any], *arguments: Any) -> RegistryRejected:
    with pytest.raises(RegistryRejected) as refused:
        call(*arguments)
    return refused.value


def register(client: RegistryClient, subject: str, text: str, *references: SchemaReference) -> int:
    body = {"schema": text, "references": [each.fields() for each in references]}
    return int(client.request("POST", f"/subjects/{subject}/versions", body)["id"])


def test_subjects_ids_and_settings_stay_in_their_tenant(fresh: Served) -> None:
    red = fresh.client("red/admin")
    blue = fresh.client("blue/admin")
    root = fresh.client("root")
    secret = register(red, "same-value", record("Secret", a="int"))
    register(red, ":.lab:only-red", record("Lab", a="int"))
    own = register(blue, "same-value", record("Other", b="string"))
    assert register(root, "same-value", record("Root", c="long")) == 1
    guid = _guid(fresh, "red/admin", "same-value")
    stored = f".__tenant.red.{tenants.describe_tenant(fresh.site.root, 'red').tenant.id}"

    assert blue.subjects() == root.subjects() == ["same-value"]
    assert (red.contexts(), blue.contexts(), root.contexts()) == ([".", ".lab"], ["."], ["."])
    assert "Other" in blue.schema(own).text
    assert "Secret" in red.schema_by_guid(guid).text
    for path in (
        f"/schemas/ids/{secret}",
        f"/schemas/ids/{secret}/versions",
        "/schemas/ids/1",
        f"/schemas/guids/{guid}",
        "/subjects/only-red/versions/1",
        "/subjects/red.same-value/versions/1",
        f"/subjects/:{stored}:same-value/versions/1",
        f"/contexts/{stored}/schemas/ids/{secret}",
    ):
        assert refusal(blue.request, "GET", path).status == 404, path
    for path in ("/tenants", "/tenants/red/subjects"):
        assert refusal(blue.request, "GET", path).status == 403
    reference = SchemaReference("Secret", f":{stored}:same-value", 1)
    assert refusal(register, blue, "uses-value", record("Uses", s="Secret"), reference).status == 422
    assert refusal(register, root, f":{stored}:planted", '"int"').status == 422

    red.set_level("FULL")
    red.set_mode("READONLY")
    assert (red.level(), blue.level(), root.level()) == ("FULL", "BACKWARD", "BACKWARD")
    assert (red.mode(), blue.mode(), root.mode()) == ("READONLY", "READWRITE", "READWRITE")
    red.set_mode("IMPORT", force=True)
    assert red.request("POST", "/subjects/big/versions", {"schema": '"int"', "id": 2**31 - 1, "version": 1})
    assert register(blue, "next", '"int"') == own + 1

    assert fresh.client("root", "/tenants/red").subjects() == red.subjects()
    assert "Secret" in root.version("red.same-value").text
    assert "Secret" in root.schema(secret).text
    assert refusal(root.delete, "red.same-value").status == 403


def _guid(served: Served, user: str, subject: str) -> str:
    answer = served.client(user).exchange(
        "GET",
        f"/subjects/{subject}/versions/1",
        None,
        {ACCEPT_UNKNOWN_HEADER: "true", "Authorization": basic(user, PASSWORD)},
    )
    return str(json.loads(answer.body)["guid"])


def test_the_tenants_own_acls_apply(served: Served) -> None:
    admin = served.tenant("acls")
    served.site.add_user("acls/alice")
    create_acls(served.connection("acls/admin"), acl_text.entries(["allow", "User:alice", "read", "on", "topic", "a"]))
    register(admin, "a-value", '"int"')
    hidden = register(admin, "b-value", '"long"')
    alice = served.client("acls/alice")
    assert alice.subjects() == ["a-value"]
    assert refusal(alice.schema, hidden).status == 403
    assert refusal(register, alice, "a-value", '"long"').status == 403
    assert refusal(alice.set_level, "NONE").status == 403


def test_the_reader_of_a_shared_topic_decodes_it_and_nothing_else(served: Served) -> None:
    owner = served.tenant("owner")
    reader = served.tenant("reader")
    served.topic("owner", "orders")
    register(owner, "money", record("Money", cents="long"))
    uses = record("Order", price="Money")
    shared = register(owner, "orders-value", uses, SchemaReference("Money", "money", 1))
    private = register(owner, "salaries-value", record("Salary", cents="long"))
    register(reader, "money", record("Money", euros="string"))
    order = {"price": {"cents": 5}}
    with served.confluent("owner/admin") as client:
        write = AvroSerializer(client, conf={"auto.register.schemas": False, "use.latest.version": True})
        data = write(order, SerializationContext("orders", MessageField.VALUE))
    assert refusal(reader.schema, shared).status == 404

    tenants.share_topic(served.site.root, "owner", "orders", "reader", "theirs")
    with served.confluent("reader/admin") as client:
        assert AvroDeserializer(client)(data, SerializationContext("theirs", MessageField.VALUE)) == order
    (reference,) = reader.schema(shared).references  # our deserializers send no subject
    assert "cents" in reader.version(reference.subject, reference.version).text
    assert reader.schema_by_guid(_guid(served, "owner/admin", "orders-value")).references == (reference,)
    assert reader.subjects() == ["money", "theirs-value"]
    listed = reader.request("GET", "/schemas")
    assert [each["subject"] for each in listed] == ["money", "theirs-value"]
    assert listed[1] == reader.request("GET", "/subjects/theirs-value/versions/1")
    assert reader.uses(shared) == [("theirs-value", 1)]
    for path in (
        f"/schemas/ids/{private}",
        f"/schemas/ids/{private}?subject=theirs-value",
        "/subjects/:.shared.theirs:salaries-value/versions/1",
    ):
        assert refusal(reader.request, "GET", path).status == 404, path
    assert refusal(reader.delete, "theirs-value").status == 403
    assert refusal(register, reader, "theirs-value", '"int"').status == 403
    served.site.add_user("reader/bob")
    assert refusal(served.client("reader/bob").schema, shared).status == 404

    tenants.unshare_topic(served.site.root, "owner", "orders", "reader")
    assert refusal(reader.schema, shared).status == 404


def test_an_id_that_means_two_schemas_needs_a_topic(fresh: Served) -> None:
    seller = fresh.tenant("seller")
    buyer = fresh.tenant("buyer")
    root = fresh.client("root")
    fresh.topic("seller", "orders")
    for client, field in ((seller, "cents"), (buyer, "euros")):
        register(client, "money", record("Money", **{field: "long"}))
        register(client, "orders-key", record("Key", price="Money"), SchemaReference("Money", "money", 1))
        client.set_mode("IMPORT", force=True)
        for subject, version, number, text in (
            ("orders-value", 1, 1, record("Order", **{field: "long"})),
            ("orders-value", 2, 2, record("Same", a="long")),
            ("shop.Refund", 1, 3, record("Refund", **{field: "long"})),
        ):
            client.request("POST", f"/subjects/{subject}/versions", {"schema": text, "id": number, "version": version})
    register(root, "outside-value", record("Root", c="long"))
    tenants.share_topic(fresh.site.root, "seller", "orders", "buyer", "theirs")

    guid = _guid(fresh, "seller/admin", "orders-key")
    for ambiguous in (refusal(buyer.schema, 1), refusal(buyer.schema_by_guid, guid)):
        assert (ambiguous.status, ambiguous.code) == (409, 40990)
        assert "theirs-" in str(ambiguous)
    assert "Same" in buyer.schema(2).text
    assert refusal(partial(buyer.schema, 3, topic="theirs")).status == 404
    assert "Root" in root.schema(1, topic="outside").text

    data = b"\0\0\0\0\1\x0a"
    decoder = SchemaDecoder(buyer)
    for topic, value in (("theirs", {"cents": 5}), ("orders", {"euros": 5})):
        assert decoder.decode(data, topic=topic) == (value, 1, "AVRO", "", "")
        with fresh.confluent("buyer/admin") as confluent:
            assert AvroDeserializer(confluent)(data, SerializationContext(topic, MessageField.VALUE)) == value
        fresh.site.add_user(f"buyer/{topic}")
        acl = ["allow", f"User:{topic}", "read", "on", "topic", topic]
        create_acls(fresh.site.connection("buyer/admin"), acl_text.entries(acl))
        assert SchemaDecoder(fresh.client(f"buyer/{topic}")).decode(data) == (value, 1, "AVRO", "", "")
    assert SchemaDecoder(root).decode(data, topic="seller.orders") == ({"cents": 5}, 1, "AVRO", "", "")


def test_a_tenant_at_its_limit_can_delete_and_others_are_not_affected(served: Served) -> None:
    full = served.tenant("full")
    large = [record("R" + letter * 8000, a="int") for letter in "abcd"]
    ids = [register(full, f"s{at}", text) for at, text in enumerate(large[:3])]
    assert f"--tenant-max-bytes={BYTES_MAX}" in str(refusal(register, full, "s3", large[3]))
    register(served.tenant("other"), "s3", large[3])
    full.delete("s2")
    full.delete("s2", permanent=True)
    assert register(full, "s3", large[3]) == ids[-1] + 1
    full.delete("s3")
    full.delete("s3", permanent=True)
    for name in "ab":
        register(full, f":.{name}:s", '"int"')
    assert "--tenant-max-contexts=3" in str(refusal(register, full, ":.c:s", '"int"'))


def test_a_later_tenant_of_the_same_name_starts_empty(served: Served) -> None:
    old = register(served.tenant("again"), "orders-value", '"int"')
    delete_tenant(served.site.root, "again")
    served.site.add_tenant("again", {"admins": "User:new"})
    served.site.add_user("again/new")
    again = served.client("again/new")
    root = served.client("root")
    assert again.subjects() == []
    assert refusal(again.schema, old).status == 404
    register(again, "orders-value", '"string"')

    def deleted() -> list[bool]:
        return sorted(each["deleted"] for each in root.request("GET", "/tenants") if each["tenant"] == "again")

    assert deleted() == [False, True]
    assert refusal(again.request, "DELETE", "/tenants/again").status == 403
    assert root.request("DELETE", "/tenants/again") == {"deleted": 1, "remaining": 0}
    assert deleted() == [False]
    assert again.subjects() == ["orders-value"]


@pytest.mark.parametrize("in_tenant", [True, False])
def test_a_listener_accepts_only_users_of_its_own_tenant(served: Served, in_tenant: bool) -> None:
    server = f"{served.red}/admin" if in_tenant else "root"
    log_in = BrokerAuthenticator(served.connection(server)).log_in
    log_in(basic(server, PASSWORD))
    for other in {f"{served.red}/admin", f"{served.blue}/admin", "root"} - {server}:
        for attempt in [partial(log_in, basic(other, PASSWORD))] * 2:  # the second is cached
            with pytest.raises(RestError, match="does not run in your tenant"):
                attempt()


PAYMENT = b"\0\0\0\0\1\xce\x0f\x0e"  # schema 1, with the numbers 999 and 7
OF_RED = {"cents": 999, "customer": 7}
OF_BLUE = {"customer": 999, "cents": 7}


def import_payment(client: RegistryClient, subject: str, fields: dict[str, int]) -> None:
    client.set_mode("IMPORT", subject)
    text = record("Pay", **dict.fromkeys(fields, "long"))
    client.request("POST", f"/subjects/{subject}/versions", {"schema": text, "id": 1, "version": 1})


def share_payments(served: Served) -> None:
    for name in (served.red, served.blue):
        served.topic(name, "pay")
    tenants.share_topic(served.site.root, served.red, "pay", served.blue, "red-pay")


def cache_of(served: Served, user: str) -> SchemaCache:
    return SchemaCache(SerializerSettings(recheck_ms=0), [served.client(user)])


def read_payment(cache: SchemaCache, topic: str) -> Any:
    return wait_for_registry(partial(RegistryDeserializer(cache, "AVRO", topic), PAYMENT), timeout_s=60)


def test_a_schema_that_was_cached_before_a_share_is_used_only_for_its_topic(served: Served) -> None:
    import_payment(served.client(served.red), "pay-value", OF_RED)
    import_payment(served.client(served.blue), "pay-value", OF_BLUE)
    cache = cache_of(served, served.blue)
    assert read_payment(cache, "pay") == OF_BLUE
    share_payments(served)
    assert read_payment(cache, "red-pay") == OF_RED


@pytest.mark.parametrize("subject", ["pay-Pay", "Pay", "red-pay-value"])
def test_a_share_stops_neither_reading_nor_writing_own_topics(served: Served, subject: str) -> None:
    import_payment(served.client(served.red), "pay-value", OF_RED)
    import_payment(served.client(served.blue), subject, OF_BLUE)
    share_payments(served)
    cache = cache_of(served, served.blue)
    assert (read_payment(cache, "pay"), read_payment(cache, "red-pay")) == (OF_BLUE, OF_RED)
    writing = SchemaCache(SerializerSettings(schema_id=1), [served.client(served.blue)])
    assert wait_for_registry(partial(RegistrySerializer(writing, "AVRO", "pay", None), OF_BLUE)) == PAYMENT
    for topic, value in (("pay", OF_BLUE), ("red-pay", OF_RED)):  # a client that names no topic itself
        assert SchemaDecoder(served.client(served.blue, f"/topics/{topic}")).decode(PAYMENT) == (
            value,
            1,
            "AVRO",
            "",
            "",
        )


@pytest.mark.parametrize("subject", ["pay-Pay", "Pay", None])
def test_a_shared_record_without_a_shared_schema_is_not_read_with_the_readers(served: Served, subject: str) -> None:
    blue = served.client(served.blue)
    if subject is not None:
        import_payment(served.client(served.red), subject, OF_RED)
    import_payment(blue, "pay-value", OF_BLUE)
    share_payments(served)
    with pytest.raises(InvalidData, match="does not have schema 1"):
        read_payment(cache_of(served, served.blue), "red-pay")
    assert refusal(partial(blue.schema, 1, subject="red-pay-value")).status == 404
    if subject is not None:
        assert refusal(blue.schema, 1).code == 40990


def test_an_own_record_is_not_read_with_a_shared_schema_unless_its_id_is_unique(served: Served) -> None:
    red = served.client(served.red)
    blue = served.client(served.blue)
    unique = register(red, "pay-key", '"string"')
    import_payment(red, "pay-value", OF_RED)
    share_payments(served)
    assert refusal(partial(blue.schema, 1, topic="pay")).status == 404
    assert blue.schema(unique, topic="dead-letters").text == '"string"'


def test_an_unmarked_copy_says_how_it_can_be_read(served: Served) -> None:
    import_payment(served.client(served.red), "pay-value", OF_RED)
    share_payments(served)
    with pytest.raises(InvalidData, match=r"shared subject red-pay-value has this id\. .* import its schema"):
        read_payment(cache_of(served, served.blue), "pay")
    import_payment(served.client(served.blue), "pay-value", OF_RED)
    assert read_payment(cache_of(served, served.blue), "pay") == OF_RED


def test_a_reader_without_a_tenant_gets_the_schema_of_the_topics_tenant(fresh: Served) -> None:
    root = fresh.client("root")
    import_payment(fresh.client("red/admin"), "pay-value", OF_RED)
    import_payment(root, "pay-value", OF_BLUE)
    cache = cache_of(fresh, "root")
    assert (read_payment(cache, "pay"), read_payment(cache, "red.pay")) == (OF_BLUE, OF_RED)
    assert refusal(root.schema, 1).code == 40990
    assert root.uses(1) == [("pay-value", 1)]
    delete_tenant(fresh.site.root, "red", keep_data=True)
    assert refusal(partial(root.schema, 1, topic="red.pay")).status == 404
    assert root.schema(1).id == 1


class Payment(msgspec.Struct):
    cents: int
    customer: int


class Customer(msgspec.Struct):
    customer: int


def colliding_payments(served: Served) -> Connection:
    """Blue's login. Its topics `pay` and `red-pay` have one record each, with the same bytes."""
    for name, fields in ((served.red, OF_RED), (served.blue, OF_BLUE)):
        import_payment(served.client(name), "pay-value", fields)
    share_payments(served)
    for name in (served.red, served.blue):
        produce_form.send(served.connection(name), "pay", b"key", PAYMENT, [])
    return served.connection(served.blue)


def test_a_stream_program_reads_and_joins_each_topic_with_its_owners_schema(served: Served) -> None:
    blue = colliding_payments(served)
    app = App("payments")
    app.stream("red-pay", value=Payment, format="avro").to("theirs")
    own = app.stream("pay", value=Payment, format="avro")
    own.to("ours")
    table = app.global_table("red-pay", value=msgspec.defstruct("Theirs", [("cents", int)]), format="avro")
    own.map(lambda payment: Customer(payment.customer), value=Customer).join(table).to("joined")
    settings = {"schema.registry.url": served.url, "basic.auth.credentials.source": "SASL_INHERIT"}
    StreamWorker(app.plan(), blue.with_settings(settings), ShutdownFlag(), once=True).run()
    results = {topic: json.loads(committed_values(blue, topic)[0]) for topic in ("theirs", "ours", "joined")}
    assert results == {"theirs": OF_RED, "ours": OF_BLUE, "joined": {"customer": 999, "cents": 999}}


def test_a_sink_reads_each_topic_with_its_owners_schema(served: Served, tmp_path: Path) -> None:
    colliding_payments(served)
    dead_letter(served, "red-pay")
    out = tmp_path / "out"
    sink = {"name": "out", "connector.class": "FileStreamSink", "topics": "pay,red-pay,dlq", "file": str(out)}
    sink |= {"value.converter": "AvroConverter", "value.converter.schema.registry.url": served.url}
    sink["value.converter.basic.auth.credentials.source"] = "SASL_INHERIT"
    with local_worker(served.site, served.blue, {"key.converter": "StringConverter"}) as worker:
        assert worker.put(sink) == 201
        wait_until(lambda: out.exists() and out.read_text().count("\n") == 3, "all are written")
    assert sorted(re.findall(r"cents=(\d+)", out.read_text())) == ["7", "999", "999"]


def test_readers_say_that_a_share_has_ended_and_a_sink_resumes_with_it(
    served: Served, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    colliding_payments(served)
    out = tmp_path / "out"
    sink = {"name": "out", "connector.class": "FileStreamSink", "topics": "red-pay", "file": str(out)}
    sink |= {"value.converter": "StringConverter", "errors.tolerance": "all"}
    produce_form.send(served.connection(served.red), "pay", None, b"first", [])
    with local_worker(served.site, served.blue, {"key.converter": "StringConverter"}) as worker:
        assert worker.put(sink) == 201
        wait_until(
            lambda: '"kafka_offset": 2' in json.dumps(worker("GET", "/connectors/out/offsets")), "it has committed"
        )
        tenants.unshare_topic(served.site.root, served.red, "pay", served.blue)
        with pytest.raises(MissingSourceTopic, match="to share it again"):
            copying_worker(served, "red-pay", ShutdownFlag(), once=True).run()
        wait_until(lambda: "red-pay was deleted or is no longer shared" in caplog.text, "it warns")
        produce_form.send(served.connection(served.red), "pay", None, b"later", [])
        tenants.share_topic(served.site.root, served.red, "pay", served.blue, "red-pay")
        wait_until(lambda: b"later" in out.read_bytes(), "it resumes")


def dead_letter(served: Served, origin: str) -> None:
    served.topic(served.blue, "dlq")
    produce_form.send(served.connection(served.blue), "dlq", b"key", PAYMENT, came_from(origin))


def came_from(*origins: str) -> list[tuple[str, bytes]]:
    return [("__streams.errors.topic", origin.encode()) for origin in origins]


def decoded(served: Served, user: str, topic: str, *origins: str) -> Any:
    """The value, or why there is none."""
    result = SchemaDecoder(served.client(user)).decode(PAYMENT, came_from(*origins), topic=topic)
    assert result is not None
    return result.problem or result.value


def test_a_dead_letter_is_read_with_the_schema_of_its_origin(served: Served) -> None:
    colliding_payments(served)
    served.topic(served.blue, "dlq")
    assert decoded(served, served.blue, "dlq", "red-pay") == OF_RED
    assert decoded(served, served.blue, "dlq", "pay") == OF_BLUE
    assert decoded(served, served.blue, "second-dlq", "red-pay", "dlq") == OF_RED
    assert decoded(served, "root", f"{served.blue}.dlq", "red-pay") == OF_RED


def test_a_share_groups_dead_letter_names_its_origin() -> None:
    assert schema_topics("dlq.jobs", [("__dlq.errors.topic", b"red-pay")], PAYMENT) == "dlq.jobs,red-pay"


def test_a_repaired_dead_letter_is_read_with_the_schema_of_its_new_topic(served: Served) -> None:
    colliding_payments(served)
    assert decoded(served, served.blue, "pay", "red-pay") == OF_BLUE
    assert decoded(served, served.blue, "dlq", "red-pay", "pay") == OF_BLUE
    import_payment(served.client(served.blue), "Pay", OF_BLUE)  # any topic may use a subject that is named so
    assert "is ambiguous" in decoded(served, served.blue, "repaired", "red-pay")


def test_the_origin_of_a_shared_dead_letter_is_a_name_in_its_owners_tenant(served: Served) -> None:
    colliding_payments(served)
    import_payment(served.tenant(served.green), "red-pay-value", {"own": 0, "other": 0})
    served.topic(served.blue, "dlq")
    tenants.share_topic(served.site.root, served.blue, "dlq", served.green, "blue-dlq")
    assert "not shared with your tenant" in decoded(served, served.green, "blue-dlq", "red-pay")
    tenants.share_topic(served.site.root, served.red, "pay", served.green, "theirs")
    assert decoded(served, served.green, "blue-dlq", "red-pay") == OF_RED
    tenants.share_topic(served.site.root, served.blue, "dlq", served.red, "blue-dlq")
    assert decoded(served, served.red, "blue-dlq", "red-pay") == OF_RED


def copying_worker(served: Served, topic: str, stopping: ShutdownFlag, *, once: bool) -> StreamWorker:
    app = App("copy")
    app.stream(topic, value=Payment, format="avro").to("out")
    settings = {"schema.registry.url": served.url, "basic.auth.credentials.source": "SASL_INHERIT"}
    return StreamWorker(app.plan(), served.connection(served.blue).with_settings(settings), stopping, once=once)


def test_a_stream_program_stops_at_a_dead_letter_with_another_tenants_schema(served: Served) -> None:
    colliding_payments(served)
    dead_letter(served, "red-pay")
    with pytest.raises(ConfigError, match="dlq has dead letters copied from red-pay"):
        copying_worker(served, "dlq", ShutdownFlag(), once=True).run()


def test_a_stream_program_reads_the_dead_letters_of_its_own_topics(served: Served) -> None:
    blue = colliding_payments(served)
    dead_letter(served, "pay")
    copying_worker(served, "dlq", ShutdownFlag(), once=True).run()
    assert list(map(json.loads, committed_values(blue, "out"))) == [OF_BLUE]


def test_a_stream_program_reads_a_dead_letter_with_an_id_that_only_its_origin_has(served: Served) -> None:
    import_payment(served.client(served.red), "pay-value", OF_RED)
    share_payments(served)
    dead_letter(served, "red-pay")
    copying_worker(served, "dlq", ShutdownFlag(), once=True).run()
    assert list(map(json.loads, committed_values(served.connection(served.blue), "out"))) == [OF_RED]


def test_a_stream_program_does_not_read_an_unmarked_record_with_the_schema_of_a_copy(served: Served) -> None:
    import_payment(served.client(served.red), "pay-value", OF_RED)
    share_payments(served)
    dead_letter(served, "red-pay")
    produce_form.send(served.connection(served.blue), "dlq", b"key", PAYMENT, [])
    with pytest.raises(ConfigError, match="and other records with the same schema id"):
        copying_worker(served, "dlq", ShutdownFlag(), once=True).run()


def move_share_to_green(served: Served) -> None:
    """`red-pay` becomes a topic with two records, whose id 1 has the fields in blue's order."""
    import_payment(served.tenant(served.green), "pay-value", OF_BLUE)
    served.topic(served.green, "pay")
    for _ in range(2):
        produce_form.send(served.connection(served.green), "pay", b"key", PAYMENT, [])
    tenants.unshare_topic(served.site.root, served.red, "pay", served.blue)
    tenants.share_topic(served.site.root, served.green, "pay", served.blue, "red-pay")


def test_a_stream_program_follows_a_moved_share_with_the_new_owners_schema(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    blue = colliding_payments(served)
    stopping = ShutdownFlag()
    moving = threading.Lock()

    def prepare_after_the_move(*arguments: Any, **options: Any) -> Any:
        with moving:  # a program that finds its topic missing stops
            return prepare_topics(*arguments, **options)

    monkeypatch.setattr("moldau.streams.runtime.worker.prepare_topics", prepare_after_the_move)
    served.topic(served.blue, "out")
    running = threading.Thread(target=copying_worker(served, "red-pay", stopping, once=False).run)
    running.start()
    try:
        wait_until(lambda: committed_values(blue, "out"), "red's is copied")
        with moving:
            move_share_to_green(served)
        wait_until(lambda: len(committed_values(blue, "out")) == 3, "green's are copied")
    finally:
        stopping.request()
        running.join()
    assert list(map(json.loads, committed_values(blue, "out"))) == [OF_BLUE, OF_BLUE, OF_RED]


@pytest.mark.parametrize(("group", "value_format"), [(None, "avro"), ("readers", None)])
def test_consume_reads_a_moved_share_from_its_start(
    served: Served, group: str | None, value_format: str | None
) -> None:
    blue = colliding_payments(served)
    registry = partial(served.client, served.blue)
    reader = CliConsumer(blue, ["red-pay"], start="start", stop=False, count=3, group=group, partitions=())
    records: list[tuple[int | None, Any]] = []
    with OutputDecoder(None, value_format, registry, detect=True, timeout_s=60) as decoder:
        reader.prepare = decoder
        reader.on_replaced = decoder.forget
        with reader:
            for batch in reader.batches():
                records += [(each.offset(), json.loads(each.value() or b"")) for each in batch]
                reader.store_offsets()
                if len(records) == 1:
                    move_share_to_green(served)
    assert records == [(0, OF_RED), (0, OF_BLUE), (1, OF_BLUE)]


def test_the_console_reads_a_moved_share_with_the_new_owners_schema(served: Served) -> None:
    blue = colliding_payments(served)

    def first_cents() -> list[str]:
        return re.findall(r'"cents": ?(\d+)', web.get("/topics/red-pay/record?partition=0&offset=0").text)[:1]

    with Web({"here": blue}, ConsoleOptions(registry=served.url)) as web:
        log_in(web, user_of(served.blue), PASSWORD)
        assert first_cents() == [str(OF_RED["cents"])]
        move_share_to_green(served)
        assert first_cents() == [str(OF_BLUE["cents"])]


def test_a_record_that_outlasts_its_share_is_not_read_with_the_readers_schema(served: Served) -> None:
    colliding_payments(served)
    tenants.unshare_topic(served.site.root, served.red, "pay", served.blue)
    assert "red-pay does not exist" in decoded(served, served.blue, "red-pay")
    assert "red-pay does not exist" in decoded(served, served.blue, "dlq", "red-pay")
    assert refusal(partial(served.client(served.blue).schema, 1, subject="red-pay-value")).status == 404
    served.topic(served.blue, "copy")
    assert decoded(served, served.blue, "copy") == OF_BLUE


def test_an_imported_id_can_be_written_to_a_topic_that_is_yet_to_be_created(served: Served) -> None:
    colliding_payments(served)
    writing = SchemaCache(SerializerSettings(schema_id=1, recheck_ms=0), [served.client(served.blue)])
    assert wait_for_registry(partial(RegistrySerializer(writing, "AVRO", "new", None), OF_BLUE)) == PAYMENT


def first_record(connection: Connection, topic: str) -> Any:
    with CliConsumer(connection, [topic], start="start", stop=False, count=1, group=None, partitions=()) as reader:
        return next(reader.batches())[0]


def decoded_copy(served: Served, user: str = "", topic: str = "dlq") -> Any:
    """Return the value of the topic's first record, or why there is none. The default user is blue's."""
    user = user or served.blue
    with BulkReader(served.connection(user)) as reader:
        reader.seek({(topic, 0): 0})
        copy = wait_until(lambda: [record for part in reader.read(1.0) for record in part.records()])[0]
    result = SchemaDecoder(served.client(user)).decode(copy.value, list(copy.headers), topic=topic)
    assert result is not None
    return result.problem or result.value


def copy_by_commands(connection: Connection, source: str, target: str, encoder: InputEncoder | None = None) -> None:
    producer = CliProducer(connection, target, ProduceOptions(form="ndjson", encode_value=encoder))
    producer.write([msgspec.json.encode(as_json(first_record(connection, source)))])
    producer.finish()


def copy_by_console(served: Served, _: Path) -> None:
    with Web({"here": served.connection(served.blue)}, ConsoleOptions()) as web:
        log_in(web, user_of(served.blue), PASSWORD)
        assert web.post("/topics/red-pay/resend", {"partition": "0", "offset": "0", "to": "dlq"}).status == 200


def copy_by_sink(served: Served, folder: Path) -> None:
    """The default dead letters, without Kafka Connect's headers."""
    sink = {"name": "out", "connector.class": "FileStreamSink", "topics": "red-pay", "file": str(folder / "out")}
    sink |= {"value.converter": "JsonConverter", "errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dlq"}
    with local_worker(served.site, served.blue, {"key.converter": "StringConverter"}) as worker:
        assert worker.put(sink) == 201
        first_record(served.connection(served.blue), "dlq")


def copy_by_stream_program(served: Served, _: Path) -> None:
    app = App("json")
    app.stream("red-pay", value=Payment, errors="skip", dead_letters="dlq").to("out")
    StreamWorker(app.plan(), served.connection(served.blue), ShutdownFlag(), once=True).run()


def copy_by_raw_stream(served: Served, _: Path) -> None:
    app = App("raw")
    app.stream("red-pay", value=bytes).to("dlq")
    StreamWorker(app.plan(), served.connection(served.blue), ShutdownFlag(), once=True).run()


def copy_by_produce(served: Served, _: Path) -> None:
    copy_by_commands(served.connection(served.blue), "red-pay", "dlq")


@pytest.mark.parametrize(
    "copy", [copy_by_console, copy_by_sink, copy_by_stream_program, copy_by_raw_stream, copy_by_produce]
)
def test_a_byte_copy_keeps_its_owners_schema_when_the_shares_name_is_reused(
    served: Served, tmp_path: Path, copy: Callable[[Served, Path], None]
) -> None:
    colliding_payments(served)
    served.topic(served.blue, "dlq")
    copy(served, tmp_path)
    assert decoded_copy(served) == OF_RED
    move_share_to_green(served)
    assert "is not shared with your tenant" in decoded_copy(served)


def test_a_copy_follows_its_origin_to_a_new_share_until_that_topic_is_deleted(served: Served) -> None:
    colliding_payments(served)
    served.topic(served.blue, "dlq")
    copy_by_produce(served, Path())
    move_share_to_green(served)
    assert decoded_copy(served, "root", f"{served.blue}.dlq") == OF_RED
    tenants.share_topic(served.site.root, served.red, "pay", served.blue, "renamed")
    assert decoded_copy(served) == OF_RED
    Admin(served.connection(served.red)).delete_topic("pay")
    assert "red-pay was deleted" in decoded_copy(served)


def test_a_copy_is_not_read_with_the_readers_schema_when_its_owners_schemas_are_gone(fresh: Served) -> None:
    blue = colliding_payments(fresh)
    fresh.topic(fresh.blue, "dlq")
    copy_by_produce(fresh, Path())
    (own,) = Admin(blue).topics(["pay"])
    Admin(blue).delete_topic("pay")
    delete_tenant(fresh.site.root, fresh.red, keep_data=False)
    fresh.client("root").request("DELETE", f"/tenants/{fresh.red}")
    assert "red-pay was deleted" in decoded_copy(fresh)
    assert fresh.client(fresh.blue).schema(1, topic=f"dlq,pay@{own.id}").id == 1


def test_only_imported_ids_of_other_tenants_topics_are_marked(served: Served) -> None:
    blue = OriginMarker(colliding_payments(served))
    root = OriginMarker(served.site.root)
    assert blue.added_headers("red-pay", PAYMENT, None, [])
    assert root.added_headers(f"{served.red}.pay", None, PAYMENT, [])
    assert not blue.added_headers("pay", None, PAYMENT, [])
    assert not blue.added_headers("red-pay", b"key", b"\0\1\0\0\0 has a unique id", [])


def test_a_mark_holds_only_for_the_bytes_that_were_copied(served: Served) -> None:
    headers = OriginMarker(colliding_payments(served)).added_headers("red-pay", PAYMENT, PAYMENT, came_from("red-pay"))
    served.topic(served.blue, "dlq")
    decode = partial(SchemaDecoder(served.client(served.blue)).decode, headers=came_from("red-pay") + headers)
    key = decode(PAYMENT, is_key=True, topic="dlq")
    value = decode(PAYMENT[:5] + b"\2\4", topic="dlq")
    assert key is not None
    assert value is not None
    assert (key.value, value.value) == (OF_RED, {"customer": 1, "cents": 2})


def test_a_copy_of_a_copy_keeps_its_owners_schema_in_a_topic_that_has_another_with_its_id(served: Served) -> None:
    blue = colliding_payments(served)
    import_payment(served.client(served.blue), "replayed-value", OF_BLUE)
    for source, target in (("red-pay", "dlq"), ("dlq", "replayed")):
        served.topic(served.blue, target)
        copy_by_commands(blue, source, target)
    assert decoded_copy(served, topic="replayed") == OF_RED


def test_a_copy_that_was_serialized_to_the_same_bytes_is_read_with_its_new_schema(served: Served) -> None:
    blue = colliding_payments(served)
    served.topic(served.blue, "dlq")
    served.topic(served.blue, "fixed")
    copy_by_stream_program(served, Path())
    copy_by_commands(blue, "dlq", "fixed", InputEncoder(lambda _: PAYMENT, takes_json=True, has_schema=True))
    assert decoded_copy(served, topic="fixed") == OF_BLUE


def test_a_key_that_a_stream_passes_on_keeps_its_owners_schema(served: Served) -> None:
    blue = colliding_payments(served)
    produce_form.send(served.connection(served.red), "pay", PAYMENT, PAYMENT, [])
    copying_worker(served, "red-pay", ShutdownFlag(), once=True).run()
    with CliConsumer(blue, ["out"], start="start", stop=False, count=2, group=None, partitions=()) as reader:
        copies = {copy.key(): copy.headers() for batch in reader.batches() for copy in batch}
    assert not copies[b"key"]
    key = SchemaDecoder(served.client(served.blue)).decode(PAYMENT, copies[PAYMENT], is_key=True, topic="out")
    assert key is not None
    assert key.value == OF_RED


def test_a_key_that_a_json_stream_passes_on_keeps_its_owners_schema(served: Served) -> None:
    for name, fields in ((served.red, OF_RED), (served.blue, OF_BLUE)):
        import_payment(served.client(name), "pay-key", fields)
    share_payments(served)
    produce_form.send(served.connection(served.red), "pay", PAYMENT, json.dumps(OF_RED).encode(), [])
    app = App("json-copy")
    blue = served.connection(served.blue)
    app.stream("red-pay", value=Payment).to("out")
    StreamWorker(app.plan(), blue, ShutdownFlag(), once=True).run()
    copy = first_record(blue, "out")
    key = SchemaDecoder(served.client(served.blue)).decode(PAYMENT, copy.headers(), is_key=True, topic="out")
    assert key is not None
    assert key.value == OF_RED


def test_a_reader_warns_of_records_that_may_be_unmarked_copies(
    served: Served, caplog: pytest.LogCaptureFixture
) -> None:
    colliding_payments(served)
    served.topic(served.blue, "copy")
    cache = cache_of(served, served.blue)
    assert [read_payment(cache, topic) for topic in ("pay", "red-pay")] == [OF_BLUE, OF_RED]
    assert "get wrong values" not in caplog.text
    assert [read_payment(cache, "copy") for _ in range(2)] == [OF_BLUE, OF_BLUE]
    assert caplog.text.count("the shared subject red-pay-value has a different schema") == 1


def read_by_consume(served: Served, form: str | None) -> None:
    with OutputDecoder(None, form, partial(served.client, served.blue), detect=not form) as decode:
        decode(first_record(served.connection(served.blue), "copy"))


def read_by_sink(served: Served, folder: Path) -> None:
    out = folder / "out"
    sink = {"name": "out", "connector.class": "FileStreamSink", "topics": "copy", "file": str(out)}
    sink |= {"value.converter": "AvroConverter", "value.converter.schema.registry.url": served.url}
    sink["value.converter.basic.auth.credentials.source"] = "SASL_INHERIT"
    with local_worker(served.site, served.blue, {"key.converter": "StringConverter"}) as worker:
        assert worker.put(sink) == 201
        wait_until(lambda: out.exists() and out.read_text(), "it is written")


def unmarked_copy(served: Served) -> Connection:
    blue = colliding_payments(served)
    served.topic(served.blue, "copy")
    produce_form.send(blue, "copy", b"key", PAYMENT, [])
    return blue


def test_every_reader_logs_that_a_record_may_be_an_unmarked_copy(
    served: Served, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    unmarked_copy(served)
    warning = "the shared subject red-pay-value has a different schema"
    for readers, form in enumerate((None, "avro"), 1):
        read_by_consume(served, form)
        assert caplog.text.count(warning) == readers
    copying_worker(served, "copy", ShutdownFlag(), once=True).run()
    assert caplog.text.count(warning) == 3
    read_by_sink(served, tmp_path)
    assert caplog.text.count(warning) == 4


def test_the_console_shows_that_a_record_may_be_an_unmarked_copy(served: Served) -> None:
    with Web({"here": unmarked_copy(served)}, ConsoleOptions(registry=served.url)) as web:
        log_in(web, user_of(served.blue), PASSWORD)
        for page in ("record?partition=0&offset=0", "stream"):
            assert "red-pay-value has a different schema" in web.get(f"/topics/copy/{page}").source
            assert "may be wrong" not in web.get(f"/topics/pay/{page}").text


def test_a_copy_is_marked_by_name_while_the_cluster_is_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    def unreachable(_: Connection) -> None:
        raise Unreachable("no broker answers")

    monkeypatch.setattr("moldau.serialization.copy_origin.BrokerPool", unreachable)
    headers = OriginMarker(Connection("", {})).added_headers("red-pay", None, PAYMENT, [])
    assert schema_topics("dlq", headers, PAYMENT) == "dlq,red-pay"
