"""A mirror that an earlier release created continues with today's code."""

from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest
from confluent_kafka import KafkaException

from moldau.client.config import Connection
from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.cli.commands import Commands
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.mirrors import mirror_control, promote_mirror, stored_schemas, wait_until_caught_up
from tests.support.samples import KEEP_OFFSETS, unpack_sample
from tests.support.waiting import wait_until
from tests.support.workloads.producer_load import committed_offsets, read_all

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

STORED_ADDRESS = "source.invalid:9092"
SETTINGS = {
    **SMALL_INTERNAL_TOPICS,
    **KEEP_OFFSETS,
    "offsets.retention.check.interval.ms": "200",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS;User:mirror",
}
SOURCE_SETTINGS = SETTINGS | {
    "listeners": "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required user_mirror="sample";'
    ),
}


@contextmanager
def sites(directory):
    """Run the source and the copy, and yield their addresses.

    A stored login is valid only for the stored address. So that address is resolved to the source's present port.
    """

    def resolve(_setting, address):
        assert address == STORED_ADDRESS
        return source.host, source.broker.endpoints[1].port

    with (
        InProcessBroker(directory / "source", SOURCE_SETTINGS, files=UnsyncedFiles()) as source,
        mock.patch("moldau.core.services.mirror.source.parse_address", resolve),
        InProcessBroker(directory / "copy", SETTINGS, files=UnsyncedFiles()) as copy,
    ):
        yield f"{source.host}:{source.port}", f"{copy.host}:{copy.port}"


def write_order(bootstrap, value, partition):
    record = ProducerRecord(value, partition=partition)
    produce(Connection.build(bootstrap, ""), "orders", [record], settings={"enable.idempotence": False})


def test_a_mirror_of_0_5_continues_and_is_promoted(tmp_path, capsys):
    """Two brokers of release 0.5 (8e0d02014) wrote the sample. The mirror's login is encrypted with the key file.

    It had copied four records in two partitions of `orders`, the offsets of the group `billing` at their ends, and an
    ACL for Ann. Bob's ACL was created at the copy.
    """
    unpack_sample(Path(__file__).with_name("mirror_8e0d02014.tar.xz"), tmp_path)
    with sites(tmp_path) as (source, copy):
        at_source = Commands(source, capsys)
        assert committed_offsets(copy, "orders", "billing", 2) == {0: 2, 1: 2}
        with pytest.raises(KafkaException, match="code=POLICY_VIOLATION,"):
            write_order(copy, b"too early", partition=0)
        write_order(source, b"mirrored", partition=0)
        # The mirror moves an offset back, or deletes an ACL, only if it has stored that it copied them.
        at_source("group reset billing --topic orders --to 1 --yes")
        at_source("acl delete --principal User:ann --yes")
        wait_until_caught_up(copy)
        promote_mirror(copy)
        write_order(copy, b"promoted", partition=1)
        assert read_all(copy, "orders", 2) == {
            0: [(0, b"order-0"), (1, b"order-2"), (2, b"mirrored")],
            1: [(0, b"order-1"), (1, b"order-3"), (2, b"promoted")],
        }
        assert committed_offsets(copy, "orders", "billing", 2) == {0: 1, 1: 1}
        assert [acl["principal"] for acl in Commands(copy, capsys).json("acl list")] == ["User:bob"]


def test_a_tenant_of_0_5_loses_only_the_schemas_groups_and_acls_of_other_teams(tmp_path, capsys):
    """Release 0.5 (8e0d02014) mirrored `red-.*` into the tenant `red`, and its registry wrote the source's schemas.

    The subjects are `red-orders-key`, `com.red.Order`, `blue-orders-value` and `com.blue.Order`, and a record uses the
    second. The group `blue-backup` has an offset in `_schemas`. Both teams have an ACL on their group for `User:*`.
    """
    unpack_sample(Path(__file__).with_name("tenant_mirror_8e0d02014.tar.xz"), tmp_path)
    assert b"com.blue.Order" in next(tmp_path.glob("copy/**/red._schemas-0/*.log")).read_bytes()
    with sites(tmp_path) as (_, copy):
        promote_mirror(copy)
    with sites(tmp_path) as (_, copy):
        data = stored_schemas(copy, "red")
        assert ("red-orders-key" in data, "com.red.Order" in data, "blue" in data) == (True, True, False)
        at_copy = Commands(copy, capsys)
        wait_until(lambda: "blue" not in str(at_copy.json("group list")), "the group without offsets has expired")
        for listing in ("acl list", "group list"):
            text = str(at_copy.json(listing))
            assert ("red-billing" in text, "blue" in text) == (True, False)


def test_the_status_says_how_to_clean_a_tenant_that_was_promoted_with_all_schemas(tmp_path):
    unpack_sample(Path(__file__).with_name("tenant_mirror_8e0d02014.tar.xz"), tmp_path)
    outdated = mock.patch("moldau.core.services.mirror.metadata_sync.outdated_brokers", return_value=["1"])
    with outdated, sites(tmp_path) as (_, copy), mirror_control(copy) as control:
        promote_mirror(copy)
        assert "Then delete topic red._schemas" in str(control.status().notes)
