"""`moldau tenant` against a secured broker."""

from __future__ import annotations

import json
import shlex
import stat
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaException

from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import parse_platform
from moldau.cli.main import run
from moldau.cli.platform.resources import apply_resources
from moldau.cli.security import tenant_login
from moldau.client.admin import tenant_deletion, tenants, users
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection, split_address
from moldau.client.diagnostics.permission_check import RequiredAcl, require_permissions
from moldau.client.errors import Unreachable
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ConfigError
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.tenants import ROOT, Site, tenant_broker
from tests.support.waiting import wait_until


class Shell:
    """Runs command lines as root, in a temporary directory."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys

    def __call__(self, line: str, expected: Exit = Exit.OK) -> str:
        self._capsys.readouterr()
        code = run(shlex.split(line))
        self.out, err = self._capsys.readouterr()
        assert code == expected, self.out + err
        return self.out + err

    def json(self, line: str) -> Any:
        self(f"{line} --output json")
        return json.loads(self.out)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with tenant_broker(tmp_path / "data", SMALL_INTERNAL_TOPICS, names=["blue"]) as made:
        yield made


@pytest.fixture
def moldau(site: Site, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MOLDAU_BOOTSTRAP", raising=False)
    monkeypatch.setenv("MOLDAU_COMMAND_CONFIG", site.properties(ROOT, tmp_path / "root.properties"))
    return Shell(capsys)


def broken(*_: object) -> None:
    raise Unreachable("the broker has stopped")


@pytest.mark.slow
def test_three_commands_onboard_a_team_and_share_its_topic(moldau: Shell, site: Site) -> None:
    moldau("tenant create red --partitions 200 --storage 50GiB --save red.properties")
    moldau("topic create orders --command-config red.properties")
    moldau("tenant share red orders --with blue --as red-orders")
    assert stat.S_IMODE(Path("red.properties").stat().st_mode) == 0o600
    assert [each.name for each in Admin(site.connection("blue/admin")).topics()] == ["red-orders"]
    red = moldau.json("tenant describe red")
    assert (red["limits"]["partitions"], red["limits"]["storage_bytes"]) == (200, 50 << 30)
    assert red["shared_with"] == [{"topic": "orders", "with": "blue", "as": "red-orders"}]
    wait_until(lambda: "1 of 200" in moldau("tenant list"), "the partition is counted")
    assert " of 50GiB" in moldau.out
    assert "User:admin" in moldau("tenant describe red --command-config red.properties")
    moldau("tenant alter red --partitions 999 --command-config red.properties", Exit.DENIED)
    assert "name of a shared topic" in moldau("topic create blue.red-orders", Exit.ERROR)

    moldau("tenant unshare red orders --with blue")
    assert Admin(site.connection("blue/admin")).topics() == []
    moldau("tenant unshare red orders --with blue", Exit.NOT_FOUND)


def test_alter_changes_only_what_it_names(moldau: Shell) -> None:
    moldau("tenant alter blue --groups 5 --fetch-rate 1.5MiB/s --topic-max retention.bytes=1GB --admin Group:ops")
    blue = moldau.json("tenant alter blue --groups unlimited --remove-admin admin")
    assert {key: value for key, value in blue["limits"].items() if value} == {"fetch_bytes_per_second": 3 << 19}
    assert (blue["admins"], blue["topic_bounds"]) == (["Group:ops"], {"retention.bytes": {"min": None, "max": 10**9}})
    assert "not a size" in moldau("tenant alter blue --storage 5Gb", Exit.USAGE)
    assert "cleanup.policy" in moldau("tenant alter blue --topic-min cleanup.policy=1", Exit.ERROR)
    moldau("tenant alter green --groups 1", Exit.NOT_FOUND)


def test_a_full_user_name_is_rejected_where_the_tenants_own_is_meant(moldau: Shell, site: Site) -> None:
    site.properties("blue/admin", Path("blue.properties"))
    Path("tenants.toml").write_text('[tenants.blue]\nadmins = ["blue/alice"]\n')
    for line in (
        "tenant create red --admin red/alice",
        "tenant alter blue --admin User:blue/alice",
        "tenant alter blue --save alice.properties --user blue/alice",
        "apply -f tenants.toml --yes",
        "user create blue/alice --generate --command-config blue.properties",
        "role grant reader blue/alice --topic orders --command-config blue.properties",
        "acl create 'deny User:blue/alice read on topic orders' --command-config blue.properties",
    ):
        assert "alice instead of " in moldau(line, Exit.USAGE)


@pytest.mark.slow
def test_errors_point_to_the_limit_and_not_to_acls_or_passwords(
    moldau: Shell, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    blue = f"--command-config {site.properties('blue/admin', Path('blue.properties'))}"

    def run_produce(expected: Exit) -> str:
        Path("lines").write_text("one\n")
        with Path("lines").open() as lines:
            monkeypatch.setattr("sys.stdin", lines)
            return moldau(f"produce orders {blue}", expected)

    assert "logs in as blue/alice" in moldau(f"user create alice --generate {blue}")
    moldau(f"topic create orders --partitions 2 {blue}")
    run_produce(Exit.OK)
    wait_until(lambda: moldau.json("tenant describe blue")["usage"]["partitions"] == 2, "the partitions are counted")
    assert "over its limit on partitions: 2 of 1" in moldau("tenant alter blue --partitions 1 --groups 0")
    assert "limited by max.groups=0" in moldau(f"consume orders --group billing --exit {blue}", Exit.ERROR)
    wait_until(lambda: moldau.json("tenant describe blue")["usage"]["storage_bytes"] > 1, "the record is counted")
    moldau("tenant alter blue --storage 1")
    assert "limited by max.storage.bytes=1" in run_produce(Exit.ERROR)
    moldau("tenant alter blue --storage unlimited --producer-ids 1")
    assert "limited by max.producer.ids=1" in run_produce(Exit.DENIED)
    assert "ask the cluster's operator" in moldau(f"tenant alter blue --groups 9 {blue}", Exit.DENIED)
    assert "again" not in moldau(f"tenant delete blue --yes {blue}", Exit.DENIED)
    moldau("tenant alter blue --connections 0")
    assert "sasl.password" not in moldau(f"topic list {blue}", Exit.DENIED)
    assert "max.connections=0" in moldau(f"topic list {blue}", Exit.DENIED)
    moldau("tenant suspend blue")
    assert "sasl.password" not in moldau(f"topic list {blue}", Exit.DENIED)


@pytest.mark.slow
def test_a_reader_describes_its_topic_without_the_configs(moldau: Shell, site: Site) -> None:
    site.add_user("blue/ann")
    moldau("topic create blue.orders")
    moldau("role grant reader blue/ann --topic orders")
    describe = f"topic describe orders --command-config {site.properties('blue/ann', Path('ann.properties'))}"
    assert "they require describe-configs" in moldau(describe)
    described = moldau.json(describe)
    assert (described["configs"], described["partitions"][0]["end"]) == (None, 0)
    moldau(f"{describe} --all-configs", Exit.DENIED)


def test_a_suspended_tenant_cannot_log_in(moldau: Shell, site: Site) -> None:
    moldau("tenant suspend blue")
    assert [each["state"] for each in moldau.json("tenant list")] == ["suspended"]
    with pytest.raises(PermissionError):
        site.wire("blue/admin")
    moldau("tenant resume blue")
    site.wire("blue/admin").close()


def test_save_overwrites_nothing_and_creates_nothing_if_it_cannot_write(moldau: Shell, site: Site) -> None:
    Path("taken").write_text("mine")
    assert "already exists" in moldau("tenant create red --save taken", Exit.ERROR)
    assert "not a writable directory" in moldau("tenant create red --save missing/red.properties", Exit.ERROR)
    assert (Path("taken").read_text(), tenants.tenant_names(site.root)) == ("mine", ["blue"])
    assert "tenant blue already exists" in moldau("tenant create blue --save new", Exit.ERROR)
    assert "blue/admin already exists" in moldau("tenant alter blue --save new", Exit.ERROR)
    assert moldau.json("tenant alter blue --save new --user second")["admins"] == ["User:admin", "User:second"]


def test_a_saved_login_names_every_broker(moldau: Shell, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    first = split_address(site.root.bootstrap)
    second = ("127.0.0.1", free_port())

    class TwoBrokers(BrokerPool):
        def nodes(self) -> dict[int, tuple[str, int]]:
            return {1: first, 2: second}

    monkeypatch.setattr(tenant_login, "BrokerPool", TwoBrokers)
    monkeypatch.setattr(tenant_login, "describe_broker_configs", lambda *_: [])
    moldau("tenant create red --save red.properties")
    assert f"bootstrap.servers={site.root.bootstrap},127.0.0.1:{second[1]}\n" in Path("red.properties").read_text()


@pytest.mark.slow
def test_a_rerun_completes_an_interrupted_creation(moldau: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    line = "tenant create red --groups 3 --save red.properties"
    with monkeypatch.context() as patch:
        patch.setattr(users, "set_password", broken)
        assert "run this command again" in moldau(line, Exit.TIMEOUT)
    assert "replacing red.properties" in moldau(line)
    moldau("tenant describe red --command-config red.properties")
    saved = Path("red.properties").read_text()
    assert "already exists" in moldau(line, Exit.ERROR)
    assert Path("red.properties").read_text() == saved


@pytest.mark.slow
def test_a_platform_file_declares_tenants_and_takes_a_saved_login(moldau: Shell, site: Site) -> None:
    def up(text: str) -> None:
        file = parse_platform("platform.toml", tomllib.loads(text), (), {})
        apply_resources(Connection.build(file.bootstrap, "", overrides=file.client), file.resources, ())

    up('[client]\nconfig = "root.properties"\n[tenants.red]\ngroups = 4')
    assert moldau.json("tenant alter red --save red.properties")["limits"]["groups"] == 4
    up('[client]\nconfig = "red.properties"\n[topics.orders]')
    assert Admin(site.root).has_topic("red.orders")
    with pytest.raises(ConfigError, match=r"client\.config: missing"):
        up('[client]\nconfig = "missing"')


@pytest.mark.slow
def test_delete_lists_asks_and_can_be_rerun(moldau: Shell, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    moldau("topic create blue.orders")
    listed = moldau("tenant delete blue", Exit.USAGE)
    assert "- topic blue.orders\n- user blue/admin\n" in listed
    assert tenants.describe_tenant(site.root, "blue").state == "active"
    with monkeypatch.context() as patch:
        patch.setattr(tenant_deletion, "_delete_topics", broken)
        assert "run this command again" in moldau("tenant delete blue --yes", Exit.TIMEOUT)
    assert tenants.describe_tenant(site.root, "blue").state == "deleting"
    moldau("tenant delete blue --yes")
    assert (moldau.json("tenant list"), moldau.json("topic list"), moldau.json("user list")) == ([], [], [])


@pytest.mark.slow
def test_keep_data_leaves_topics_and_offsets_but_no_access(moldau: Shell, site: Site) -> None:
    site.add_tenant("red")
    blue = Admin(site.connection("blue/admin"))
    blue.create_topic("orders", 1, 1, {})
    blue.commit("readers", {("orders", 0): 0})
    moldau("acl create allow User:blue/admin alter on cluster")  # it must not become a right on the real cluster
    moldau("tenant share blue orders --with red")
    assert "- topic" not in moldau("tenant delete blue --keep-data --yes")
    assert Admin(site.root).committed("blue.readers") == {("blue.orders", 0): 0}
    assert (moldau.json("acl list"), [each["user"] for each in moldau.json("user list")]) == ([], ["red/admin"])
    assert [(each["tenant"], each["shares"]) for each in moldau.json("tenant list")] == [("red", {})]


DECLARED = """
roles = [{tenant = "red", principal = "User:app", role = "reader", topics = ["orders"]}]
[tenants.red]
admins = ["admin"]
storage = "1GiB"
topic-max = {"retention.ms" = 604800000}
shares = [{topic = "orders", with = "blue", as = "red-orders"}]
[tenants.green]
[topics."red.orders"]
[users."red/admin"]
password = {generate = "red.password"}
"""


@pytest.mark.slow
def test_a_failure_says_that_the_address_of_a_saved_login_was_overridden(
    moldau: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    nobody = f"127.0.0.1:{free_port()}"
    assert "note:" not in moldau(f"user list -b {nobody} --timeout 0.2", Exit.TIMEOUT)
    monkeypatch.setenv("MOLDAU_BOOTSTRAP", nobody)
    assert f"{nobody} comes from MOLDAU_BOOTSTRAP" in moldau("user list --timeout 0.2", Exit.TIMEOUT)


@pytest.mark.slow
def test_prune_moves_the_name_of_a_share_that_apply_has_created(moldau: Shell, site: Site) -> None:
    file = Path("cluster.toml")
    declared = '[topics."red.a"]\n[topics."red.b"]\n[tenants.red]\nshares = [{topic = "a", with = "blue", as = "in"}]'
    file.write_text(declared)
    moldau("apply -f cluster.toml --yes")
    file.write_text(declared.replace('"a"', '"b"'))
    assert "add --prune" in moldau("apply -f cluster.toml --yes", Exit.ERROR)
    assert "- share blue in (was red.a)" in moldau("apply -f cluster.toml --prune --yes")
    assert tenants.describe_tenant(site.root, "blue").tenant.shares == {"in": "red.b"}
    file.write_text(declared.replace("shares =", "#"))
    moldau("apply -f cluster.toml --prune --yes")
    assert tenants.describe_tenant(site.root, "blue").tenant.shares == {}


@pytest.mark.slow
def test_apply_creates_exports_and_prunes_tenants(moldau: Shell, site: Site) -> None:
    file = Path("cluster.toml")
    file.write_text(DECLARED)
    assert "+ share blue red-orders = red.orders" in moldau("apply -f cluster.toml --yes")
    assert tenants.describe_tenant(site.root, "blue").tenant.shares == {"red-orders": "red.orders"}
    moldau("diff -f cluster.toml")
    assert "allow User:red/app read on topic red.orders" in moldau("export acls")
    moldau("tenant suspend green")
    for form in ("toml", "yaml", "json"):
        moldau(f"export --format {form}")
        assert "red-orders" in moldau.out
        Path(f"export.{form}").write_text(moldau.out)
        moldau(f"diff -f export.{form}")

    file.write_text(DECLARED.replace('storage = "1GiB"', "groups = 2").replace("shares =", "#"))
    moldau("apply -f cluster.toml --prune --yes")
    red, blue = (tenants.describe_tenant(site.root, name).tenant for name in ("red", "blue"))
    assert (red.limits.groups, red.limits.storage_bytes, blue.shares) == (2, None, {})

    file.write_text('[topics."red.orders"]')
    assert "its tenant red would be pruned" in moldau("apply -f cluster.toml --prune --yes", Exit.ERROR)
    moldau("tenant delete green --yes")
    moldau("tenant create green")  # not the one that `apply` created
    file.write_text("tenants = {}")
    moldau("apply -f cluster.toml --prune --yes")
    assert tenants.tenant_names(site.root) == ["blue", "green"]


@pytest.mark.slow
def test_prune_spares_the_users_acls_and_quotas_of_a_later_tenant(moldau: Shell) -> None:
    items = """
    acls = ["allow User:gold/app describe on cluster", "allow User:outsider read on topic gold.orders"]
    quotas = [{user = "gold/app", producer_byte_rate = 1000}]
    [users."gold/app"]
    password = {generate = "gold.password"}
    """
    Path("items.toml").write_text(items)
    Path("none.toml").write_text("topics = {}")
    moldau("tenant create gold")
    moldau("apply -f items.toml --yes")
    moldau("diff -f none.toml --prune", Exit.CHECK_FAILED)
    assert len([line for line in moldau.out.splitlines() if line.startswith("- ")]) == 4
    moldau("tenant delete gold --yes")
    moldau("tenant create gold")
    moldau("apply -f items.toml --set another --yes")
    moldau("apply -f none.toml --prune --yes")
    moldau("diff -f items.toml")


@pytest.mark.slow
def test_apply_checks_topics_against_the_limits_in_the_same_file(moldau: Shell, site: Site) -> None:
    def apply(limits: str, topic: str, expected: Exit = Exit.OK) -> str:
        Path("c.toml").write_text(f'[tenants.red]\n{limits}\n[topics."red.a"]\n[topics."red.b"]\n{topic}')
        return moldau("apply -f c.toml --yes", expected)

    bound = 'topic-max = {"retention.ms" = %s}'
    assert "limited to 2 partitions: it has 0, and the files add 3" in apply(
        "partitions = 2", "partitions = 2", Exit.ERROR
    )
    assert "retention.ms=-1 is above" in apply(bound % 1000, 'config = {"retention.ms" = -1}', Exit.ERROR)
    assert "replication.factor=1 is below" in apply(
        'topic-min = {"replication.factor" = 2}', "replicas = 1", Exit.ERROR
    )
    assert tenants.tenant_names(site.root) == ["blue"]

    apply(f"partitions = 2\n{bound % 1000}", "partitions = 1")
    apply(f"partitions = 3\n{bound % 2000}", 'partitions = 2\nconfig = {"retention.ms" = 2000}')
    apply("partitions = 1", "partitions = 2")  # a lower limit leaves existing topics alone
    apply('partitions = "unlimited"', "partitions = 3")
    moldau("diff -f c.toml")
    assert tenants.describe_tenant(site.root, "red").tenant.limits.partitions is None
    assert [len(each.partitions) for each in Admin(site.root).topics() if each.name == "red.b"] == [3]


def test_apply_rejects_a_bad_plan_before_it_changes_anything(moldau: Shell, site: Site) -> None:
    for text, problem in (
        ('[tenants.red]\nshares = [{topic = "orders", with = "blue"}]', "needs the topic red.orders"),
        ("[tenants.aa]\n[tenants.red]\ntopic-min = {nothing = 1}", "nothing is not a topic config"),
    ):
        Path("cluster.toml").write_text(text)
        assert problem in moldau("apply -f cluster.toml --yes", Exit.ERROR)
    assert tenants.tenant_names(site.root) == ["blue"]


@pytest.mark.slow
def test_apply_of_a_tenants_administrator_works_inside_the_tenant(moldau: Shell, site: Site) -> None:
    login = f"--command-config {site.properties('blue/admin', Path('blue.properties'))}"
    Path("team.toml").write_text(
        'acls = ["allow User:app read on topic orders"]\nquotas = [{user = "app", producer_byte_rate = 1000}]\n'
        '[topics.orders]\nconfig = {"retention.ms" = 1000}\n[users.app]\npassword = {generate = "app.password"}'
    )
    moldau(f"apply -f team.toml --yes {login}")
    moldau(f"diff -f team.toml {login}")
    site.add_tenant("red")
    moldau("topic create red.prices")
    moldau("tenant share red prices --with blue")
    exported = moldau(f"export {login}")
    assert ("[topics.orders]" in exported, "blue" in exported, "prices" in exported) == (True, False, False)
    assert "allow User:blue/app read on topic blue.orders" in moldau("export")
    Path("team.toml").write_text("[tenants.blue]\npartitions = 1000")
    moldau(f"apply -f team.toml --yes {login}", Exit.DENIED)
    Path("team.toml").write_text("topics = {}")
    moldau(f"apply -f team.toml --prune --yes {login}")
    left = tenant_deletion.tenant_contents(site.root, "blue")
    assert (left.topics, left.users, left.acls, left.quotas) == (["blue._moldau-applied"], ["blue/admin"], [], [])


@pytest.mark.slow
def test_creating_a_tenant_of_a_deleted_name_warns_until_its_logins_are_allowed(moldau: Shell) -> None:
    assert "warning" not in moldau("tenant create red")
    moldau("tenant delete red --yes")
    assert "moldau tenant alter red --external-logins" in moldau("tenant create red")
    assert "only SCRAM users" in moldau("tenant describe red")
    assert moldau.json("tenant alter red --external-logins")["external_logins"]

    Path("red.toml").write_text("[tenants.red]\nexternal-logins = false\n")
    moldau("apply -f red.toml --yes")
    assert not moldau.json("tenant describe red")["external_logins"]
    assert "external-logins" in moldau("export tenants")


@pytest.mark.slow
def test_no_acl_is_advised_for_a_change_of_a_shared_topic(
    moldau: Shell, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    moldau("tenant create red --save red.properties")
    moldau("topic create blue.orders")
    moldau("tenant share blue orders --with red")
    Path("input").write_text("one\n")
    with open("input") as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        for command in ("produce orders", "topic delete orders --yes"):
            error = moldau(f"{command} --command-config red.properties", Exit.DENIED)
            assert "can only be read" in error
            assert "acl create" not in error
    red = Connection.build(None, site.root.bootstrap, Path("red.properties").read_text())
    with pytest.raises(KafkaException, match=r"write on topic orders\. Topic orders is shared"):
        require_permissions(red, [RequiredAcl("write", "topic", "orders")])
