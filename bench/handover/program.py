"""For `moldau streams run`: a sum for each account of the topic HANDOVER_INPUT, as the application HANDOVER_APP."""

import os

import msgspec

from moldau.streams import App, sum


class Payment(msgspec.Struct):
    account: str
    amount: int


app = App(os.environ["HANDOVER_APP"])
payments = app.stream(os.environ["HANDOVER_INPUT"], value=Payment)
payments.group_by("account").aggregate("totals", total=sum("amount")).to(os.environ["HANDOVER_APP"])
