"""A program stops at its start if a processor's state class has lost a field with stored values."""

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver
from moldau.streams.editing.manifest import StoredStage
from moldau.streams.state.keyed_store import PIECE_BYTES

MIGRATE = {"saldo": lambda state: {"balance": state["saldo"]}}


def program(field, migrate=None, *, fee=0, default=0, note_size=0):
    account = msgspec.defstruct("Account", [(field, int, default), ("note", str, "")])

    def book(cents, ctx):
        total = getattr(ctx.state, field, 0) + cents - fee
        ctx.state = account(total, "x" * note_size)
        ctx.emit(total)

    app = App("bank")
    payments = app.stream("payments", value=int).group_by_key()
    payments.process("accounts", book, state=account, value=int, migrate=migrate).to("out")
    return app


def pay(driver, user, cents):
    driver.send("payments", cents, key=user)
    return driver.read("out")[-1].json()


def started(**options):
    driver = TestDriver(program("saldo", **options))
    pay(driver, "ann", 500)
    pay(driver, "bob", 700)
    return driver


@pytest.mark.parametrize("note_size", [0, PIECE_BYTES])
def test_a_lost_field_stops_the_program_until_it_is_rebuilt(note_size):
    driver = started(note_size=note_size)
    with pytest.raises(StateMismatch, match=r"stored values of 'saldo'.*migrate=\{'saldo': function\}.*--keep-state"):
        driver.restart(program("balance"))
    driver.restart(program("balance"), rebuild=True)
    assert pay(driver, "ann", 1) == 501


def test_a_migration_can_be_removed_when_no_state_needs_it():
    driver = started()
    driver.restart(program("balance", MIGRATE))
    assert pay(driver, "ann", 1) == 501
    with pytest.raises(StateMismatch, match="stored values of 'saldo'"):
        driver.restart(program("balance"))
    driver.restart(program("balance", MIGRATE))
    assert (pay(driver, "ann", 1), pay(driver, "bob", 1)) == (502, 701)
    driver.restart(program("balance"))


def test_keeping_the_state_accepts_only_that_loss_but_for_good():
    driver = started()
    driver.restart(program("balance"), keep_state=True)
    assert pay(driver, "ann", 1) == 1
    driver.restart(program("balance"))
    driver.restart(program("balance", fee=1))
    with pytest.raises(StateMismatch, match=r"stored values of 'balance'\."):
        driver.restart(program("cents"))


def test_unreadable_state_can_be_migrated_but_not_kept():
    driver = started()
    with pytest.raises(StateMismatch, match=r"missing required field `balance`.*migrate="):
        driver.restart(program("balance", default=msgspec.NODEFAULT), keep_state=True)
    driver.restart(program("balance", MIGRATE, default=msgspec.NODEFAULT))
    assert pay(driver, "bob", 1) == 701


def test_a_migration_must_name_its_field():
    with pytest.raises(TypeError, match="must map old field names to functions"):
        program("balance", MIGRATE["saldo"])


def test_the_stored_form_of_an_accepted_loss():
    sample = b'{"topics":[],"dropped_fields":["items.*.qty"]}'
    assert msgspec.json.decode(sample, type=StoredStage).dropped_fields == ["items.*.qty"]
