"""Which topics are copies of a topic, according to their declarations."""

from moldau.client.audit.copies import TopicSources
from moldau.core.protocol.derivations import copy_of, encode_item


def declared(topic, source):
    return encode_item(topic, copy_of(source, topic))


def test_copies_are_found_through_shares_and_cycles():
    sources = TopicSources()
    sources.add("red.orders", "R", declared("orders", "view"))
    sources.add("red.view", "V", declared("view", "orders"))
    sources.add("blue.copy", "C", encode_item("copy", copy_of("alias", "copy") | copy_of("@V", "alias")))
    sources.add("blue.view", "B", declared("view", "orders"))
    assert sources.copies_of("red.orders") == {"red.view", "blue.copy"}
    assert sources.copies_of("blue.orders") == {"blue.view"}
    assert sources.uncertain() == set()


def test_a_declaration_cannot_make_another_topic_a_copy():
    sources = TopicSources()
    sources.add("blue.own", "B", encode_item("own", copy_of("/red.orders", "/red.items")))
    assert sources.copies_of("red.orders") == {"blue.own"}


def test_topics_after_a_damaged_declaration_are_uncertain():
    sources = TopicSources()
    sources.add("view", "V", "not an item")
    sources.add("deep", "D", declared("deep", "view"))
    assert sources.uncertain() == {"view", "deep"}
