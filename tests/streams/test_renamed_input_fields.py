"""A typed input warns of a record that lacks a known field and has an unknown one."""

import msgspec
import pydantic
import pytest

from moldau.streams import App, TestDriver


class Order(msgspec.Struct):
    amount: int = 0


class Aliased(pydantic.BaseModel):
    cents: int = pydantic.Field(0, alias="amount")


class Click(msgspec.Struct):
    page: str


@pytest.mark.parametrize(("kind", "form"), [(Order, "json"), (Order, "msgpack"), (Aliased, "json")])
def test_a_stream_warns_once(caplog, kind, form):
    app = App("shop")
    app.stream("orders", value=kind, format=form).to("copies")
    driver = TestDriver(app)
    encode = getattr(msgspec, form).encode
    for fields in {}, {"amount": 1, "note": ""}, {"total": 1}, {"total": 2}:
        driver.send("orders", encode(fields))
    assert len(driver.read("copies")) == 4
    (warning,) = caplog.messages
    assert f"orders lacks 'amount' of the class {kind.__name__}, and has unknown fields: 'total'." in warning


def test_a_lookup_warns(caplog):
    app = App("shop")
    app.stream("clicks", value=Click).join(app.table("orders", value=Order)).to("joined")
    driver = TestDriver(app)
    driver.send("orders", b'{"total": 1}', key="a")
    driver.send("clicks", Click("home"), key="a")
    assert len(driver.read("joined")) == 1
    assert "orders lacks 'amount'" in caplog.text
