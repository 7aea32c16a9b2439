"""A mirror copies ACLs and group configs, and keeps tenants apart."""

import pytest

from moldau.client.admin import tenants
from moldau.client.admin.acls import acls, create_acls, delete_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import TOPIC_RESOURCE, describe_configs
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.config import Connection
from moldau.client.consumer.position_check import forced_epochs
from moldau.client.groups.group_configs import own_group_configs
from moldau.client.mirrors.mirror_admin import alter_mirror, mirror_names, mirror_settings
from moldau.client.net.broker_pool import BrokerPool
from moldau.connect.runtime.mirrored_topics import require_not_mirrored
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.mirrors import SUBJECT_NAMES
from moldau.security.acl import AclFilter
from moldau.security.acl_text import parse
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.in_process import run_with_files
from tests.support.mirrors import (
    NAME,
    mirror_control,
    promote_mirror,
    schema_record,
    start_mirror,
    wait_until_caught_up,
)
from tests.support.security.login_relay import LoginRelay
from tests.support.tenants import OF_PROCESSES, PASSWORD, ROOT, Site
from tests.support.waiting import TIMEOUT_S, wait_until
from tests.support.wire.batches import build
from tests.support.wire.share_member import call, configure_group, progress, reset_offset
from tests.support.wire.simple_requests import new_topic, produce

pytestmark = pytest.mark.external

SHARE_SETTINGS = {"share.delivery.count.limit": "3"}
OPEN = {"allow.everyone.if.no.acl.found": "true"}


@pytest.fixture
def site(tmp_path, request):
    """Return a function that starts a broker with an authorizer. Its PLAINTEXT listener has a super user."""

    def start(settings=None):
        port = free_port()
        defaults = {**OF_PROCESSES, "share.coordinator.state.topic.num.partitions": "1"}
        broker = ThreadedBroker(tmp_path / str(port), defaults | (settings or {}))
        broker.more_listeners.append(f"SASL_PLAINTEXT://127.0.0.1:{port}")
        request.addfinalizer(broker.__enter__().stop)
        return Site(broker, [port])

    return start


def fill(source, user=ROOT):
    """Create the topic `orders`, and the share group `jobs` at its offset 2."""
    with source.wire(user) as wire:
        topic = new_topic(wire, name="orders")
        produce(wire, topic, build([b"order"] * 5))
        call(wire, FindCoordinatorRequest(coordinator_keys=["jobs"]))
        assert reset_offset(wire, "jobs", topic, 2) == 0
        configure_group(wire, "jobs", SHARE_SETTINGS)
    return topic


def assert_filled(target, user):
    with target.wire(user) as wire, BrokerPool(target.connection(user)) as brokers:
        assert progress(wire, "jobs") == {("orders", 0): (2, 3)}
        assert own_group_configs(brokers.any, ["jobs"]) == {"jobs": SHARE_SETTINGS}


def test_acls_follow_the_source_without_touching_local_ones_or_locking_anybody_out(site):
    old, new = site(), site()
    local, revoked, late, *on_cluster = everything = parse(
        "allow User:local read on topic orders\nallow User:ann read on topic orders\nallow User:bo read on group g\n"
        "allow User:* alter on cluster\ndeny User:eve alter on cluster"
    )
    create_acls(old.root, everything)
    create_acls(new.root, [local])
    start_mirror(new.root, old.server.bootstrap)
    assert "could lock out" in str(wait_until_caught_up(new.root).notes)
    assert set(acls(new.root)) == {local, revoked, late}

    delete_acls(old.root, [AclFilter(*acl) for acl in (local, revoked, *on_cluster)])
    promote_mirror(new.root)
    assert set(acls(new.root)) == {local, late}

    delete_acls(new.root, [AclFilter(*late)])
    start_mirror(old.root, new.server.bootstrap)
    assert "were revoked: allow User:bo" in str(wait_until_caught_up(old.root).notes)


