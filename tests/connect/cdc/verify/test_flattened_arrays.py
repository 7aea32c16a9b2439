"""A flattened row's array of decimals reaches a copy as numbers, not as Debezium's Base64."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal

import pytest

from tests.connect.cdc.verify.database_pair import Pair

pytestmark = pytest.mark.external


@pytest.mark.parametrize(("target", "stored"), [("postgresql", [Decimal("1.5"), 2]), ("sqlite", "[1.5,2]")])
def test_an_array_of_decimals_has_numbers(pair_of: Callable[[str, str], Pair], target: str, stored: object) -> None:
    pair = pair_of("postgresql", target)
    pair.source("CREATE TABLE t (id int PRIMARY KEY, amounts numeric[])", "INSERT INTO t VALUES (1, '{1.5,2}')")
    pair.capture |= {"transforms": "flat", "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState"}
    pair.sink["table.name.format"] = "t"
    pair.copy()
    assert pair.target.execute("SELECT amounts FROM t").fetchall() == [(stored,)]
    assert pair.differences() == []
