"""The fast path for access logs gives the same values as parsing each line."""

from __future__ import annotations

import random
import sys
from collections import Counter
from datetime import UTC

import msgspec
import pytest

from moldau.connect.parsing.access_batches import AccessBatches
from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.records import Texts
from tests.support.line_parsers import NOW, parser_of
from tests.support.scale import seed_range

NOISE = [
    '"',
    "\\",
    '\\"',
    " ",
    "-",
    " - ",
    "[",
    "]",
    "\t",
    "\r",
    "\0",
    "\x1b[0m",
    "ä",
    "\u2028",
    "٣",
    "0",
    ":",
    ",",
    " HTTP/",
    "",
]


def line_of(rng: random.Random, damaged: float) -> str:
    pick = rng.choice
    line = (
        f"{pick(['192.0.2.1', '2001:db8::1', 'a:1'])} - {pick(['-', 'ann'])} "
        f"[{rng.randrange(1, 31):02}/Nov/2026:14:49:{rng.randrange(60):02} {pick(['+0000', '-0330'])}] "
        f'"GET /{pick(["", "käse", "a?b=c"])} HTTP/1.1" {pick([200, 404, 503])} {pick(["-", 0, 153])} '
        f'"{pick(["-", "", "https://example.org/"])}" "{pick(["-", "curl/8 (x)"])}"'
    ) + pick(["", "", ' "-" 0.003'])
    while rng.random() < damaged:
        at = rng.randrange(len(line) + 1)
        line = line[:at] + pick(NOISE) + line[at + pick([0, 0, 1, 1, 200]) :]
    return line


@pytest.mark.slow
@pytest.mark.parametrize("name", ["nginx", "apache", "auto"])
def test_the_fast_path_equals_the_plain_parser(name: str) -> None:
    for seed in seed_range("access_seeds", test=30, prove=1000):
        rng = random.Random(f"{name}{seed}")
        lines = [line_of(rng, [0, 0.05, 0.6][seed % 3]) for _ in range(30)]
        if seed % 10 == 0:
            lines[3] = lines[3][:-1] + '\n"'
        own = rng.choice([{}, {"file": 'a"b', "node": None}, {"client": "taken"}])
        fast_counts = Counter[str]()
        plain_counts = Counter[str]()
        fast = parser_of({"parser": name}, fast_counts)
        plain = parser_of({"parser": name}, plain_counts)
        expected = [plain.value(line, own, NOW) for line in lines]
        encoded = fast.encoded(Texts([line.encode() for line in lines]), own, NOW)
        assert (encoded, fast_counts) == (list(map(msgspec.json.encode, expected)), plain_counts), seed
        assert fast.values(lines, own, NOW) == expected, seed


def test_encoding_a_batch_leaks_none_of_its_fields() -> None:
    rng = random.Random(1)
    lines = [line_of(rng, 0) for _ in range(50)]
    file = f"access-{rng.random()}.log"
    references = sys.getrefcount(file)
    parser_of({"parser": "nginx"}, Counter()).encoded(lines, {"file": file}, NOW)
    assert sys.getrefcount(file) == references


def test_only_unusual_lines_fall_back_to_the_plain_parser() -> None:
    rng = random.Random(1)
    lines = [line_of(rng, 0) for _ in range(50)]
    lines[7], lines[20] = "other", lines[20].partition("HTTP/1.1")[0] + 'HTTP/1.1" 200 1 "-" "cut'
    lines[21] = 'off"'
    values, others = AccessBatches(TimestampParser(UTC, lambda: NOW)).convert(lines, {"file": "a"}, list)
    assert (len(values), others) == (47, [7, 20, 21])
