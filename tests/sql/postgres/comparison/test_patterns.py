"""Random patterns of `to_char` and `to_timestamp` give the result of a live PostgreSQL, or are rejected."""

import random
from contextlib import suppress
from decimal import Decimal

import pytest

from moldau.sql.postgres.dialect.formats.number_patterns import NumberPattern
from moldau.sql.postgres.dialect.formats.time_patterns import read_time
from tests.support.scale import seed_range

pytestmark = pytest.mark.external

NUMBERS = ["0", "0.004", "-0.004", "0.5", "-0.05", "1", "-12", "9.995", "100", "120.50", "-1234.567", "1000000"]
FIELDS = {
    "MM": ["03", "3", "13"],
    "Mon": ["mar", "March"],
    "DD": ["05", "5", "31"],
    "FMDD": ["5"],
    "Dy": ["Tue"],
    "HH24": ["00", "7", "23", "24"],
    "HH": ["12", "01"],
    "AM": ["am", "PM"],
    "MI": ["09", "60"],
    "SS": ["59", "1"],
    "MS": ["5", "012", "0123"],
    "US": ["25", "000001"],
    "TZH": ["+02", "-03"],
}
SEPARATORS = ["", "-", "-", " ", " ", "  ", ", ", " - ", ":", "x", '"x"']


def number_case(rng):
    """Return an expression and Moldau's value for it."""
    whole = "".join(rng.choices("99990,G ", k=rng.randrange(7)))
    fraction = rng.choice(["", ".9", ".99", "D00", ".09", ".909", ".9 9"])
    start = rng.choice(["", "", "", "S", "MI", "SG", "L", "$", '"No. "', "S$"])
    end = rng.choice(["", "", "", "S", " S", "MI", "pr", "SG", " %", "L"])
    pattern = rng.choice(["", "FM"]) + start + whole + fraction + end
    number = rng.choice(NUMBERS)
    return f"to_char({number}, '{pattern}')", NumberPattern(pattern).format(Decimal(number))


def time_case(rng):
    """Return an expression and Moldau's value for it. The text often has other separators than the pattern."""
    pattern = rng.choice(["YYYY", "YY"])
    text = rng.choice(["2024", "2024", "69", " 70", "519"])
    for field in rng.sample(list(FIELDS), rng.randrange(5)):
        separator = rng.choice(SEPARATORS)
        pattern += separator + field
        text += rng.choice([separator, rng.choice(SEPARATORS)]).strip('"') + rng.choice(FIELDS[field])
    time, offset = read_time(text, pattern)
    return f"to_timestamp('{text}', '{pattern}')::timestamp", time - offset if offset else time


@pytest.mark.parametrize("make_case", [number_case, time_case])
def test_accepted_patterns_give_the_same_value(postgresql, make_case):
    seeds = seed_range("patterns", test=1000, prove=100_000)
    cases = []
    for seed in seeds:
        with suppress(ValueError):
            cases.append(make_case(random.Random(seed)))
    assert len(cases) > 0.4 * len(seeds)
    results = [(expression, value, postgresql(f"SELECT {expression}", "UTC").rows) for expression, value in cases]
    assert [(expression, value, rows) for expression, value, rows in results if rows != [[value]]] == []
