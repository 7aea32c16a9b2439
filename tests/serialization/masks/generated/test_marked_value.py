"""A marked value in a masked column passes a random chain on a real broker. No page or query shows it."""

import json
import ssl
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from random import Random
from urllib.parse import urlencode

import psycopg
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.net.user_logins import LoginTarget
from moldau.console.site import ConsoleOptions, TenantServices
from moldau.serialization.masks import rules
from moldau.sql.postgres.backend import Backend
from moldau.sql.service.limits import SqlLimits
from tests.serialization.masks.generated.chains import ANALYST, Chain
from tests.serialization.masks.generated.marks import Mark, count_public_columns
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.console.asgi_client import Web
from tests.support.postgres_port import serving
from tests.support.scale import seed_range
from tests.support.security.certificates import Site
from tests.support.tenants import PASSWORD, ROOT, tenant_broker

pytestmark = pytest.mark.slow

SAMPLE_SEED = 5  # its chain has edits of programs with state, a share and a public column
QUERIES = (
    "SELECT * FROM topic('{}')",
    "SELECT * FROM latest('{}')",
    "SELECT _key, _value, _headers::VARCHAR FROM records('{}')",
    "SELECT error(string_agg(t::VARCHAR)) FROM topic('{}') t",  # the error message quotes all rows
)


class Visitor:
    """Looks at everything that the logged-in user gets from the console and the SQL port."""

    def __init__(self, web, port, mark):
        self._web = web
        self._port = port
        self._mark = mark
        self._csrf = web.csrf()
        self._notices = []
        port.add_notice_handler(lambda notice: self._notices.append(notice.message_primary))

    def page(self, path, **query):
        address = f"{path}?{urlencode(query)}"
        response = self._web.get(address)
        # A null cannot be downloaded, and a masked record cannot be sent again.
        assert response.status == 200 or path.endswith(("/download", "/produce")), f"{address}: {response.text}"
        return address, response.source

    def records(self, topic):
        """Return a topic's records as the console exports them."""
        response = self._web.get(f"/topics/{topic}/export?from=oldest&limit=1000")
        assert response.status == 200, response.text
        return [json.loads(line) for line in response.source.splitlines()]

    def of_topic(self, topic):
        """Yield each place that shows a topic's records, and its text."""
        path = f"/topics/{topic}"
        records = self.records(topic)
        yield f"{path}/export", str(records)
        if not records:
            return
        yield self.page(path)
        yield self.page(f"{path}/stream")
        yield self.page(f"{path}/logs/stream")
        yield self.page(f"{path}/export", format="raw")
        yield self.page(f"{path}/export", format="csv")
        if self._web.get(f"{path}/export?q={self._mark.text}").source:
            yield f"a search in {topic} matches", self._mark.text
        for record in records[0], records[-1]:
            place = {"partition": record["partition"], "offset": record["offset"]}
            yield self.page(f"{path}/record", **place)
            yield self.page(f"{path}/download", part="key", **place)
            yield self.page(f"{path}/download", part="value", **place)
        yield self.page(f"{path}/produce", **place)
        yield self.page(f"{path}/logs/line", **place)
        for query in QUERIES:
            yield from self.of_query(query.format(topic))

    def of_program(self, name, tables):
        """Yield each place that shows a program's errors and tables, and its text."""
        yield self.page("/programs/show", program=name)
        for table in tables:
            yield self.page("/programs/table", program=name, table=table)
            yield self._in_console(f"SELECT * FROM program_table('{name}', '{table}')")

    def of_query(self, query):
        yield self._in_console(query)
        try:
            result = self._port.execute(query).fetchall()
        except psycopg.Error as error:
            assert not self._port.broken
            result = error
        yield f"{query} on the port", f"{result} {self._notices}"

    def _in_console(self, query):
        return f"{query} in the console", self._web.post("/sql/run", {"q": query}, csrf=self._csrf).source


