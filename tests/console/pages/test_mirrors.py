"""What the console, the health checks and the metrics show at a second site."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau.cli.main import run
from moldau.client.admin.transactions import abort_hanging, find_hanging
from moldau.client.config import Connection
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.feed_watch import FeedWatch
from moldau.core.base.errors import KafkaError
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.console.asgi_client import Web
from tests.support.deploy.metrics_scrape import samples
from tests.support.mirrors import mirror_control, start_mirror, wait_until_caught_up
from tests.support.tenants import PASSWORD, tenant_broker
from tests.support.waiting import TIMEOUT_S, wait_until
from tests.support.wire.simple_requests import new_topic

pytestmark = pytest.mark.slow
CUT_OFF = "cannot reach the source"


@pytest.fixture(scope="module")
def second_site(tmp_path_factory):
    """Provide a mirror whose source is gone. It has an open transaction, and a group offset after the log end."""
    with InProcessBroker(tmp_path_factory.mktemp("copy"), SMALL_INTERNAL_TOPICS) as copy:
        here = f"127.0.0.1:{copy.port}"
        with InProcessBroker(tmp_path_factory.mktemp("source"), SMALL_INTERNAL_TOPICS) as source:
            there = f"127.0.0.1:{source.port}"
            with source.connect() as wire:
                new_topic(wire, name="orders")
            producer = Producer({"bootstrap.servers": there, "transactional.id": "shop"})
            producer.init_transactions(TIMEOUT_S)
            producer.begin_transaction()
            producer.produce("orders", b"1")
            assert producer.flush(TIMEOUT_S) == 0
            del producer
            consumer = Consumer({"bootstrap.servers": there, "group.id": "billing"})
            consumer.commit(offsets=[TopicPartition("orders", 0, 9)], asynchronous=False)
            consumer.close()
            start_mirror(here, there)
            wait_until_caught_up(here)
            page = samples(copy)
            assert [page.get(f"moldau_mirror_{name}", mirror="old") for name in ("problems", "lag")] == [0, 0]
            assert page.get("kafka_consumergroup_lag_sum", consumergroup="billing", topic="orders") == 0
        with mirror_control(here) as control:
            wait_until(lambda: all(job.problems for job in control.status().jobs[:2]), "the mirror is cut off")
        assert samples(copy).get("moldau_mirror_problems", mirror="old")
        yield here


def test_the_console_shows_the_problem_and_marks_the_topic(second_site):
    with Web({"here": second_site}) as web:
        page = web.get("/mirrors").text
        assert all(text in page for text in (CUT_OFF, "moldau mirror promote old --force", "orders"))
        assert f"Mirror old: {CUT_OFF}" in web.get("/overview").text
        assert CUT_OFF in web.get("/map").text
        assert "mirrored" in web.get("/topics").text
        assert "mirrored, read-only" in web.get("/topics/orders/produce").text
        assert "until its mirror is promoted" in web.post("/topics/orders/produce", {"value": "2"}).text
        for path in ("/groups", "/groups/show?group=billing"):
            page = web.get(path).text
            assert ("billing" in page, "after the log end" in page) == (True, False)


@pytest.mark.parametrize("command", ["cluster health", "doctor"])
def test_health_checks_mention_the_mirror(second_site, command, capsys):
    run([*command.split(), "-b", second_site])
    assert CUT_OFF in capsys.readouterr().out


def test_a_query_of_a_mirrored_view_blames_the_mirror_and_not_the_program(second_site):
    view = ViewDeclaration(
        program="billing", name="orders", topic="orders", topic_id="", kind=ViewKind.UPDATING, columns={}
    )
    assert FeedWatch(Connection.build(second_site, "")).problems(view) == [
        "the mirror 'old', which feeds it, cannot copy"
    ]


def test_a_transaction_of_the_source_is_not_hanging_and_cannot_be_aborted(second_site):
    connection = Connection.build(second_site, "")
    assert find_hanging(connection, 0) == []
    with pytest.raises(KafkaError, match="at the source"):
        abort_hanging(connection, ("orders", 0), 0)


def test_tenants_and_users_without_the_permission_see_no_mirror(tmp_path, broker):
    with tenant_broker(tmp_path, names=["red"]) as site, Web({"here": site.root}) as web:
        site.add_user("nobody")
        start_mirror(site.root, f"127.0.0.1:{broker.port}", {"topics": "none"}, name="vienna")
        for user in ("red/admin", "nobody"):
            web.client.cookies.clear()
            web.post("/login", {"user": user, "password": PASSWORD})
            for page in map(web.get, ("/mirrors", "/overview", "/topics")):
                assert (page.status, "vienna" in page.text) == (200, False)


@pytest.mark.external
def test_apache_kafka_has_no_mirrors(apache_kafka):
    with Web({"here": apache_kafka.bootstrap}) as web:
        assert "There are no mirrors" in web.get("/mirrors").text
        assert web.get("/topics").status == 200
