"""A look at the last records of a topic says when an open transaction hides some."""

from confluent_kafka import Producer

from moldau.cli.main import run
from tests.support.brokers.in_process import InProcessBroker


def test_consume_names_an_open_transaction(tmp_path, capfd, monkeypatch):
    monkeypatch.setattr("moldau.cli.records.record_reader._LOOKUP_S", 60.0)  # a slow lookup leaves the note out
    with InProcessBroker(tmp_path / "data") as broker:
        address = f"127.0.0.1:{broker.port}"
        consume = ["consume", "t", "-o", "-5", "--exit", "-b", address]
        assert run(["topic", "create", "t", "-b", address]) == run(consume) == 0
        assert "open transaction" not in capfd.readouterr().err
        producer = Producer({"bootstrap.servers": address, "transactional.id": "writer"})
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("t", b"open")
        assert producer.flush(60) == run(consume) == 0
        assert "open transaction" in capfd.readouterr().err
        del producer
