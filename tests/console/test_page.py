"""What a page derives from its login."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from moldau.client.config import Connection
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.page import PageContext


def test_masks_still_match_a_tenants_topic_after_a_page_could_not_list_the_tenants(monkeypatch):
    monkeypatch.setattr("moldau.console.auth.sessions.visible_tenants", lambda _: None)
    monkeypatch.setattr("moldau.console.page.visible_tenants", lambda _: None)
    with ThreadPoolExecutor(1) as executor:
        login = ClusterLogin(SimpleNamespace(tls=False), Connection.build("127.0.0.1:1", ""), "", executor)
        assert PageContext.tenant_prefix(SimpleNamespace(login=login), "red.orders") == ""
        assert login.other_name("red.orders") == "orders"
