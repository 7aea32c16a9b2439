"""An event store, with a subscription and a projection that park every event."""

import os
from pathlib import Path

from msgspec import Struct
from sqlalchemy import Column, Integer, MetaData, Table

from moldau.eventstore import Projection, Store, Subscription


class Opened(Struct, tag="opened"):
    owner: str


login = dict(line.split("=") for line in Path("operator.properties").read_text().splitlines())
store = Store("accounts", [Opened], bootstrap_servers=os.environ["MOLDAU_BOOTSTRAP"], settings=login)
mail = Subscription("mail", retries=0)
owners = Projection("owners", [Table("owners", MetaData(), Column("id", Integer, primary_key=True))], max_parked=10)


@mail.on(Opened)
def send_mail(recorded):
    raise ValueError("no address")


@owners.on(Opened)
def add_owner(database, recorded):
    raise ValueError("no id")
