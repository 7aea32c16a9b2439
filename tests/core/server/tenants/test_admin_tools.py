"""Kafka's own tools work for a tenant's administrator."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin import acls
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from tests.support.peer import run_tool
from tests.support.requirements import need_peer
from tests.support.tenants import tenant_broker

GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
ACLS = "org.apache.kafka.tools.AclCommand"
CONFIGS = "kafka.admin.ConfigCommand"


@pytest.mark.prove  # test_saved_login.py runs tools in a tenant, and tests/interop runs these tools
def test_the_kafka_tools_manage_groups_acls_and_configs_inside_a_tenant(tmp_path: Path) -> None:
    need_peer()
    with tenant_broker(tmp_path / "data") as site:
        login = ("--bootstrap-server", site.bootstrap, "--command-config", site.properties("red/admin", tmp_path / "p"))

        def run(tool: str, arguments: str) -> str:
            printed = run_tool(tool, *login, *arguments.split(), timeout_s=120.0)
            assert not any(name in printed for name in ("red.", "red/", "blue")), printed
            return printed

        for user in ("red/admin", "blue/admin"):
            with site.wire(user) as wire:
                wire.call(CreateTopicsRequest([CreatableTopic("orders", 1, 1)], 30_000), CreateTopicsResponse, 7)

        run(GROUPS, "--reset-offsets --group billing --topic orders --to-earliest --execute")
        assert run(GROUPS, "--describe --all-groups").splitlines()[-1].split()[:4] == ["billing", "orders", "0", "0"]

        run(ACLS, "--add --allow-principal User:alice --consumer --topic * --group billing")
        listed = run(ACLS, "--list --topic orders --resource-pattern-type match")
        assert "name=*, patternType=LITERAL" in listed
        assert "principal=User:alice" in listed
        run(ACLS, "--remove --force --topic *")
        assert [each.name for each in acls.acls(site.root)] == ["red.billing"]

        run(CONFIGS, "--alter --entity-type users --entity-name alice --add-config SCRAM-SHA-256=[password=secret]")
        run(CONFIGS, "--alter --entity-type users --entity-default --add-config producer_byte_rate=1048576")
        described = run(CONFIGS, "--describe --entity-type users")
        assert "'alice' are SCRAM-SHA-256" in described
        assert "default user-principal are producer_byte_rate=1048576" in described
        run(CONFIGS, "--alter --entity-type topics --entity-name orders --add-config retention.ms=1000")
        assert "retention.ms=1000" in run(CONFIGS, "--describe --entity-type topics")
        assert "message.max.bytes" in run(CONFIGS, "--describe --all --entity-type brokers")
