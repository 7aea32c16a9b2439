"""The audit log of a running broker: in files and in a topic, over restarts, and while its disk fails."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError, StorageError
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.security.acl import AclOperation, AclResourceType
from moldau.security.audit.journal import AuditWrite
from moldau.security.audit.verification import AuditVerification, verify
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import samples
from tests.support.log.log_batches import make_batch
from tests.support.security.authorized_broker import ME, SETTINGS, STRANGER, allow
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import fetch_one, new_topic, produce, wait_for_topic


def events(directory: Path) -> list[dict[str, Any]]:
    """What is written; a line that is being written is not there yet."""
    lines = [line for path in sorted(directory.iterdir()) for line in path.read_bytes().splitlines(keepends=True)]
    return [json.loads(line) for line in lines if line.endswith(b"\n")]


def checked(directory: Path) -> AuditVerification:
    return verify((path.name, path.read_bytes().splitlines(keepends=True)) for path in sorted(directory.iterdir()))


def create(wire: Wire, name: str) -> int:
    return wire.call(CreateTopicsRequest([CreatableTopic(name, 1, 1)]), CreateTopicsResponse, 7).topics[0].error_code


def kinds(told: list[dict[str, Any]]) -> list[str]:
    return [each["type"].removeprefix("moldau.audit.") for each in told]


def has_denials(directory: Path, count: int) -> bool:
    return kinds(events(directory)).count("authorization") == count


def test_changes_and_denials_are_audited(tmp_path: Path) -> None:
    audit = tmp_path / "audit"
    settings = {**SETTINGS, "moldau.audit.dir": str(audit), "moldau.audit.topic": "audit"}
    for run in range(2):
        with InProcessBroker(tmp_path / "data", settings) as broker:
            with Wire(broker.host, broker.port) as wire:
                if run == 0:
                    allow(wire, ME, AclResourceType.TOPIC, "secret", AclOperation.ALL)
                create(wire, "secret")
                with Wire(broker.host, broker.port, source=STRANGER, client_id="curious") as stranger:
                    stranger.call(MetadataRequest(None), MetadataResponse, 12)  # a listing denies nothing
                    asked = MetadataRequest([MetadataRequestTopic(bytes(16), "secret")])
                    assert stranger.call(asked, MetadataResponse, 12).topics[0].error_code == 29
                wait_until(partial(has_denials, audit, run + 1), "it is written")
                if run == 1:
                    records = bytes(fetch_one(wire, wait_for_topic(wire, "audit")).records)
                    batches = [record for batch in read_batches(records) for record in batch.records()]
                    assert json.loads(batches[0].value or b"") == events(audit)[0]
            assert broker.errors == []
        assert broker.clean
    told = events(audit)
    first = ["opened", "administration", "administration", "authorization", "closed"]
    assert kinds(told) == [*first, "opened", "administration", "authorization", "closed"]
    assert told[6]["data"]["errors"] == ["TOPIC_ALREADY_EXISTS"]
    assert told[3]["data"] == {
        "principal": "User:ANONYMOUS",
        "host": STRANGER,
        "listener": "PLAINTEXT",
        "client_id": "curious",
        "request": "Metadata",
        "denied": [{"operation": "describe", "resource": "topic", "name": "secret"}],
    }
    verdict = checked(audit)
    assert (verdict.problems, verdict.remarks, verdict.lines) == ([], [], 9)


@pytest.fixture
def strict(tmp_path: Path) -> Iterator[InProcessBroker]:
    settings = {"moldau.audit.dir": str(tmp_path / "audit"), "moldau.audit.when.full": "refuse"}
    with InProcessBroker(tmp_path / "data", settings) as broker:
        yield broker
        assert broker.errors == []


def test_administration_is_rejected_while_the_audit_disk_fails(strict: InProcessBroker, tmp_path: Path) -> None:
    """Nothing administrative happens that nobody could tell of; records come and go."""
    auditor = strict.broker.handling.auditor
    assert auditor is not None
    assert auditor._files is not None
    write: Callable[[Sequence[AuditWrite]], None] = auditor._files.write

    def fail(_writes: Sequence[AuditWrite]) -> None:
        raise OSError(28, "No space left on device")

    auditor._files.write = fail  # type: ignore[method-assign]
    with strict.connect() as wire:
        topic = new_topic(wire)
        wait_until(lambda: auditor.trail.failing, "the failure is known")
        assert create(wire, "refused") == ErrorCode.KAFKA_STORAGE_ERROR
        assert produce(wire, topic, make_batch()).error_code == 0
        assert samples(strict).get("moldau_audit_waiting_bytes") > 0
        auditor._files.write = write  # type: ignore[method-assign]
        wait_until(lambda: not auditor.trail.failing, "it is written again")
        assert create(wire, "made") == 0
        wait_until(lambda: samples(strict).get("moldau_audit_events_total") == 2, "all is written")
    assert [each["data"]["asked"]["topics"][0]["name"] for each in events(tmp_path / "audit")[1:]] == [
        topic.name,
        "made",
    ]


def test_a_directory_that_cannot_be_used_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(StorageError, match="cannot write the audit log there"):
        InProcessBroker(tmp_path / "data", {"moldau.audit.dir": str(tmp_path / "file")}).start()


def test_without_an_auditor_the_handlers_are_not_wrapped(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        assert broker.broker.handling.auditor is None
        assert broker.broker.handling.table.handler(3).__module__ == "moldau.core.server.handlers.metadata"


def test_logins_are_written_down_without_any_secret(tmp_path: Path) -> None:
    """Passwords right and wrong, one in the place of the name, and a new user's."""
    audit = tmp_path / "audit"
    users = 'PlainLoginModule required user_alice="hunter-right";'
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": users,
        "connection.failed.authentication.delay.ms": "0",
        "moldau.audit.dir": str(audit),
    }

    def ask(name: str, password: str, mechanism: str = "PLAIN") -> bool:
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
        login |= {"sasl.username": name, "sasl.password": password}
        user = ScramCredentialUpsertion("bob", 1, 4096, b"hunter-salt", b"hunter-salted".ljust(32))
        try:
            with BrokerPool(Connection.build(f"127.0.0.1:{broker.port}", "", "", login)) as brokers:
                brokers.any.ask(AlterUserScramCredentialsRequest([], [user]), AlterUserScramCredentialsResponse)
        except KafkaError:
            return False
        return True

    with InProcessBroker(tmp_path / "data", settings) as broker:
        assert ask("alice", "hunter-right")
        assert not ask("alice", "hunter-wrong")
        assert not ask("hunter-misplaced", "x")
        assert not ask("bob", "hunter-wrong", "SCRAM-SHA-256")
    assert "hunter" not in "".join(path.read_text() for path in audit.iterdir())
    told = [each["data"] for each in events(audit) if each["type"].endswith("authentication")]
    assert [(each["principal"], each["mechanism"], each["result"]) for each in told] == [
        ("User:alice", "PLAIN", "success"),
        ("User:alice", "PLAIN", "failure"),
        (None, "PLAIN", "failure"),
        ("User:bob", "SCRAM-SHA-256", "failure"),
    ]


def test_followers_keep_their_fast_path(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path / "data", {**SETTINGS, "moldau.audit.dir": str(tmp_path / "audit")}) as broker:
        assert broker.broker.handling.table.resolve(1, 17).decode.__module__ == "moldau.core.protocol.fetch_fast_path"
