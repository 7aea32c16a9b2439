"""Finds masking rules that hide nothing because they misname their topic."""

from __future__ import annotations

from difflib import get_close_matches

from moldau.client.admin.metadata import all_topics
from moldau.client.admin.tenancy import other_name
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.captured_tables import by_sql_name, read_tables
from moldau.serialization.masks.origin_logins import OriginLogin
from moldau.serialization.masks.rules import MaskingRules

_SIMILARITY_MIN = 0.85


def find_misnamed_rules(rules: MaskingRules, connection: Connection) -> list[str]:
    """Describe each rule whose topic does not exist, but resembles a topic without a rule. May raise MoldauError.

    Other names are not reported, because their topics may be created later.
    """
    login = OriginLogin(connection)
    with BrokerPool(connection) as brokers:
        topics = all_topics(brokers)
        full_names = [login.prefix + topic for topic in topics]
        known = {*topics, *full_names, *(other_name(name, "", login.tenants) for name in full_names)}
        if not (unknown := [name for name in rules.names() if name not in known]):
            return []
        tables = by_sql_name(read_tables(brokers, topics).values())
    by_full_name = login.by_full_name(rules)
    unmasked = [topic for topic in topics if not by_full_name.of(login.prefix + topic)]
    of_tables = {".".join(name): [table.topic] for name, table in tables.items() if table.topic in unmasked}
    meant = {name: of_tables.get(name) or get_close_matches(name, unmasked, 1, _SIMILARITY_MIN) for name in unknown}
    return [
        f"the masking rule for {name} hides nothing, because there is no such topic. Did you mean {similar[0]}?"
        for name, similar in meant.items()
        if similar
    ]
