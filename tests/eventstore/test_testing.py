"""The given/when/then helpers pass what is right, and say what is wrong."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated, Any

import pytest
from sqlalchemy import Column, MetaData, String, Table

from moldau.eventstore import Decider, Forgotten, Personal, ProcessManager, Projection
from moldau.eventstore.testing import given, stream
from tests.support.apps.account_views import BALANCES
from tests.support.apps.accounts import ACCOUNTS, Account, Deposit, Deposited, Opened, Refused

(TABLE,) = BALANCES.tables
OPEN = given(ACCOUNTS, Opened("Ann"))
DAY = timedelta(days=1)


@dataclass
class Bonus:
    refused: int = 0


BONUS = ProcessManager("bonus", Bonus)


@BONUS.on(Opened)
def opened(process: Any, _: Any) -> None:
    process.set_timeout("bonus", DAY)


@BONUS.on(Deposited)
def deposited(process: Any, _: Any) -> None:
    process.finish()


@BONUS.on_timeout("bonus")
def pay(process: Any) -> None:
    process.send(ACCOUNTS, process.id, Deposit(1))


@BONUS.on_rejected(Deposit, errors=Refused)
def refused(process: Any, _: Any) -> None:
    process.state.refused += 1
    process.set_timeout("bonus", DAY)


def test_a_decider_scenario_checks_events_states_and_rejections() -> None:
    OPEN.then_state(Account("Ann")).when(Deposit(0)).then()
    OPEN.when(Deposit(5)).then(Deposited(5)).when(Deposit(2)).then_state(Account("Ann", 7))
    given(ACCOUNTS).when(Deposit(5)).then_raises(Refused, "no such").when(Deposit(1)).then_raises(Refused)


def test_a_mutation_in_decide_does_not_change_the_state() -> None:
    def decide(_: None, names: list[str]) -> list[Opened]:
        return [Opened(names.pop())]

    decider = Decider[None, list[str]](list, decide, lambda names, event: [*names, event.owner])
    given(decider, Opened("Ann")).when(None).then_state(["Ann", "Ann"])


def test_a_projection_scenario_checks_rows_in_any_order() -> None:
    given(BALANCES).then_rows(TABLE)
    scenario = given(BALANCES, stream("a", Opened("Ann")), stream("b", Opened("Ben"))).when(stream("b", Deposited(5)))
    scenario.then_rows(TABLE, {"account": "b", "balance": 5}, {"balance": 0, "account": "a"})
    scenario.then_rows(TABLE, {"balance": 0}, {"balance": 5})


@pytest.mark.slow
def test_a_forgotten_event_in_a_scenario_forgets_its_subject() -> None:
    @dataclass
    class Named:
        name: Annotated[str, Personal(mask="?")]

    names = Table("names", MetaData(), Column("id", String, primary_key=True), Column("name", String))
    view = Projection("names", [names])
    view.on(Named)(lambda database, it: database.execute(names.insert().values(id=it.stream, name=it.event.name)))
    events = stream("a", Named("Ann")), stream("b", Named("Ben")), Forgotten("a")
    given(view, *events).then_rows(names, {"name": "Ann"}, {"name": "Ben"})  # the missing handler shows
    view.on(Forgotten)(lambda database, it: database.execute(names.delete().where(names.c.id == it.event.subject)))
    given(view, *events).then_rows(names, {"name": "Ben"})


def test_a_process_scenario_checks_commands_timeouts_and_rejections() -> None:
    scenario = given(BONUS, stream("a", Opened("Ann"))).then_timeouts("bonus").when_time_passes(DAY / 2).then()
    scenario.when(stream("b", Opened("Ben"))).when_time_passes(DAY / 2).then(stream("a", Deposit(1))).then_timeouts()
    scenario.when_rejected(Deposit(1), Refused()).then().then_state(Bonus(1)).then_state(Bonus(0), process="b")
    scenario.when_time_passes(DAY).then(stream("b", Deposit(1)), Deposit(1)).then_finished(False)
    scenario.when(stream("a", Deposited(1))).then_finished()
    with pytest.raises(KeyError):
        scenario.when_rejected(stream("b", Deposit(1)), KeyError())


def test_a_failure_shows_the_difference_and_the_scenario() -> None:
    with pytest.raises(AssertionError) as caught:
        OPEN.when(Deposit(5)).then(Deposited(6))
    assert str(caught.value).splitlines() == [
        "unexpected events (- expected, + actual):",
        "- Deposited(amount=6)",
        "+ Deposited(amount=5)",
        "given: Opened(owner='Ann')",
        "when: Deposit(amount=5)",
    ]


@pytest.mark.parametrize(
    ("scenario", "message"),
    [
        (lambda: OPEN.when(Deposit(5)).then(), r"\+ Deposited"),
        (lambda: OPEN.when(Deposit(5)).then_state(Account("Ann")), "unexpected state"),
        (lambda: OPEN.when(Deposit(5)).then_raises(Refused), "expected Refused, but the command decided: Deposited"),
        (lambda: given(ACCOUNTS).when(Deposit(5)).then(), "the command raised Refused"),
        (lambda: given(ACCOUNTS).when(Deposit(5)).when(Deposit(5)), "the command raised Refused"),
        (lambda: given(ACCOUNTS).when(Deposit(5)).then_raises(KeyError), "expected KeyError"),
        (lambda: given(ACCOUNTS).when(Deposit(5)).then_raises(Refused, "closed"), "matching 'closed'"),
        (lambda: given(BALANCES, Opened("Ann")).then_rows(TABLE), r"\+ \{'account': 'stream-1'"),
        (lambda: given(BALANCES, Opened("Ann")).then_rows(TABLE, {"balance": 0}, {"balance": 0}), "- {'balance': 0}"),
        (lambda: given(BONUS, Opened("Ann")).when_time_passes(DAY).then(stream("b", Deposit(1))), "stream-1"),
        (lambda: given(BONUS, Opened("Ann")).then_timeouts(), r"\+ 'bonus'"),
        (lambda: given(BONUS, Opened("Ann")).then_finished(), "finished"),
        (lambda: given(BONUS).then_state(Bonus()), "no process has started"),
        (lambda: given(BONUS).when_rejected(Deposit(1), Refused()), "was not sent"),
    ],
)
def test_a_wrong_expectation_fails(scenario: Callable[[], object], message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        scenario()
