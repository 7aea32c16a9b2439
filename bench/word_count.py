"""Word count from topic to topic, beside Pathway.

As in Pathway's published benchmark, each JSON record has one of 5,000 random words of seven letters. Both sides get the
same batches as a backlog, and commit every 100 ms. Each run has a new broker and a new process, and every count is
checked.
"""

from __future__ import annotations

import random
from collections import Counter
from itertools import cycle, islice
from string import ascii_lowercase

from bench.figures import Better, Figure
from bench.rows import Measured, Scale
from bench.sides import Side
from bench.views.events import BEGIN_MS, Table
from bench.views.rows import PEER
from bench.views.running import command, warm_view
from bench.views.workload import Phase, Workload
from moldau.core.protocol.batch import Record, build_batch

DICTIONARY_WORDS = 5_000
WORD_LETTERS = 7
BATCH_RECORDS = 10_000  # as in librdkafka
WARM_UP_BATCHES = 10


class WordCount:
    """Measures the words that a warm program counts per CPU second."""

    name = "streams-word-count"
    own_brokers = True

    def __init__(self) -> None:
        self.figures = (Figure("word count over JSON: words", "words/CPU s", "synced", Better.HIGHER, PEER),)
        self._workload: Workload | None = None

    def close(self) -> None:
        self._workload = None

    def warm_up(self, side: Side, scale: Scale) -> None:
        self._workload = self._workload or generate(scale.bulk_bytes // 1000 // BATCH_RECORDS)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        assert self._workload is not None
        _, backlog = self._workload.phases
        with warm_view(command(side.name, "Python"), self._workload, side.broker.directory) as view:
            used = view.catch_up(backlog)
        return Measured({self.figures[0]: backlog.changes / used.cpu_seconds}, used)


def generate(batches: int) -> Workload:
    """Return a warm-up and a backlog of this many batches. The backlog repeats the batches of the warm-up."""
    chance = random.Random(0)
    counts = Counter[str]()
    dictionary = ["".join(chance.choices(ascii_lowercase, k=WORD_LETTERS)) for _ in range(DICTIONARY_WORDS)]
    texts = [chance.choices(dictionary, k=BATCH_RECORDS) for _ in range(WARM_UP_BATCHES)]
    encoded = [("words", _batch(words)) for words in texts]
    phases = []
    for size in (WARM_UP_BATCHES, batches):
        for words in islice(cycle(texts), size):
            counts.update(words)
        expected = [{"word": word, "n": n} for word, n in counts.items()]
        phases.append(Phase(size * BATCH_RECORDS, list(islice(cycle(encoded), size)), expected))
    return Workload("word-count", [Table("words", {"word": "VARCHAR"}, [])], phases)


def _batch(words: list[str]) -> bytes:
    records = [Record(at, BEGIN_MS, None, b'{"word": "%s"}' % word.encode()) for at, word in enumerate(words)]
    return build_batch(records, compression="lz4")