@contextmanager
def servers(site, chain, masking, directory):
    """Run a console and a SQL port that have an operator's login."""
    services = {tenant: TenantServices(programs=listeners) for tenant, listeners in chain.listeners.items()}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(Site(directory).broker)
    with (
        Web({"here": site.root}, ConsoleOptions(masking=masking, tenant_services=services)) as web,
        closing(Backend(LoginTarget("", site.root), SqlLimits(), masking)) as backend,
        serving(backend, tls) as url,
    ):
        yield web, url


def everything_shown(site, chain, web, url, mark, counts):
    """Yield each place and its text, for the analyst, the operator and each tenant's administrator."""
    for user in f"{chain.tenant}/{ANALYST}", ROOT, "red/admin", "blue/admin":
        web.client.cookies.clear()
        assert web.post("/login", {"user": user, "password": PASSWORD}).status == 200
        with psycopg.connect(url, user=user, password=PASSWORD, sslmode="require", autocommit=True) as port:
            for place, text in _shown_to(user, Visitor(web, port, mark), site, chain, counts):
                yield f"{user}: {place}", text


def _shown_to(user, visitor, site, chain, counts):
    tenant, _, name = user.rpartition("/")
    topics = [topic.name for topic in Admin(site.connection(user)).topics()]
    if name == ANALYST:
        assert topics == [chain.topic]
    for topic in topics:
        if name == "admin" and not topic.startswith("shared_"):  # the operator has looked at the other topics
            yield f"the export of {topic}", str(visitor.records(topic))
        else:
            yield from visitor.of_topic(topic)
    for program, tables in chain.tables[tenant] if name == "admin" else ():
        yield from visitor.of_program(program, tables)
    for path in "/overview", "/map", "/programs", "/topics", "/sql":
        yield visitor.page(path)
    shapes = {ANALYST: {chain.topic: chain.shape}, ROOT: chain.shapes}.get(name, {})
    for topic, shape in shapes.items():
        for value in [record["value"] for record in visitor.records(topic) if record["value"]][:1]:
            is_unmasked = isinstance(value, str) and value.startswith("{")  # such a value is exported as its text
            count_public_columns(shape, json.loads(value) if is_unmasked else value, counts)


def leaks(seed, directory, counts, *, follows_origins=True):
    """Build the chain of a seed, and yield each place that shows the mark."""
    print(f"chain {seed}")
    rng = Random(seed)
    mark = Mark(rng)
    with tenant_broker(directory / "broker", SMALL_INTERNAL_TOPICS, plain=True) as site, ExitStack() as stack:
        chain = Chain(rng, mark, site, stack, directory / "state")
        (directory / "masking.toml").write_text(chain.rules)
        masking = rules.read(str(directory / "masking.toml")).following_origins(follows_origins)
        web, url = stack.enter_context(servers(site, chain, masking, directory))
        with closing(everything_shown(site, chain, web, url, mark, counts)) as shown:
            for place, text in shown:
                counts["places"] += 1
                if found := mark.found_in(text):
                    yield f"{place}: {found}"


def test_the_mark_is_shown_nowhere_and_public_columns_are_visible(tmp_path):
    counts = Counter()
    assert list(leaks(SAMPLE_SEED, tmp_path, counts)) == []
    assert counts["visible"]
    assert not counts["hidden"]


def test_the_mark_is_found_if_masks_do_not_follow_origins(tmp_path):
    with closing(leaks(SAMPLE_SEED, tmp_path, Counter(), follows_origins=False)) as found:
        assert next(found, None)


@pytest.mark.prove
def test_many_chains_show_the_mark_nowhere(tmp_path):
    counts = Counter()
    for seed in seed_range("marked_value", test=3, prove=300):
        assert list(leaks(seed, tmp_path / str(seed), counts)) == [], f"chain {seed}"
    print(counts)
    assert counts["hidden"] <= 12 + counts["visible"] / 4  # one needless mask can reach all later topics of its chain
