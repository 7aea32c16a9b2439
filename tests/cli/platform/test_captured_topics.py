"""`up` knows the topics of captured tables before they have a record."""

import pytest

from moldau.cli.platform.parts.captured_topics import captured_topics

CAPTURE = {"database.hostname": "db", "topic.prefix": "shop", "table.include.list": "public.orders"}


@pytest.mark.parametrize(
    ("settings", "topics"),
    [
        (CAPTURE, ["shop.public.orders"]),
        (CAPTURE | {"table.include.list": r"a.b, a\.c,a.d.*,a.(e|f)"}, ["shop.a.b", "shop.a.c"]),
        (CAPTURE | {"topic.delimiter": "_"}, ["shop_public_orders"]),
        (CAPTURE | {"topic.creation.default.partitions": "6"}, []),
        ({"topic": "logs"}, []),
    ],
)
def test_only_tables_with_plain_names_and_default_topics_are_listed(settings, topics):
    assert captured_topics(settings) == topics
