"""What metrics and the audit log say about tenants, and to whom."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from moldau.cli.security.audit import audit
from moldau.client.admin.acls import create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState
from moldau.security import acl_text
from moldau.security.audit.verification import verify
from tests.support.deploy.metrics_scrape import samples
from tests.support.tenants import Site, tenant_broker
from tests.support.waiting import wait_until

LIMIT = {"tenant": "red", "limit": "max.partitions"}


def use(site: Site) -> None:
    """Red reaches its limit, to which its cut topic does not count."""
    site.add_tenant("red", {"max.partitions": "3"})
    site.add_tenant("blue")
    site.add_tenant("idle")
    Admin(site.connection("red/admin")).create_topic("__moldau-cuts.shop.capture", 1, 1, {})
    for user, topic, code in (("red", "a", 0), ("red", "b", ErrorCode.POLICY_VIOLATION), ("blue", "a", 0)):
        with BrokerPool(site.connection(f"{user}/admin")) as brokers:
            request = CreateTopicsRequest([CreatableTopic(topic, 2, 1)], timeout_ms=30_000)
            assert brokers.any.ask(request, CreateTopicsResponse).topics[0].error_code == code


@pytest.mark.slow
def test_usage_limits_and_rejections_are_exported_per_tenant(tmp_path: Path) -> None:
    with tenant_broker(tmp_path, {"moldau.metrics.principal": "User:root"}, names=()) as site:
        use(site)
        wait_until(lambda: samples(site.server).get("moldau_tenant_usage", **LIMIT) == 2, "it is measured")
        page = samples(site.server)
    assert page.get("moldau_tenant_limit", **LIMIT) == 3
    assert page.get("moldau_tenant_rejections_total", **LIMIT) == 1
    assert page.labels_of("moldau_tenant_suspended") == [{"tenant": "blue"}, {"tenant": "red"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "shown", "left_out"),
    [
        ({}, [], 0),
        ({"moldau.metrics.principal": "User:red/admin"}, ["red"], 0),
        ({"moldau.metrics.principal": "User:root", "moldau.metrics.tenants.max": "1"}, ["blue"], 1),
    ],
)
def test_the_metrics_principal_and_limit_select_the_exported_tenants(
    tmp_path: Path, settings: dict[str, str], shown: list[str], left_out: int
) -> None:
    with tenant_broker(tmp_path, settings, names=()) as site:
        use(site)
        page = samples(site.server)
    assert [each["tenant"] for each in page.labels_of("moldau_tenant_suspended")] == shown
    assert page.get("moldau_metrics_left_out") == left_out
    if "blue" not in shown:
        assert not [labels for name in page.kinds for labels in page.labels_of(name) if "blue" in str(labels)]


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "warnings"), [({}, 1), ({"moldau.metrics.principal": "User:root"}, 0)])
def test_the_log_says_once_why_metrics_are_hidden(
    tmp_path: Path, settings: dict[str, str], warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    with tenant_broker(tmp_path, settings, names=()) as site:
        use(site)
        samples(site.server)
        samples(site.server)
    assert sum("Set moldau.metrics.principal" in message for message in caplog.messages) == warnings


def test_an_operators_requests_name_the_tenants_that_they_concern(tmp_path: Path) -> None:
    log = tmp_path / "audit"
    with tenant_broker(tmp_path / "data", {"moldau.audit.dir": str(log)}) as site, BrokerPool(site.root) as brokers:
        for name in ("red.orders", "blue.orders", "red", "redder.orders"):
            request = CreateTopicsRequest([CreatableTopic(name, 1, 1)], timeout_ms=30_000)
            created = brokers.any.ask(request, CreateTopicsResponse).topics[0]
            by_id = DeleteTopicsRequest(topics=[DeleteTopicState(None, created.topic_id)], timeout_ms=30_000)
            assert brokers.any.ask(by_id, DeleteTopicsResponse).responses[0].error_code == 0
        create_acls(site.root, acl_text.entries(["allow", "User:ops", "read", "on", "topic", "red.orders"]))
    done = CliRunner().invoke(audit, ["show", str(log), "--tenant", "red", "--output", "json"])
    requests = [each["data"]["request"] for each in json.loads(done.stdout)]
    assert requests[-4:] == ["AlterUserScramCredentials", "CreateTopics", "DeleteTopics", "CreateAcls"]


def test_the_audit_log_names_tenants(tmp_path: Path) -> None:
    log = tmp_path / "audit"
    with tenant_broker(tmp_path / "data", {"moldau.audit.dir": str(log)}, names=()) as site:
        use(site)
    done = CliRunner().invoke(audit, ["show", str(log), "--tenant", "red", "--output", "json"])
    assert done.exit_code == 0, (done.output, done.exception)
    events = json.loads(done.stdout)
    assert {each["type"] for each in events} == {"administration", "authentication", "limit"}
    assert "blue" not in done.stdout
    created = next(each["data"] for each in events if each["principal"] == "User:root")
    assert created["asked"]["resources"][0]["resource_type"] == "tenant"
    assert {"name": "max.partitions", "value": "3"} in created["asked"]["resources"][0]["configs"]
    (limit,) = (each["data"] for each in events if each["type"] == "limit")
    assert (limit["tenant"], limit["limit"], limit["value"]) == ("red", "max.partitions", 3)
    assert not verify([(each.name, each.read_bytes().splitlines(True)) for each in log.glob("*.*")], None).problems
