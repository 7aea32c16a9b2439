"""Outputs that the program or the broker creates."""

import time
from datetime import timedelta
from itertools import product

import pytest
from confluent_kafka import Producer

from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.protocol.partitioner import partition_of
from moldau.sql import connect
from moldau.streams import App, count, tumbling
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.runtime.internal_topics import require_inputs
from moldau.streams.runtime.output_topics import prepare_outputs
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.wire.topic_admin import make_topic


def plan(table_topic, stream_topic, retention=None):
    app = App("shop")
    app.table("items").to(table_topic, create=True)
    app.stream(table_topic).to(stream_topic, create=True, partitions=2, retention=retention)
    return app.plan()


@pytest.mark.slow
def test_outputs_are_created_and_a_policy_that_loses_results_is_rejected(tmp_path, caplog):
    with small_broker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "items", 3)
        cluster = Admin(Connection.build(address, ""))
        for _ in range(2):
            require_inputs(cluster, plan("rows", "events"))
            prepare_outputs(cluster, plan("rows", "events"))
        assert cluster.partition_counts(["rows", "events"]) == {"rows": 3, "events": 2}
        assert "retention.ms" not in caplog.text
        prepare_outputs(cluster, plan("rows", "events", timedelta(seconds=5)))
        assert "topic events has retention.ms=-1" in caplog.text
        with pytest.raises(ConfigError, match=r"topic alter events --set cleanup\.policy=compact"):
            prepare_outputs(cluster, plan("events", "other"))
        with pytest.raises(ConfigError, match=r"topic alter rows --set cleanup\.policy=delete"):
            prepare_outputs(cluster, plan("other", "rows"))


@pytest.mark.slow
def test_diff_rejects_the_policy_that_would_stop_the_program(tmp_path, capsys):
    script = tmp_path / "shop.sql"
    script.write_text("CREATE TABLE items (n INT); CREATE MATERIALIZED VIEW events AS FROM items")
    with small_broker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "items", 1)
        assert run(["streams", "diff", str(script), "-b", address]) == 0
        Admin(Connection.build(address, "")).create_topic("events", 1, 1, {"cleanup.policy": "compact"})
        assert run(["streams", "diff", str(script), "-b", address]) != 0
    assert "topic alter events --set cleanup.policy=delete" in capsys.readouterr().err


@pytest.mark.slow
def test_only_the_first_start_warns_of_rows_that_an_output_already_has(tmp_path, caplog):
    with small_broker(tmp_path / "broker") as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "items", 1)
        connection = Connection.build(address, "", overrides={"state.dir": str(tmp_path / "state")})
        cluster = Admin(Connection.build(address, ""))
        producer = Producer({"bootstrap.servers": address})
        prepare_outputs(cluster, plan("rows", "events"))
        producer.produce("rows", "{}", "old")
        assert producer.flush(30) == 0
        for _ in range(2):
            worker = StreamWorker(plan("rows", "events"), connection, ShutdownFlag())
            assert worker.edits.prepare(cluster, UserLoop(), worker.delayed)
    (warning,) = [text for text in caplog.messages if "from before this program's first start" in text]
    assert "'rows'" in warning
    assert "--rebuild-all" in warning


@pytest.mark.slow
def test_added_partitions_of_a_windowed_view_get_a_warning(tmp_path, caplog):
    app = App("shop")
    app.sql(
        """
        CREATE TABLE bids (placed TIMESTAMPTZ) WITH (topic = 'bids', timestamp = 'placed');
        CREATE MATERIALIZED VIEW hours AS
        SELECT window_start, count(*) AS n FROM tumble(bids, placed, INTERVAL '1 hour') GROUP BY ALL;
        """
    )
    with small_broker(tmp_path) as broker:
        make_topic(address := f"127.0.0.1:{broker.port}", "bids", 2)
        cluster = Admin(Connection.build(address, ""))
        for _ in range(2):
            prepare_outputs(cluster, app.plan())
        assert "partitions instead" not in caplog.text
        cluster.add_partitions("hours", 3, validate_only=False)
        prepare_outputs(cluster, app.plan())
    assert "hours has 3 partitions instead of 2" in caplog.text


def windows(address, directory, **options):
    app = App("pages", settings={"bootstrap.servers": address, "state.dir": str(directory)})
    pages = app.stream("views").group_by_key().window(tumbling(timedelta(seconds=1)))
    pages.aggregate("counts", n=count()).to("counts", **options)
    return app


@pytest.mark.slow
@pytest.mark.parametrize("is_compacted", [False, True], ids=["auto-created", "compacted"])
def test_latest_has_all_windows_and_each_group_has_one_partition(tmp_path, is_compacted):
    with small_broker(tmp_path / "broker", {"num.partitions": "5"}) as broker:
        make_topic(address := f"127.0.0.1:{broker.port}", "views", 1)
        if is_compacted:
            Admin(Connection.build(address, "")).create_topic("counts", 5, 1, {"cleanup.policy": "compact"})
        producer = Producer({"bootstrap.servers": address})
        start_ms = int(time.time() - 100) * 1000
        for seconds in [0, 1, 2, 60], [1]:
            for second, page in product(seconds, "abc"):
                producer.produce("views", "{}", page, timestamp=start_ms + second * 1000)
            assert producer.flush(30) == 0
            windows(address, tmp_path / "state", create=is_compacted).run(http="", once=True)
        with connect(address) as database:
            rows = database.query("SELECT key, _partition, n FROM latest('counts') ORDER BY key, window_start").rows()
    assert rows == [(page, partition_of(page.encode(), 5), n) for page in "abc" for n in (1, 2, 1)]


@pytest.mark.slow
def test_a_missing_output_of_windows_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr("moldau.streams.runtime.worker._ONCE_TRIES", 1)
    with small_broker(tmp_path / "broker", {"auto.create.topics.enable": "false"}) as broker:
        make_topic(address := f"127.0.0.1:{broker.port}", "views", 1)
        producer = Producer({"bootstrap.servers": address})
        for second in 100, 200:
            producer.produce("views", "{}", "a", timestamp=second * 1000)
        assert producer.flush(30) == 0
        with pytest.raises(MoldauError, match=r"topic counts does not exist.*create=True"):
            windows(address, tmp_path / "state").run(http="", once=True)


@pytest.mark.slow
def test_windows_of_several_partitions_are_looked_up_in_a_global_table(tmp_path):
    with small_broker(tmp_path / "broker") as broker:
        make_topic(address := f"127.0.0.1:{broker.port}", "views", 3)
        make_topic(address, "pages", 1)
        producer = Producer({"bootstrap.servers": address})
        for page in "abcdef":
            producer.produce("pages", f'{{"owner": "{page.upper()}"}}', page, timestamp=1)
            for second in 100, 200:
                producer.produce("views", f'{{"page": "{page}"}}', page, timestamp=second * 1000)
        assert producer.flush(30) == 0
        app = App("pages", settings={"bootstrap.servers": address, "state.dir": str(tmp_path / "state")})
        counts = app.stream("views").group_by("page").window(tumbling(timedelta(seconds=1))).aggregate("n", n=count())
        counts.join(app.global_table("pages"), on="page").to("counts", create=True)
        app.run(http="", once=True)
        with connect(address) as database:
            assert database.query("SELECT owner FROM counts ORDER BY 1").rows() == [(owner,) for owner in "ABCDEF"]
