"""Rights, tenants and masks on the PostgreSQL port of a platform that logs in as a super user."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import msgspec
import psycopg
import pytest

from moldau.cli import main
from moldau.client.admin import acls, users
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import LoginFailed
from moldau.client.net.user_logins import LoginTarget
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.store import VIEW_CONFIG
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.security import acl_text
from moldau.security.acl import AclFilter, AclOperation
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.postgres.backend import Backend
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.logins import RECHECK_S, QueryLogin
from tests.support.apps.platform_project import Project
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.security import certificates
from tests.support.security.sasl_logins import SHA256
from tests.support.tenants import PASSWORD, tenant_broker
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.external, pytest.mark.old_defaults]  # `postgres-defaults` is for DuckDB's dialect

COLUMNS = {"shop": "VARCHAR", "email": "VARCHAR"}
VIEW = ViewDeclaration(
    program="",
    name="orders",
    topic="orders",
    topic_id="",
    kind=ViewKind.UPDATING,
    columns=COLUMNS,
    key=("shop",),
    has_row_keys=True,
)
PLATFORM = """
[client]
config = "root.properties"
[console]
masking = "masking.toml"
[sql]
listener = 0
certificate = "tls/broker.pem"
max-rows = 1000
postgres-defaults = true
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with tenant_broker(tmp_path_factory.mktemp("broker"), SMALL_INTERNAL_TOPICS) as site:
        site.add_user("red/nobody")
        for tenant in ("red", "blue"):
            connection = site.connection(f"{tenant}/admin")
            config = {VIEW_CONFIG: msgspec.json.encode(VIEW).decode()} if tenant == "red" else {}
            Admin(connection).create_replicated_topic("orders", 1, -1, config)
            producer = connection.producer({})
            producer.produce("orders", json.dumps({"shop": tenant, "email": "ann@example.org"}), tenant)
            assert producer.flush(30) == 0
        yield site


@pytest.fixture(scope="module")
def query(site, tmp_path_factory):
    project = Project(directory := tmp_path_factory.mktemp("platform"), PLATFORM)
    site.properties("root", directory / "root.properties")
    (directory / "masking.toml").write_text('[[mask]]\ntopics = ["red.orders"]\nvalue = ["email"]')
    defaults = {"password": PASSWORD, "sslmode": "verify-full", "sslrootcert": certificates.Site(directory / "tls").ca}

    def query(user, text, **options):
        with psycopg.connect(f"{project.addresses['sql']}/moldau", user=user, **defaults | options) as client:
            if text.startswith("COPY"):
                with client.cursor().copy(text) as copy:
                    return list(copy.rows())
            return client.execute(text).fetchall()

    with project.cleaned_up():
        project.start("--without", "console")
        assert f"ready: SQL {project.addresses['sql']}" in project.output
        assert '`dialect = "postgres"`' in project.output
        assert 'The set defaults = "0.7" avoids this' in project.output
        yield query
        assert project.stop() == 0
        assert "Traceback" not in project.output


def test_a_tenant_sees_only_its_own_topics(query):
    assert query("blue/admin", "SELECT shop, email FROM orders") == [("blue", "ann@example.org")]
    assert query("blue/admin", "SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == [("orders",)]
    with pytest.raises(psycopg.errors.UndefinedTable):
        query("blue/admin", 'FROM "red.orders"')


def test_a_session_starts_with_the_servers_defaults_and_can_override_them(query):
    text = "SELECT n / 2 FROM (VALUES (7), (NULL)) t(n) ORDER BY n DESC"
    assert query("blue/admin", text) == [(None,), (3,)]
    assert query("blue/admin", text, options="-c integer_division=off") == [(None,), (3.5,)]


def test_the_consoles_masks_apply(query):
    assert query("red/admin", "SELECT shop, email FROM orders") == [("red", "•••")]
    assert query("red/admin", "FROM orders WHERE email LIKE 'ann%'") == []
    assert "example" not in str(query("red/admin", "FROM records('orders')"))


def test_rights_masks_and_limits_apply_to_copy(query):
    assert query("red/admin", "COPY orders TO STDOUT") == [("red", "•••")]
    with pytest.raises(psycopg.errors.UndefinedTable):
        query("blue/admin", 'COPY "red.orders" TO STDOUT')
    with pytest.raises(psycopg.ProgrammingError, match="orders"):
        query("red/nobody", "COPY orders TO STDOUT")
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="--max-rows"):
        query("red/admin", "COPY (FROM range(1001)) TO STDOUT")


