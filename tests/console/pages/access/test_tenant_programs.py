"""A shared console finds each tenant's programs in that tenant's range of addresses."""

from contextlib import contextmanager

import pytest

from moldau.client.pipeline.last_report import STATUS_DIR, LastReportFile
from moldau.client.pipeline.model import NodeState
from moldau.client.pipeline.parts import PartAddress
from moldau.client.pipeline.program_ranges import ProgramRange
from moldau.client.pipeline.reports import ProgramReport
from moldau.console.site import ConsoleOptions, TenantServices
from tests.client.pipeline.local_program import running_here
from tests.support.apps.shop_processes import BROKER, ShopProcess, fill_shop
from tests.support.brokers.ports import refusing_port
from tests.support.console.asgi_client import Web
from tests.support.console.sql_queries import run_query
from tests.support.tenants import PASSWORD, tenant_broker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = "/programs/show?program=sales"
TABLE = "/programs/table?program=sales&table=by-customer"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with tenant_broker(tmp_path_factory.mktemp("broker"), BROKER, plain=True) as started:
        yield started


@pytest.fixture(scope="module")
def reds_range(site, tmp_path_factory):
    """Run red's program, which has no logins of its own."""
    red = site.connection("red/admin")
    fill_shop(red)
    login = [f"-X{name}={value}" for name, value in red.settings.items() if name.startswith(("sasl.", "security."))]
    program = ShopProcess("sales", tmp_path_factory.mktemp("red"), red.bootstrap, *login)
    allowed = TenantServices(program_ranges=[ProgramRange.parse(program.url)])
    with running_here(program):
        with console(site, "red/admin", red=allowed) as web:
            wait_until(lambda: "ann@shop.test" in web.get(TABLE).text, "the rows")
        yield allowed


@contextmanager
def console(site, user, **tenant_services):
    with Web({"here": site.root}, ConsoleOptions(tenant_services=tenant_services)) as web:
        log_in(web, user)
        yield web


def log_in(web, user):
    web.client.cookies.clear()
    assert web.post("/login", {"user": user, "password": PASSWORD}).status == 200


def test_only_the_tenant_sees_the_tables_in_its_range(site, reds_range):
    site.add_user("red/nobody")
    with console(site, "red/admin", red=reds_range) as web:
        assert "ann@shop.test" in web.get(TABLE).text
        query = "SELECT DISTINCT email FROM program_table('sales', 'by-customer')"
        assert run_query(web, query)["rows"] == [["ann@shop.test"]]
        for user in ("blue/admin", "red/nobody", "root"):
            log_in(web, user)
            assert web.get(TABLE).status == 404, user


def test_a_program_outside_the_range_is_not_asked(site, reds_range):
    with refusing_port() as port:
        elsewhere = TenantServices(program_ranges=[ProgramRange.parse(f"http://127.0.0.1:{port}")])
        with console(site, "red/admin", red=elsewhere, blue=reds_range) as web:
            assert web.get(TABLE).status == 404
            assert f"advertises an address in http://127.0.0.1:{port}" in web.get(PROGRAM).text
    with console(site, "red/admin") as web:
        assert "--tenant-service red:program-range=URL" in web.get(PROGRAM).text


def test_a_tenant_does_not_get_the_last_report_of_an_operators_program_with_the_same_port(site, tmp_path, monkeypatch):
    monkeypatch.setenv(STATUS_DIR, str(tmp_path))
    with refusing_port() as port:
        LastReportFile(port).write(ProgramReport("payroll", NodeState.FAILED))
        programs = [PartAddress("", f"http://127.0.0.1:{port}")]
        options = ConsoleOptions(programs=programs, tenant_services={"blue": TenantServices(programs=programs)})
        with Web({"here": site.root}, options) as web:
            for user, sees in (("root", True), ("blue/admin", False)):
                log_in(web, user)
                assert ("payroll" in web.get("/programs").text) == sees
