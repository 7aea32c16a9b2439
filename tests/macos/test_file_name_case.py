"""On a file system that ignores case, the topics `Orders` and `orders` never share a directory."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.core.base.errors import KafkaError
from moldau.testing.threaded import ThreadedBroker


def ignore_case(data_dir: Path) -> None:
    """Make the lock file exist in upper case too, which is how a broker recognises such a file system."""
    (data_dir / ".lock").touch()
    (data_dir / ".LOCK").touch()


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    with ThreadedBroker(tmp_path) as broker:
        broker.create_topic("orders")
    return tmp_path


def test_a_name_that_differs_only_in_case_is_rejected_while_the_other_topic_exists(data_dir: Path) -> None:
    ignore_case(data_dir)
    with ThreadedBroker(data_dir) as broker:
        for name in ("Orders", "__Cluster_Metadata", "__Transaction_State"):
            with pytest.raises(KafkaError, match=f"differs only in case from topic '{name.lower()}'"):
                broker.create_topic(name)
        broker.delete_topic("orders")
        broker.create_topic("Orders")


def test_one_request_cannot_create_both_spellings(data_dir: Path) -> None:
    ignore_case(data_dir)
    with ThreadedBroker(data_dir) as broker:
        admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
        results = admin.create_topics([NewTopic("Sales"), NewTopic("sales")])
        assert results["Sales"].exception() is None
        assert "differs only in case" in str(results["sales"].exception())


def test_the_directory_of_a_deleted_topic_does_not_block_another_spelling(data_dir: Path) -> None:
    (data_dir / "Orders-0").mkdir()
    ignore_case(data_dir)
    with ThreadedBroker(data_dir) as broker:
        broker.create_topic("sales")
    assert "Orders-0" not in [path.name for path in data_dir.iterdir()]


def test_data_with_both_spellings_takes_the_directory_offline(data_dir: Path, caplog: pytest.LogCaptureFixture) -> None:
    if (data_dir / ".LOCK").exists():
        pytest.skip("this file system cannot create such data")
    with ThreadedBroker(data_dir) as broker:
        broker.create_topic("Orders")
    ignore_case(data_dir)
    with ThreadedBroker(data_dir):
        assert "is offline: its file system ignores case" in caplog.text