def test_a_user_reads_a_view_only_while_an_acl_allows_it(query, site):
    assert query("red/nobody", "SHOW TABLES") == []
    assert query("red/nobody", "SELECT relname FROM pg_class UNION SELECT attname FROM pg_attribute") == []

    def can_read():
        try:
            return query("red/nobody", "FROM orders") == [("red", "•••")]
        except psycopg.ProgrammingError:
            return False

    assert not can_read()
    admin = site.connection("red/admin")
    acls.create_acls(admin, acl_text.parse("allow User:nobody read,describe on topic orders"))
    wait_until(can_read, "the ACL applies")
    acls.delete_acls(admin, [AclFilter(operation=AclOperation.READ)])
    wait_until(lambda: not can_read(), "the cached rows are no longer served")


def test_a_topic_that_the_user_may_not_read_is_listed_without_columns(query, site):
    site.add_user("red/lister")
    admin = site.connection("red/admin")
    Admin(admin).create_replicated_topic("wages", 1, -1, {})
    producer = admin.producer({})
    producer.produce("wages", '{"wage": 1}')
    assert producer.flush(30) == 0
    acls.create_acls(admin, acl_text.parse("allow User:lister describe on topic wages"))
    columns = "SELECT relname, attname FROM pg_class LEFT JOIN pg_attribute ON attrelid = oid"
    wait_until(lambda: query("red/lister", columns) == [("wages", None)], "the ACL applies")


@pytest.mark.parametrize(
    ("options", "error"), [({"password": "wrong"}, "invalid credentials"), ({"sslmode": "disable"}, "TLS")]
)
def test_a_login_needs_the_password_and_tls(query, options, error):
    with pytest.raises(psycopg.OperationalError, match=error):
        query("root", "SELECT 1", **options)


def test_a_result_is_complete_or_an_error(query):
    assert len(query("red/admin", "FROM range(1000)")) == 1000
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="--max-rows"):
        query("red/admin", "FROM range(1001)")


def test_ten_simultaneous_queries_get_their_own_results(query):
    with ThreadPoolExecutor(10) as threads:
        results = threads.map(lambda panel: query("red/admin", f"SELECT {panel} FROM orders"), range(10))
    assert list(results) == [[(panel,)] for panel in range(10)]


def test_a_deleted_user_fails_the_next_check(site):
    site.add_user("red/gone")
    login = QueryLogin(site.connection("red/gone"), "red/gone")
    assert login.checked(lambda: 0).tenant == "red"
    users.delete_user(site.root, "red/gone", [SHA256])
    wait_until(lambda: "red/gone" not in [user.name for user in users.users(site.root)], "the user is deleted")
    with pytest.raises((LoginFailed, KafkaError)):
        login.checked(lambda: RECHECK_S)


def test_the_servers_own_certificate_is_no_login_for_clients(monkeypatch):
    target = LoginTarget("", Connection("", {"security.protocol": "ssl", "ssl.certificate.location": "operator.pem"}))
    monkeypatch.setattr(target, "mechanisms", tuple)
    with closing(Backend(target, SqlLimits(), MaskingRules())) as backend, pytest.raises(ConfigError, match="SASL"):
        backend.log_in("ann", "")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [(["--listen=0"], "need TLS"), (["--listen=0", "SELECT 1"], "no QUERY"), (["--max-rows=1"], "needs --listen")],
)
def test_the_command_rejects_options_that_do_not_fit(site, capsys, arguments, error):
    assert main.run(["sql", "-b", site.bootstrap, *arguments]) == 2
    assert error in capsys.readouterr().err
