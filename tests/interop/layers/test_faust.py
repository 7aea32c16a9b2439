"""An unmodified Faust app under `moldau up`, with TLS and a login, and its tables read by one of our programs."""

import json
import subprocess
import sys
import urllib.request

import pytest
from confluent_kafka import Consumer, Producer

from tests.support.apps.platform_project import BROKER, Project
from tests.support.security.certificates import Site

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
OURS = """
import msgspec
from moldau.streams import App

class Account(msgspec.Struct, forbid_unknown_fields=True):
    total: int

app = App("ours")
app.faust_table("shop", "accounts", value=Account).to("copies")
app.faust_table("shop", "hourly", value=int, windowed=True).to("copies")
"""
HOUR_MS = 1_700_002_800_000


@pytest.mark.large
def test_a_faust_app_runs_with_our_settings_and_its_tables_are_ours_too(tmp_path):
    site = Site(tmp_path / "tls")
    login = {"ssl.ca.location": site.ca, "sasl.mechanism": "PLAIN", "sasl.username": "ann", "sasl.password": "s3cret"}
    settings = {
        **site.keys(),
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": (
            'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="s3cret";'
        ),
    }
    platform = f"""{BROKER.replace('"127.0.0.1:0"', '"SASL_SSL://127.0.0.1:0"')}{toml(settings)}
    [client]\n{toml(login)}
    [topics.orders]\n[topics.copies]\n[topics.shop-accounts-changelog]\n[topics.shop-hourly-changelog]
    [streams.shop]\napp = "shop:app"\nlogin = false
    [streams.ours]\napp = "ours:app"
    """
    project = Project(tmp_path, platform, shop=FAUST_APP, ours=OURS)
    with project.cleaned_up():
        project.start()
        client = {**login, "bootstrap.servers": project.addresses["bootstrap"], "security.protocol": "SASL_SSL"}
        producer = Producer(client)
        for customer, cents in (("ann", 5), ("bob", 1), ("ann", 7)):
            producer.produce("orders", json.dumps({"customer": customer, "cents": cents}), timestamp=HOUR_MS + 1000)
        assert producer.flush(60) == 0
        consumer = Consumer({**client, "group.id": "test", "auto.offset.reset": "earliest"})
        consumer.subscribe(["copies"])
        rows = {}
        expected = {"ann": {"total": 12}, "bob": {"total": 1}, f'["ann",{HOUR_MS}]': 2, f'["bob",{HOUR_MS}]': 1}

        def is_complete():
            rows.update({each.key().decode(): json.loads(each.value()) for each in consumer.consume(10, 0.1)})
            return rows == expected

        try:
            project.wait_for(is_complete, "copied rows")
        finally:
            consumer.close()
        with urllib.request.urlopen(f"{project.addresses['streams.shop']}/status", timeout=30) as response:
            status = json.load(response)
        assert (status["state"], status["records_in"]["orders"]) == ("running", 3)
        assert [step["text"] for step in status["steps"]] == ["read orders", "agent shop.add"]
        assert project.stop() == 0, project.output


def test_a_faust_app_rejects_settings_other_than_security(tmp_path):
    (tmp_path / "shop.py").write_text(FAUST_APP)
    command = [sys.executable, "-m", "moldau", "streams", "run", "shop:app", "-b", "127.0.0.1:1", "-X", "linger.ms=5"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert done.stderr.startswith("error: linger.ms: a Faust app takes only security settings")


def toml(settings):
    return "".join(f"{json.dumps(key)} = {json.dumps(value)}\n" for key, value in settings.items())
