"""What users write stays text: on every page that a link leads to, and in exports."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator
from contextlib import closing
from html import unescape
from urllib.parse import urlsplit

import pytest

from moldau.client.admin.acls import create_acls, delete_acls
from moldau.client.admin.quotas import alter_quotas
from moldau.client.admin.users import delete_user, set_password
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectClient
from moldau.console.forms import produce_form
from moldau.security.acl import AclBinding, AclFilter, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.security.sasl.scram import ScramMechanism
from moldau.serialization.registry_client import RegistryClient
from tests.console.pages.conftest import Full
from tests.support.scale import proving
from tests.support.wire.topic_admin import make_topic

MARK = "<img src=x onerror=alert(1)>"
EVIL = f"=1+1{MARK}\u202e\x1b[31m'\"</script>"
NAME = f"{MARK}'\""  # where control characters are refused
SCHEMA = '{"type":"record","name":"R","doc":"<img src=x onerror=alert(1)>\u202e","fields":[]}'
# Without the links from a record to its neighbours, which lead through the whole topic.
_LINK = re.compile(r'(?<!rel="prev" )(?<!rel="next" )(?:href|data-stream|data-chart)="([^"]+)"')
_SKIPPED = re.compile(r"sort=|since=\d+[mhd]|live|follow=")  # the same rows again, and streams without an end
_NUMBERS = re.compile(r"(?<==)\d+")
_MARKUP = re.compile(r"<img src=x")
_CONTROLS = re.compile(r"[\u202e\x1b]")
_FIELDS = re.compile(r"<textarea.*?</textarea>|<[^>]*>", re.S)  # what is sent back has to stay as it is


@pytest.fixture(scope="module")
def evil(full: Full) -> Iterator[Full]:
    """Somebody wrote markup, control characters and formulas wherever a cluster takes them; in the end all is gone."""
    connection = Connection.build(full.around.bootstrap, "")
    make_topic(full.around.bootstrap, "evil", 1)
    produce_form.send(connection, "evil", EVIL.encode(), EVIL.encode(), [(EVIL, EVIL.encode())])
    set_password(connection, NAME, "pw", [ScramMechanism.SCRAM_SHA_512])
    acl = AclBinding(
        AclResourceType.GROUP,
        NAME,
        PatternType.LITERAL,
        principal=f"User:{NAME}",
        host="*",
        operation=AclOperation.READ,
        permission=AclPermissionType.ALLOW,
    )
    create_acls(connection, [acl])
    entity = {"user": NAME, "client-id": NAME}
    alter_quotas(connection, entity, {"request_percentage": 10.0})
    connect = ConnectClient(full.around.connect)
    lines = {"topic": "lines", "file": f"/{MARK}"}
    # The first call imports all connectors. On a busy machine a page does not wait that long.
    ConnectClient(full.around.connect, timeout_s=120).plugins()
    connect.change("evil", {"connector.class": "tests.support.apps.connectors:Lines", **lines})
    with closing(RegistryClient(full.around.registry)) as registry:
        registry.register(f"{NAME}-value", SCHEMA)
        yield full
        registry.delete(f"{NAME}-value")
    connect.delete("evil")
    alter_quotas(connection, entity, {"request_percentage": None})
    delete_acls(connection, [AclFilter(*acl)])
    delete_user(connection, NAME, [ScramMechanism.SCRAM_SHA_512])


@pytest.mark.slow
def test_user_input_stays_text_on_every_linked_page(evil: Full) -> None:
    seen: set[str] = set()
    written: dict[str, str] = {}
    left = ["/c/here/overview", "/c/here/topics?internal=1", "/c/here/topics/evil/record?partition=0&offset=0"]
    left.append("/c/here/topics/evil/logs/line?partition=0&offset=0")
    while left:
        address = left.pop()
        parts = urlsplit(address)
        kind = address if proving() else _NUMBERS.sub("", address)  # one record of a topic stands for the others
        if parts.path.startswith("/static") or kind in seen or _SKIPPED.search(parts.query):
            continue
        seen.add(kind)
        answer = evil.web.client.get(address)
        assert answer.status_code < 500, address
        if answer.headers["content-type"] == "application/octet-stream":  # a record's bytes, which no browser renders
            assert answer.headers["content-disposition"].startswith("attachment;")
            assert answer.headers["x-content-type-options"] == "nosniff"
        elif "json" not in answer.headers["content-type"]:
            for text, wrong in ((answer.text, _MARKUP), (_FIELDS.sub("", answer.text), _CONTROLS)):
                if found := wrong.search(text):
                    written[address] = text[max(0, found.start() - 80) : found.end() + 20]
        left += [unescape(link) for link in _LINK.findall(answer.text) if link.startswith("/")]
    assert written == {}
    assert len(seen) > 50


@pytest.mark.slow
def test_exports_are_no_formulas(evil: Full) -> None:
    table = evil.web.get("/topics/evil/export?format=csv").source
    (row,) = csv.DictReader(io.StringIO(table))
    assert row["key"].startswith("'=1+1<img")
    assert "\x1b" not in table
    assert evil.web.get("/topics/evil/export").source.count("\\u001b") == 4
