"""Cast, for values that Java's class never sees."""

from __future__ import annotations

import msgspec
import pytest

from moldau.connect.transforms import Record
from tests.support.apps.log_transforms import chain_of, one_by_one


@pytest.mark.parametrize("number", ["19.90", "12345678901234567.89", "12500000.50"])
def test_a_number_of_a_source_keeps_its_digits_as_a_string(number: str) -> None:
    value = msgspec.Raw(f'{{"price": {number}}}'.encode())
    assert one_by_one(chain_of("Cast$Value", {"spec": "price:string"}), [value]) == [{"price": number}]


def test_only_a_log_record_s_level_becomes_null_if_it_is_no_number(caplog: pytest.LogCaptureFixture) -> None:
    line = {"timestamp": 1, "severity": "info", "message": "a", "pid": "7"}
    values = [line | {"level": "INFO"}, line | {"level": "200"}, {"level": "INFO"}, line | {"pid": "none"}]
    result = chain_of("Cast$Value", {"spec": "level:int32,pid:int32"}).apply([Record("t", value) for value in values])
    assert ([record.value["level"] for record in result.records], sorted(result.rejected)) == ([None, 200], [2, 3])
    assert "cannot convert some values of the field 'level'" in caplog.text
