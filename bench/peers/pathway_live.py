"""Runs a job of `bench/live` in Pathway, without persistence or transactions.

The program runs in an environment of its own. The arguments are BOOTSTRAP, JOB, and the prefix of the topics.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import pathway as pw
from pathway import reducers, this


class Payment(pw.Schema):
    account: str
    amount: int


class Order(pw.Schema):
    pk: str = pw.column_definition(primary_key=True)
    customer_id: str
    amount: int


class Customer(pw.Schema):
    pk: str = pw.column_definition(primary_key=True)
    region: str


def main(bootstrap: str, job: str, prefix: str) -> None:
    # Pathway sends telemetry only with a license key or a monitoring server, which the environment could set.
    pw.set_license_key(None)
    pw.set_monitoring_config(server_endpoint=None)

    def read(reader: Callable[..., pw.Table], table: str, **options: Any) -> pw.Table:
        settings = {"bootstrap.servers": bootstrap, "group.id": prefix + table, "auto.offset.reset": "earliest"}
        return reader(settings, prefix + table, autocommit_duration_ms=100, **options)

    sums = {"n": reducers.count(), "amount": reducers.sum(this.amount)}
    if job == "count":
        payments = read(pw.io.kafka.read, "payments", schema=Payment, format="json")
        views = {"by_account": payments.groupby(this.account).reduce(this.account, **sums)}
    else:
        orders = read(pw.io.debezium.read, "orders", schema=Order)
        customers = read(pw.io.debezium.read, "customers", schema=Customer)
        placed = orders.join(customers, orders.customer_id == customers.pk).select(this.region, this.amount)
        views = {"by_region": placed.groupby(this.region).reduce(this.region, **sums), "total": placed.reduce(**sums)}
    for name, view in views.items():
        pw.io.kafka.write(view, {"bootstrap.servers": bootstrap}, prefix + name)
    pw.run(monitoring_level=pw.MonitoringLevel.NONE, runtime_typechecking=False)


if __name__ == "__main__":
    main(*sys.argv[1:])
