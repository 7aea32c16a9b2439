"""Seeded sequences in which three members fetch and acknowledge while records are produced.

Each step depends only on the seed and on earlier responses, so both brokers get the same requests until they differ.
"""

from __future__ import annotations

from functools import partial
from itertools import groupby
from random import Random

from moldau.core.coordinators.share.in_flight import ACCEPT, GAP, REJECT, RELEASE, RENEW
from tests.conformance.asking import Ask, register
from tests.conformance.sharing import Acknowledgement, Session, ShareGroup, acquired
from tests.support.scale import amount
from tests.support.wire.share_member import call

STEPS = 120
RECORDED_SEEDS = 10


class Sequence:
    def __init__(self, ask: Ask, seed: int) -> None:
        self.ask = ask
        self.random = Random(seed)
        self.has_small_window = seed % 2 == 1
        self.group = ShareGroup(
            ask,
            delivery_count_limit=2 + seed // 2 % 5,
            partition_max_record_locks=100 if self.has_small_window else 2000,
        )
        self.held: dict[Session, set[int]] = {}
        for name in "abc":  # once a member has a record, its later fetches need not wait for loading
            ask.fill(self.group.topic, 1)
            member = self.group.member(name)
            self.held[member] = set(acquired(member.fetch()))

    def run(self) -> None:
        steps = (self.produce, self.fetch, self.acknowledge, self.acknowledge_foreign)
        for step in self.random.choices(steps, (4, 8, 8, 1), k=STEPS):
            step(self.random.choice(list(self.held)))
        self.group.lag()

    def produce(self, _member: Session) -> None:
        self.ask.fill(self.group.topic, self.random.choice((1, 2, 5, 9, 30)))

    def fetch(self, member: Session) -> None:
        # Kafka applies these concurrently with the fetch, so they must not change what can be acquired.
        acknowledges = not self.has_small_window and self.random.random() < 0.3
        response = member.poll(
            self.random.choice((1, 3, 10, 500)),
            *(self.choose(member, (ACCEPT, REJECT)) if acknowledges else ()),
            batch_size=self.random.choice((1, 4, 500)),
            share_acquire_mode=self.random.randrange(2),
        )
        self.held[member].update(acquired(response))

    def acknowledge(self, member: Session) -> None:
        member.acknowledge(*self.choose(member, (ACCEPT, ACCEPT, REJECT, GAP, RENEW, *[RELEASE] * 7)))

    def acknowledge_foreign(self, member: Session) -> None:
        """An offset of another member, which fails the member's own acknowledgements too."""
        foreign = sorted(set().union(*self.held.values()) - self.held[member])
        if foreign:
            offsets = sorted({self.random.choice(foreign), *self.held[member]})
            response = call(member.wire, member.acknowledge_request(*((offset, offset, ACCEPT) for offset in offsets)))
            member.epoch += 1
            # The message says "offset" or "batch record", depending on the broker's data structures.
            self.ask.note("error code", response.responses[0].partitions[0].error_code)

    def choose(self, member: Session, kinds: tuple[int, ...]) -> list[Acknowledgement]:
        """Acknowledgements for all or some of the member's records."""
        share = self.random.choice((0.6, 1, 1))
        chosen = [offset for offset in sorted(self.held[member]) if self.random.random() < share]
        batches = []
        for _, consecutive in groupby(enumerate(chosen), lambda pair: pair[1] - pair[0]):
            offsets = [offset for _, offset in consecutive]
            types = self.random.choices(kinds, k=self.random.choice((1, len(offsets))))
            batches.append((offsets[0], offsets[-1], *types))
            self.held[member] -= {offset for index, offset in enumerate(offsets) if types[index % len(types)] != RENEW}
        return batches


def run(ask: Ask, seed: int) -> None:
    Sequence(ask, seed).run()


for _seed in range(max(RECORDED_SEEDS, amount("share_sequences", test=RECORDED_SEEDS, prove=100))):
    register(
        f"share_sequence_{_seed}",
        f"A share group's generated requests, from the seed {_seed}.",
        partial(run, seed=_seed),
        waits=True,
        recorded=_seed < RECORDED_SEEDS,
    )
