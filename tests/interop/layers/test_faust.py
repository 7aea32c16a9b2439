"""An unmodified Faust app under `moldau up`, with TLS and a login, and its tables read by one of our programs."""

import json
import urllib.error
import urllib.request
from contextlib import closing

import msgspec
import pytest

from moldau.cli.platform.resources import topic_sizes
from moldau.cli.services.faust_apps import check_faust
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.core.net.http_client import basic_authorization
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.platform_project import Project
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.security.certificates import Site
from tests.support.security.followed_masks import mask_of
from tests.support.waiting import wait_until

FAUST_APP = """
import faust

class Order(faust.Record):
    customer: str
    cents: int

class Account(faust.Record):
    total: int

app = faust.App("shop", broker="kafka://127.0.0.1:1", web_enabled=False, topic_partitions=1, stream_recovery_delay=0)
orders = app.topic("orders", value_type=Order)
accounts = app.Table("accounts", value_type=Account)
hourly = app.Table("hourly", default=int).tumbling(3600, expires=10**10)

@app.agent(orders)
async def add(stream):
    async for order in stream:
        before = accounts.get(order.customer)
        accounts[order.customer] = Account(order.cents + (before.total if before else 0))
        hourly[order.customer] += 1
"""
HOUR_MS = 1_700_002_800_000


class Account(msgspec.Struct, forbid_unknown_fields=True):
    total: int


def test_a_faust_app_runs_with_our_settings_and_its_tables_are_ours_too(tmp_path):
    site = Site(tmp_path / "tls")
    login = {"security.protocol": "SASL_SSL", "ssl.ca.location": site.ca}
    login |= {"sasl.mechanism": "PLAIN", "sasl.username": "ann", "sasl.password": "s3cret"}
    settings = {
        **site.keys(),
        "listener.security.protocol.map": "PLAINTEXT:SASL_SSL",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.plaintext.plain.sasl.jaas.config": (
            'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="s3cret";'
        ),
    }
    broker = ThreadedBroker(tmp_path / "broker", settings)
    platform = f"""bootstrap = "{broker.bootstrap}"
    [client]\n{toml(login)}
    [topics.orders]\n[topics.copies]\n[topics.shop-accounts-changelog]\n[topics.shop-hourly-changelog]
    [streams.shop]\napp = "shop:app"
    """
    project = Project(tmp_path, platform, shop=FAUST_APP)
    connection = Connection.build(broker.bootstrap, "", "", login)

    def status(password="s3cret"):
        headers = {"Authorization": basic_authorization("ann", password)}
        request = urllib.request.Request(f"{project.addresses['streams.shop']}/status", headers=headers)
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)

    with broker, project.cleaned_up():
        project.start()
        producer = connection.producer({})
        for customer, cents in (("ann", 5), ("bob", 1), ("ann", 7)):
            producer.produce("orders", json.dumps({"customer": customer, "cents": cents}), timestamp=HOUR_MS + 1000)
        assert producer.flush(60) == 0
        changelogs = ["shop-accounts-changelog", "shop-hourly-changelog"]
        project.wait_for(lambda: topic_sizes(connection, changelogs) == dict.fromkeys(changelogs, 3), "changelogs")
        assert all(mask_of(connection, changelog, "customer", "orders").key for changelog in changelogs)
        assert (status()["state"], status()["records_in"]["orders"]) == ("running", 3)
        assert [step["text"] for step in status()["steps"]] == ["read orders", "agent shop.add"]
        with urllib.request.urlopen(f"{project.addresses['streams.shop']}/readyz", timeout=30) as response:
            assert json.load(response)["ready"]
        with pytest.raises(urllib.error.HTTPError, match="401") as raised:
            status("wrong")
        raised.value.close()
        assert project.stop() == 0, project.output

        ours = App("ours")
        ours.faust_table("shop", "accounts", value=Account).to("copies")
        ours.faust_table("shop", "hourly", value=int, windowed=True).to("copies")
        StreamWorker(ours.plan(), connection, ShutdownFlag(), once=True).run()
        rows = {}
        expected = {"ann": {"total": 12}, "bob": {"total": 1}, f'["ann",{HOUR_MS}]': 2, f'["bob",{HOUR_MS}]': 1}

        def is_complete():
            rows.update({each.key().decode(): json.loads(each.value()) for each in consumer.consume(10, 0.1)})
            return rows == expected

        with closing(connection.consumer({"group.id": "test", "auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe(["copies"])
            wait_until(is_complete)


def test_a_faust_app_rejects_settings_other_than_security():
    with pytest.raises(ConfigError, match=r"^linger\.ms: a Faust app takes only security settings"):
        check_faust("shop:app", {"sasl.username": "ann", "linger.ms": "5"}, once=False)


def toml(settings):
    return "".join(f"{json.dumps(key)} = {json.dumps(value)}\n" for key, value in settings.items())
