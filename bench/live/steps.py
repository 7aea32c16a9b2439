"""Builds one small job for each kind of stateful step. Each job writes rows with an account, `n` and an amount."""

from __future__ import annotations

from datetime import timedelta

import msgspec

from bench.live.case import GAP_MS, Case
from moldau.streams import App, Context, Stream, count, max, record_timestamp, running, session, sliding, sum, tumbling

_GAP = timedelta(milliseconds=GAP_MS)
_WITHIN = timedelta(seconds=5)


class Payment(msgspec.Struct):
    id: str
    account: str
    n: int
    amount: int


class Amount(msgspec.Struct):
    account: str
    amount: int


class Tier(msgspec.Struct):
    n: int


class Quote(msgspec.Struct):
    payment: str
    n: int


class Total(msgspec.Struct):
    account: str
    n: int
    amount: int


def add_payment(payment: Amount, context: Context[tuple[int, int]]) -> None:
    n, amount = context.state or (0, 0)
    context.state = n + 1, amount + payment.amount
    context.emit(Total(payment.account, *context.state))


def add_step(app: App, case: Case) -> None:
    """Add the job of a case to an app."""
    if case.job == "lookup":
        app.sql(_lookup_script(case))
    else:
        _results(app, case).to(case.topic("by_account"))


def _results(app: App, case: Case) -> Stream:
    """Return the results of a job that is written in Python."""
    topic = case.topic("payments")
    match case.job:
        case "processor":
            by_account = app.stream(topic, value=Amount).group_by("account")
            return by_account.process("totals", add_payment, state=tuple[int, int], value=Total)
        case "deduplicate":
            return app.stream(topic, value=Payment).deduplicate("id", within=_WITHIN)
        case "topic-lookup":
            return app.stream(topic, value=Amount).join(app.table(case.topic("tiers"), value=Tier), on="account")
        case "session" | "sliding" | "window":
            # The tumbling window ends with its record, so that the whole delay comes after its end.
            windows = {
                "session": session(_GAP),
                "sliding": sliding(_GAP),
                "window": tumbling(timedelta(milliseconds=1)),
            }
            by_account = app.stream(topic, value=Payment).group_by("account")
            return by_account.window(windows[case.job], timedelta(0)).aggregate(
                "windows", n=max("n"), amount=sum("amount")
            )
        case "stream-join":
            payments = app.stream(topic, value=Payment).select("id", "account", "amount")
            return payments.join(
                app.stream(case.topic("quotes"), value=Quote), "id", right_on="payment", within=_WITHIN
            )
        case "asof-join":
            quotes = app.stream(case.topic("quotes"), value=Quote)
            return app.stream(topic, value=Amount).join_asof(quotes, grace=timedelta(0), history=_WITHIN)
        case "over":
            columns = {"n": running(count()), "total": running(sum("amount"))}
            totals = app.stream(topic, value=Amount).over(
                "totals", columns, group_by="account", order_by=record_timestamp()
            )
            return totals.select("account", "n", amount="total")
    raise ValueError(f"there is no job named {case.job}")


def _lookup_script(case: Case) -> str:
    """Return the SQL that joins each payment with the current row of a table."""
    return f"""
        CREATE TABLE payments (account TEXT, amount BIGINT) WITH (topic = '{case.topic("payments")}');
        CREATE TABLE tiers (id TEXT PRIMARY KEY, n BIGINT) WITH (topic = '{case.topic("tiers")}');
        CREATE MATERIALIZED VIEW by_account WITH (topic = '{case.topic("by_account")}') AS
        SELECT account, n, amount FROM payments JOIN tiers FOR SYSTEM_TIME AS OF proctime() ON account = tiers.id
    """
