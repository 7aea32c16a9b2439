"""The tables, records and SQL views of a small shop."""

import tomllib
from pathlib import Path

_SQL = tomllib.loads(Path(__file__).with_name("views.toml").read_text())
UPDATING_VIEWS = _SQL["updating"]
APPENDING_VIEWS = _SQL["appending"]

START_MS = 1_583_143_200_000  # 2020-03-02 10:00 UTC
_EVERY_TYPE = {
    "flag": True,
    "small": 7,
    "big": 9007199254740993,
    "ratio": 0.25,
    "amount": "19.90",
    "label": 'é "x"',
    "born": "2020-03-02",
    "clock": "10:00:01.5",
    "wall": "2020-03-02T10:00:01.123456",
    "moment": "2020-03-02T11:00:01+01:00",
    "span": "P1DT2H30M",
    "uid": "123e4567-e89b-12d3-a456-426614174000",
    "bytes": "AAH/",
    "doc": {"a": [1, "b"]},
    "tags": ["x", None],
    "place": {"x": 1, "y": "north"},
    "counts": {"a": 1},
    "mood": "good",
}
_CHANGE_EVENT = {
    "op": "c",
    "source": {"connector": "postgresql", "table": "stock"},
    "before": None,
    "after": {"item": "lamp", "shelf": 4, "units": 3},
}

# Each record has a topic, a key, a time in seconds and a value. The last batch changes only rows that no bid looks up.
BATCHES = [
    [
        ("regions", "1", 0, {"title": "north"}),
        ("regions", "2", 0, {"title": "south"}),
        ("customers", "ann", 0, {"region": 1}),
        ("customers", "bob", 0, {"region": 1}),
        ("customers", "eva", 0, {"region": None}),
        ("orders", "10", 0, {"customer": "ann", "total": 19.9}),
        ("orders", "11", 0, {"customer": "ann", "total": 5}),
        ("orders", "12", 0, {"customer": "zoe", "total": 7.25}),
        ("orders", "13", 0, {"customer": "eva", "total": 1}),
        ("samples", "1", 0, _EVERY_TYPE),
        ("samples", "2", 0, {}),
        ("stock", '{"item":"lamp","shelf":4}', 0, _CHANGE_EVENT),
        ("asks", "a1", 2, {"item": "lamp", "wanted": 100}),
    ],
    [
        ("bids", "b1", 5, {"item": "lamp", "bidder": "ann", "price": 80, "tags": ["x", "y"]}),
        ("bids", "b2", 25, {"item": "lamp", "bidder": "bob", "price": 120, "tags": []}),
        ("bids", "b3", 70, {"item": "vase", "bidder": "zoe", "price": 31, "tags": ["x"]}),
        ("asks", "a2", 75, {"item": "desk", "wanted": 9}),
    ],
    [
        ("orders", "11", 80, {"customer": "bob", "total": 6.5}),
        ("orders", "13", 80, None),
    ],
]
TOPICS = sorted({topic for batch in BATCHES for topic, *_ in batch})


def script(views):
    """Return a SQL program with the shop's tables and these views."""
    return _SQL["tables"] + "".join(f"CREATE MATERIALIZED VIEW {name} {text};\n" for name, text in views.items())