def test_selected_topics_bring_no_other_rights_and_missing_rights_are_reported(site):
    old, new = site({"super.users": f"User:{ROOT}"}), site()
    fill(old)
    rights = "read on topic *", "describe-configs on topic *", "describe on group *"
    reader = "".join(f"allow User:ANONYMOUS {right}\n" for right in rights)
    create_acls(old.root, parse(reader + "allow User:bo read on topic other\nallow User:bo read on group g"))
    start_mirror(new.root, old.server.bootstrap, {"topics": "orders", "sync.acls": "false"})
    assert "describe-configs on them): jobs" in str(wait_until_caught_up(new.root).notes)
    with mirror_control(new.root) as control:
        control.alter({"sync.acls": "true"})
    assert "the source hides its ACLs" in str(wait_until_caught_up(new.root).notes)

    create_acls(old.root, parse("allow User:ANONYMOUS describe on cluster"))
    wait_until_caught_up(new.root)
    assert set(acls(new.root)) == set(parse(reader.replace("topic *", "topic orders")))

    with mirror_control(new.root) as control:
        assert "aborted records" in str(control.status().notes)
        create_acls(old.root, parse("allow User:ANONYMOUS describe-configs on group *"))
        wait_until(lambda: "aborted records" not in str(control.status().notes), "the new right is noticed")
        delete_acls(old.root, [AclFilter(*acl) for acl in parse("allow User:ANONYMOUS describe on cluster")])
        wait_until(lambda: "set sync.acls=false" in str(control.status().problems), "stale copies are a problem")


def test_a_source_that_hides_a_topics_configs_changes_none_here(site):
    old = site({"super.users": f"User:{ROOT}"})
    new = site()
    Admin(old.root).create_unless_exists("orders", 1, 1, {"retention.ms": "7000000"})
    reading, describing = parse("allow User:* read on topic *\nallow User:* describe-configs on topic *")

    def retention(*, is_hidden):
        assert ("hides the settings" in str(wait_until_caught_up(new.root).notes)) == is_hidden
        return next(row.value for row in Admin(new.root).topic_configs("orders") if row.name == "retention.ms")

    create_acls(old.root, [reading])
    start_mirror(new.root, old.server.bootstrap)
    assert retention(is_hidden=True) == "-1"
    create_acls(old.root, [describing])
    assert retention(is_hidden=False) == "7000000"
    delete_acls(old.root, [AclFilter(*describing)])
    assert retention(is_hidden=True) == "7000000"


def test_a_tenant_moves_into_another_tenant_that_cannot_see_the_mirror(site, request):
    old = site()
    new = site()
    relay_port = free_port()
    old.add_tenant("blue")
    topic = fill(old, "blue/admin")
    rights = parse("allow User:* read on topic *\nallow User:ann alter on cluster")
    create_acls(old.connection("blue/admin"), rights)
    old.server.stop()
    relayed = f"127.0.0.1:{relay_port}"
    old.server.configs["advertised.listeners"] = f"PLAINTEXT://{old.server.bootstrap},SASL_PLAINTEXT://{relayed}"
    old.server.start()
    request.addfinalizer(LoginRelay(relay_port, old.listeners[0].port, "blue/admin", PASSWORD).close)
    new.add_tenant("red")
    start_mirror(new.root, relayed, {"tenant": "red"})

    assert wait_until_caught_up(new.root).notes == []
    assert set(acls(new.connection("red/admin"))) == set(rights)
    assert len(acls(new.root)) == len(rights)
    for keep_data in (False, True):
        with pytest.raises(KafkaError, match="Promote the mirror first"):
            delete_tenant(new.root, "red", keep_data=keep_data)
    assert_filled(new, "red/admin")
    with new.wire("red/admin") as wire, BrokerPool(new.connection("red/admin")) as brokers:
        assert "until a mirror is promoted" in produce(wire, topic, build([b"late"])).error_message
        assert repr(NAME) not in str(describe_configs(brokers.any, TOPIC_RESOURCE, ["orders"], None))
        assert mirror_names(brokers) == []
        with pytest.raises(KafkaError):
            mirror_settings(brokers, NAME)
        with pytest.raises(KafkaError):
            alter_mirror(brokers, NAME, {"state": "stopping"})


