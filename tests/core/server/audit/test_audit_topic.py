"""The audit topic takes the events of all nodes."""

from datetime import UTC, datetime
from queue import Queue

import pytest

from moldau.cli.main import run
from moldau.client.admin.acls import create_acls
from moldau.client.audit.access_report import period_of_days
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.console.monitoring.topic_access import search_accesses
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.batch import read_batches
from moldau.core.server.audit.audit_topic import AuditTopic
from moldau.security.acl_text import parse
from moldau.security.audit.config import AuditConfig
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.audited_site import audited_site
from tests.support.tenants import ROOT, tenant_cluster
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.simple_requests import fetch_one, new_topic, produce, wait_for_topic


def test_a_batch_is_halved_until_the_topic_takes_it(tmp_path):
    lines = [b"%02d" % number * 15_000 for number in range(100)]
    outcomes = Queue()
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        topic = new_topic(wire, segment_bytes="1048576")
        writer = AuditTopic(AuditConfig(topic=topic.name), broker.broker.handling.services)
        broker.on_loop(lambda: writer.append(lines, outcomes.put))
        assert outcomes.get(timeout=30) == 25
        broker.on_loop(lambda: writer.append([bytes(2 << 20)], outcomes.put))
        assert outcomes.get(timeout=30).code == ErrorCode.RECORD_LIST_TOO_LARGE
        (batch,) = read_batches(bytes(fetch_one(wire, topic).records))
    assert [record.value for record in batch.records()] == lines[:25]


@pytest.mark.slow
def test_nodes_may_write_to_the_topic_which_has_no_time_limit(tmp_path):
    with audited_site(tmp_path) as audited, audited.site.wire(ROOT) as root:
        audited.site.add_user("node")
        audited.events("audit")
        topic = wait_for_topic(root, "audit")
        assert audited.site.server.broker.replicas.get("audit", 0).log.config.retention_ms == -1
        batch = batches.build([b"{}"])
        with audited.site.wire("node") as node:
            assert produce(node, topic, batch).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            create_acls(audited.site.root, parse("allow User:node cluster-action on cluster"))
            assert produce(node, topic, batch).error_code == 0
            assert produce(node, new_topic(root), batch).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.slow
def test_reads_on_all_nodes_are_found_also_after_the_leader_stops(tmp_path):
    settings = {"moldau.audit.topic": "audit", "moldau.audit.authorization": "all", "moldau.audit.when.full": "refuse"}
    settings["super.users"] = "User:root;User:ANONYMOUS;User:on-1;User:on-2;User:on-3"

    def read_on(node, topic):
        with site.wire(f"on-{node}", node - 1) as wire:
            fetch_one(wire, wait_for_topic(wire, topic))

    def readers(topic):
        search = search_accesses(site.root, "audit", topic, period_of_days(None, None, datetime.now(UTC)))
        return [access.principal for access in search.accesses]

    with tenant_cluster(tmp_path, settings, names=(), threads=True) as site:
        with site.wire(ROOT) as wire:
            wait_for_topic(wire, "later")
        for node in site.server.nodes:
            site.add_user(f"on-{node}")
            read_on(node, "orders")
        site.server.wait_in_sync("audit")
        wait_until(lambda: readers("orders") == ["User:on-1", "User:on-2", "User:on-3"])
        site.server.leader("audit").stop()
        for node in site.server.running:
            read_on(node, "later")
        wait_until(lambda: readers("later") == [f"User:on-{node}" for node in site.server.running])
        with BulkReader(site.root) as reader:
            lines = [bytes(record.value) + b"\n" for _, record in reader.whole_topic("audit", 30)]
    copy = tmp_path / "lines"
    copy.write_bytes(b"".join(lines + lines[-3:]))
    assert [run(["audit", "verify", str(copy), "--node", node]) == 0 for node in "1234"] == [True, True, True, False]
