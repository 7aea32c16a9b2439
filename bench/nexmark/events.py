"""A seeded generator of Nexmark events, as frames with the fields of `values.py`.

Of every 50 events one is a person, three are auctions and 46 are bids. Half of the bids go to one hot auction, three
quarters come from one hot bidder, and three quarters of the auctions have one hot seller. Each hot key is replaced
after 100 new ids. The other keys are recent ids, or ids that do not exist yet.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import polars as pl
from numpy.typing import NDArray

BEGIN_MS = 1_700_000_000_000
PER_SECOND = 10_000  # events per second of event time

_ROUND = 50
_AUCTIONS_PER_ROUND = 3
_FIRST_ID = 1_000
_HOT_FOR = 100  # ids
_ACTIVE_PERSONS = 1_000
_OPEN_AUCTIONS = 100
_LEAD = 10  # ids that are referred to before they exist
_CHANNELS = 10_000
_HOT_CHANNELS = ("Google", "Facebook", "Baidu", "Apple")
_STATES = ("AZ", "CA", "ID", "OR", "WA", "WY")
_CITIES = ("Tucson", "Fresno", "Boise", "Salem", "Tacoma", "Casper", "Eugene", "Yuma")
_NAMES = [f"{a} {b}" for a in ("Ann", "Ben", "Eva", "Ian", "Mia", "Tom") for b in ("Berg", "Cole", "Novak", "Reed")]
_TEXTS = 4_096  # distinct values of a free text field

Integers = NDArray[np.int64]


def generate(
    events: int,
    *,
    seed: int = 0,
    per_second: float = PER_SECOND,
    disorder_ms: int = 0,
    begin_ms: int = BEGIN_MS,
    bids: bool = True,
) -> dict[str, pl.DataFrame]:
    """The topics `persons`, `auctions` and `bids`, each in the order of arrival.

    No event arrives after one that is more than `disorder_ms` newer.
    """
    random = _Random(seed)
    numbers = np.arange(events, dtype=np.int64)
    times = begin_ms + (numbers * 1000 / per_second).astype(np.int64)
    place = numbers % _ROUND
    is_person = place == 0
    is_bid = place > _AUCTIONS_PER_ROUND
    is_auction = ~is_person & ~is_bid
    open_ms = int(_OPEN_AUCTIONS * _ROUND / _AUCTIONS_PER_ROUND * 1000 / per_second)
    topics = {
        "persons": _persons(random, times[is_person]),
        "auctions": _auctions(random, numbers[is_auction] // _ROUND, times[is_auction], open_ms),
    }
    if bids:
        topics["bids"] = _bids(random, numbers[is_bid] // _ROUND, times[is_bid])
    if not disorder_ms:
        return topics
    return {
        topic: frame[np.argsort(frame["at"].to_numpy() + random.below(disorder_ms + 1, frame.height), kind="stable")]
        for topic, frame in topics.items()
    }


def json_values(frame: pl.DataFrame) -> list[bytes]:
    """The record value of each row."""
    return frame.write_ndjson().encode().splitlines()


class _Random:
    def __init__(self, seed: int) -> None:
        self._generator = np.random.default_rng(seed)

    def below(self, limit: int | Integers, size: int) -> Integers:
        return self._generator.integers(limit, size=size, dtype=np.int64)

    def choices(self, options: Sequence[str], size: int) -> pl.Series:
        return pl.Series(options).gather(self.below(len(options), size))

    def words(self, shortest: int, longest: int, size: int) -> list[str]:
        letters = self._generator.integers(ord("a"), ord("z") + 1, size * longest, dtype=np.uint8).tobytes().decode()
        lengths = shortest + self.below(longest - shortest + 1, size)
        return [letters[at * longest : at * longest + length] for at, length in enumerate(lengths.tolist())]

    def texts(self, shortest: int, longest: int, size: int) -> pl.Series:
        return self.choices(self.words(shortest, longest, _TEXTS), size)

    def prices(self, size: int) -> Integers:
        return np.rint(100 * 10 ** (6 * self._generator.random(size))).astype(np.int64)

    def ids(self, newest: Integers, recent: int, cold_one_in: int, hot_offset: int = 0) -> Integers:
        oldest = np.maximum(newest - recent + 1, 0)
        cold = oldest + self.below(newest + 1 + _LEAD - oldest, len(newest))
        hot = newest // _HOT_FOR * _HOT_FOR + hot_offset
        return _FIRST_ID + np.where(self.below(cold_one_in, len(newest)) == 0, cold, hot)


def _persons(random: _Random, times: Integers) -> pl.DataFrame:
    size = len(times)
    return pl.DataFrame(
        {
            "id": _FIRST_ID + np.arange(size),
            "name": random.choices(_NAMES, size),
            "email": random.texts(3, 7, size) + "@example.com",
            "card": pl.Series(10**15 + random.below(9 * 10**15, size)).cast(pl.String),
            "city": random.choices(_CITIES, size),
            "state": random.choices(_STATES, size),
            "at": times,
            "extra": random.texts(110, 160, size),
        }
    )


def _auctions(random: _Random, rounds: Integers, times: Integers, open_ms: int) -> pl.DataFrame:
    size = len(times)
    initial = random.prices(size)
    return pl.DataFrame(
        {
            "id": _FIRST_ID + np.arange(size),
            "item": random.texts(3, 20, size),
            "description": random.texts(3, 100, size),
            "initial_bid": initial,
            "reserve": initial + random.prices(size),
            "at": times,
            "expires": times + 1 + random.below(max(2 * open_ms, 1), size),
            "seller": random.ids(rounds, _ACTIVE_PERSONS, cold_one_in=4),
            "category": 10 + random.below(5, size),
            "extra": random.texts(310, 470, size),
        }
    )


def _bids(random: _Random, rounds: Integers, times: Integers) -> pl.DataFrame:
    size = len(times)
    hot = len(_HOT_CHANNELS)
    channels = [*_HOT_CHANNELS, *(f"channel-{number}" for number in range(_CHANNELS))]
    folders = [random.words(3, 5, len(channels)) for _ in range(3)]
    urls = [
        f"https://www.example.com/{'/'.join(path)}/item.htm?query=1"
        + (f"&channel_id={number * 7919}" if number >= hot and number % 10 else "")
        for number, path in enumerate(zip(*folders, strict=True))
    ]
    chosen = np.where(random.below(2, size) == 0, random.below(hot, size), hot + random.below(_CHANNELS, size))
    return pl.DataFrame(
        {
            "auction": random.ids((rounds + 1) * _AUCTIONS_PER_ROUND - 1, _OPEN_AUCTIONS, cold_one_in=2),
            "bidder": random.ids(rounds, _ACTIVE_PERSONS, cold_one_in=4, hot_offset=1),
            "price": random.prices(size),
            "channel": pl.Series(channels).gather(chosen),
            "url": pl.Series(urls).gather(chosen),
            "at": times,
            "extra": random.texts(55, 80, size),
        }
    )