@pytest.mark.parametrize("is_promoted", [False, True])
def test_only_the_sources_tenants_can_be_created_over_copies(site, is_promoted):
    old, new = site(), site()
    old.add_tenant("red")
    fill(old, "red/admin")
    create_acls(old.connection("red/admin"), parse("allow User:ann read on topic *\nallow User:ann alter on cluster"))
    with old.wire(ROOT) as wire:
        new_topic(wire, name="sales.secret")
    start_mirror(new.root, old.server.bootstrap)
    assert "run `moldau apply`: red" in str(wait_until_caught_up(new.root).notes)
    assert [acl.name for acl in acls(new.root)] == ["red."]
    if is_promoted:
        promote_mirror(new.root)

    with pytest.raises(KafkaError, match="overlaps"):
        new.add_tenant("sales")
    new.add_tenant("red")
    new.add_tenant("blue")
    tenants.share_topic(new.root, "red", "orders", "blue")
    assert_filled(new, "red/admin")
    if not is_promoted:
        wait_until_caught_up(new.root)
        assert set(acls(new.root)) == set(acls(old.root))
        with pytest.raises(KafkaError, match="Delete the tenant at the source"):
            delete_tenant(new.root, "red")


def test_an_open_cluster_copies_a_tenants_topics_only_once_the_tenant_exists(site):
    old, new = site(), site(OPEN)
    old.add_tenant("red")
    fill(old, "red/admin")
    start_mirror(new.root, old.server.bootstrap)
    with mirror_control(new.root) as control:
        wait_until(lambda: "tenants first: red.orders" in str(control.status().problems), "the topic is reported")
        assert control.status().partitions == []
    new.add_tenant("red")
    wait_until_caught_up(new.root)
    assert_filled(new, "red/admin")


def test_a_local_tenant_gets_no_topics_and_no_readers_from_a_source_that_lacks_it(site):
    old, new = site(), site({"moldau.mirror.protect.local.tenants": "true"})
    new.add_tenant("sales")
    for name in ("orders", "sales.secret"):
        Admin(old.root).create_unless_exists(name, partitions=1, replication_factor=1, configs={})
    rights = "ann read on topic *", "bo read on topic sales.own", "sales/eve alter on cluster", "cy alter on cluster"
    create_acls(old.root, parse("\n".join(f"allow User:{right}" for right in rights)))
    start_mirror(new.root, old.server.bootstrap)
    wait_until(lambda: acls(new.root), "the ACLs are copied")
    assert not Admin(new.root).has_topic("sales.secret")
    assert set(acls(new.root)) == set(parse("allow User:ann read on topic orders"))
    with mirror_control(new.root) as control:
        wait_until(lambda: "--tenant: sales.secret" in str(control.status().problems), "the topic is reported")


def test_a_local_tenant_gets_no_groups_from_a_source_that_lacks_it(site):
    old, new = site(), site()
    new.add_tenant("sales")
    topic = fill(old)
    with old.wire(ROOT) as wire:
        assert reset_offset(wire, "sales.jobs", topic, 2) == 0
        configure_group(wire, "sales.jobs", SHARE_SETTINGS)
    start_mirror(new.root, old.server.bootstrap)
    assert "would own them: sales.jobs" in str(wait_until_caught_up(new.root).notes)
    assert_filled(new, ROOT)
    with new.wire(ROOT) as wire, BrokerPool(new.root) as brokers:
        assert not progress(wire, "sales.jobs")
        assert not own_group_configs(brokers.any, ["sales.jobs"]).get("sales.jobs")


