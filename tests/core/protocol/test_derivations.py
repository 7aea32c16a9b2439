"""The format of the topic config `moldau.origins`."""

import random
import zlib
from base64 import urlsafe_b64encode

import pytest

from moldau.core.base.options import SHORT_MAX
from moldau.core.protocol.derivations import (
    KEY,
    UNKNOWN_SOURCE,
    VALUE,
    Derivation,
    computed_from,
    copy_of,
    decode_declaration,
    encode_item,
    item_to_append,
)

CONTACT = Derivation("view", "contact", "customers", "email")
HIDDEN = computed_from(UNKNOWN_SOURCE, "view")
# Version 0.7 wrote this declaration. Never change it.
SAMPLE = (
    "eNqrVirJL8hMVrJSKstMLVfSUUpJLcosSyzJzM8rVrKqhogC6eTS4pL83NQisGByfl5JYnKJklW0UmpuYmaOUmwtEAAA6dEa2Q=="
    ",eNpdjjEOgCAMRe_SmQFXr6IMBhtpjGKgaAzh7kYwEt36_mvaH4HtRhpa2AkPEDCio31gsquHNoIOnu2CLoOnaQ1bHvsgpWwMDmN"
    "23S9Q4glmPKu94TWWDbrqCqqURGny__05p4nPezelC_-2Pz8="
)


def appended(stored, wanted):
    return ",".join(filter(None, [stored, item_to_append("view", stored, wanted)]))


@pytest.mark.essential
def test_the_stored_sample_is_read():
    assert decode_declaration("view", SAMPLE) == {
        CONTACT,
        Derivation("view", KEY, "customers", "city"),
        *copy_of("signups", "customers"),
    }


def test_a_later_version_adds_only_what_is_new():
    first = appended("", [CONTACT])
    assert item_to_append("view", first, [CONTACT]) == ""
    city = CONTACT._replace(source_part="city")
    assert decode_declaration("view", item_to_append("view", first, [CONTACT, city])) == {city}
    assert decode_declaration("view", appended(first, [city])) == {CONTACT, city}


@pytest.mark.parametrize(
    ("writers_names", "reader", "source"),
    [
        (("view", "customers"), "red.view", "red.customers"),
        (("red.view", "red.customers"), "view", "customers"),
        (("red.view", "blue.customers"), "view", "/blue.customers"),
        (("view", "/blue.customers"), "red.view", "/blue.customers"),
        (("view", "@id"), "red.view", "@id"),
    ],
)
def test_names_follow_the_readers_name_for_the_topic(writers_names, reader, source):
    topic, written_source = writers_names
    item = encode_item(topic, [Derivation(topic, "a", written_source, "b")])
    assert decode_declaration(reader, item) == {Derivation(reader, "a", source, "b")}


def test_every_damaged_item_makes_the_source_unknown():
    item = encode_item("view", [CONTACT])
    cut = [item[:length] for length in range(1, len(item.rstrip("=")) - 1)]
    flipped = [item[:at] + ("A" if item[at] != "A" else "Q") + item[at + 1 :] for at in range(4, len(item) - 4)]
    foreign = [urlsafe_b64encode(zlib.compress(data)).decode() for data in (b"[]", b"{}", b" " * (2 << 20))]
    for text in (*cut, *foreign, "né", "{}"):
        assert decode_declaration("view", f"{item},{text}") == {CONTACT, *HIDDEN}, text
    # Compressed data has spare bits, so a change may also leave the content as it was.
    assert {decode_declaration("view", text) for text in flipped} - {frozenset([CONTACT])} == {frozenset(HIDDEN)}


def test_too_many_derivations_are_stored_as_their_sources():
    wide = [Derivation("view", f"a{one}", "customers", f"b{other}") for one in range(250) for other in range(250)]
    stored = appended("", wide)
    assert decode_declaration("view", stored) == computed_from("customers", "view")
    assert item_to_append("view", stored, wide) == ""
    assert decode_declaration("view", encode_item("view", wide)) == HIDDEN


def test_a_full_declaration_stays_within_the_limit_and_loses_no_source():
    names = random.Random(7)
    stored = ""
    for _ in range(200):
        row = Derivation("view", VALUE, names.randbytes(100).hex(), VALUE)
        stored = appended(stored, [row])
        declared = decode_declaration("view", stored)
        assert len(stored) <= SHORT_MAX
        assert row in declared or declared >= HIDDEN
    assert stored.endswith(f",{UNKNOWN_SOURCE}")
    assert stored.count(UNKNOWN_SOURCE) == 1