@pytest.mark.parametrize("is_from_other_mirror", [False, True])
def test_a_promoted_mirror_gives_a_new_tenant_no_topics_of_others(site, is_from_other_mirror):
    old, new = site(), site()
    old.add_tenant("red")
    with old.wire("red/admin") as wire:
        topic = new_topic(wire, name="orders")
    start_mirror(new.root, old.server.bootstrap)
    wait_until_caught_up(new.root)
    promote_mirror(new.root)
    with BrokerPool(new.root) as brokers:
        stored = mirror_settings(brokers, NAME)
    if is_from_other_mirror:
        other = site()
        Admin(other.root).create_unless_exists("red.secret", partitions=1, replication_factor=1, configs={})
        start_mirror(new.root, other.server.bootstrap, name="other")
        wait_until_caught_up(new.root, name="other")
        promote_mirror(new.root, name="other")
    else:
        new.add_tenant("red")
        delete_tenant(new.root, "red", keep_data=True)
    with pytest.raises(KafkaError, match="overlaps"):
        new.add_tenant("red")
    assert stored["status.awaits.tenant." + topic.id.hex()] == "red"


def test_a_reader_notices_a_copy_and_each_forced_promotion_in_a_chain(site):
    source = site()
    epochs = {}
    Admin(source.root).create_unless_exists("orders", partitions=1, replication_factor=1, configs={})
    create_acls(source.root, parse("allow User:ANONYMOUS read on topic orders"))
    for is_last in (False, True):
        target = site({"super.users": f"User:{ROOT}"} if is_last else {})
        reader = Connection(target.server.bootstrap, {"bootstrap.servers": target.server.bootstrap})
        start_mirror(target.root, source.server.bootstrap)
        wait_until_caught_up(target.root)
        with pytest.raises(ConfigError, match="orders is a read-only copy"):
            require_not_mirrored(Admin(reader), ["orders", "denied"], "")
        assert forced_epochs(reader, ["orders"]) == epochs
        promote_mirror(target.root, force=True)
        inherited = epochs.get("orders", 0)
        epochs = forced_epochs(reader, ["orders"])
        source = target
        assert epochs["orders"] > inherited


def test_a_team_is_told_why_it_cannot_write_and_gets_its_subjects_acls(site, tmp_path):
    old = site()
    new = site()
    for name in ("orders", "_schemas"):
        Admin(old.root).create_unless_exists(name, partitions=1, replication_factor=1, configs={})
    rights = parse("allow User:ann write on topic orders\nallow User:ann read on topic co/price.proto")
    create_acls(old.root, [*rights, *parse("allow User:ann create on topic prefixed other-")])
    new.add_tenant("red")
    new.add_user("red/ann")
    start_mirror(new.root, old.server.bootstrap, {"tenant": "red", "topics": "orders", "schemas.subjects": "co/.*"})
    wait_until_caught_up(new.root)
    for user, command in [
        ("ann", "produce"),
        ("admin", "produce"),
        ("admin", "topic describe"),
        ("admin", "topic delete --dry-run"),
    ]:
        login = new.properties(f"red/{user}", tmp_path / user)
        _, out, err = run_with_files([*command.split(), "orders", "--command-config", login], {}, b"late\n")
        assert "the cluster's operator" in err + out.decode()

    producer = old.root.producer({"enable.idempotence": False})
    key, value = schema_record("co/price.proto", 1)
    producer.produce("_schemas", value, key)
    assert producer.flush(TIMEOUT_S) == 0
    promote_mirror(new.root)
    assert set(acls(new.connection("red/admin"))) == set(rights)
    with mirror_control(new.root) as control:
        (note,) = (note for note in control.status().notes if "prefixed red.other-" in note)
    assert note.startswith("at the promotion")


def test_only_nodes_report_a_mirrors_subjects(site):
    new = site()
    new.add_tenant("red")
    new.add_user("node")
    new.add_user("op")
    create_acls(
        new.root, parse("allow User:node cluster-action on cluster\nallow User:op alter,alter-configs on cluster")
    )
    start_mirror(new.root, site().server.bootstrap)
    report = {SUBJECT_NAMES: "[]"}
    with BrokerPool(new.connection("node")) as brokers:
        alter_mirror(brokers, NAME, report)
    for user, settings in [("op", report), ("red/admin", report), ("node", report | {"topics": "a"})]:
        with (
            BrokerPool(new.connection(user)) as brokers,
            pytest.raises(KafkaError, match=r"(?i)authoriz|not available to a tenant"),
        ):
            alter_mirror(brokers, NAME, settings)
